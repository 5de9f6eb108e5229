//! Kills an Asterisk that `fwconsole restart` has started outside FreePBX's service.
//!
//! In a graceful stop, the service's `ExecStopPost=` ends that Asterisk. A kill cannot rely on this command, because
//! the kill may hit it too.

use crate::error::{Error, Result};
use crate::pbx::probes;
use crate::pbx::units::Environment;
use crate::pbx::units::command::KILL_WITHIN;

pub(super) const SERVICE: &str = "freepbx.service";
const KILL: &str = "/usr/bin/pkill -KILL --ns 1 --nslist pid --exact safe_asterisk|asterisk";
const NOTHING_MATCHED: i32 = 1;

/// Kills every Asterisk and `safe_asterisk` outside containers if `service` is FreePBX's, and does nothing otherwise.
pub(super) async fn kill_asterisk(service: &str, environment: &Environment) -> Result<()> {
    if service != SERVICE {
        return Ok(());
    }
    let words: Vec<_> = KILL.split(' ').map(String::from).collect();
    match probes::output_of(&words, environment, KILL_WITHIN).await {
        Err(Error::CommandFailed {
            code: Some(NOTHING_MATCHED),
            ..
        }) => Ok(()),
        outcome => outcome.map(drop),
    }
}
