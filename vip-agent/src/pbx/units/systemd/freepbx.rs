//! Fences an Asterisk that `fwconsole restart` has started outside FreePBX's service.
//!
//! The service's `ExecStopPost=` ends it in an orderly stop. A kill cannot rely on that, because it may hit that command too.

use crate::error::{Error, Result};
use crate::pbx::probes;
use crate::pbx::units::Environment;
use crate::pbx::units::command::KILL_WITHIN;

pub(super) const SERVICE: &str = "freepbx.service";
const KILL: &str = "/usr/bin/pkill -KILL --ns 1 --nslist pid --exact safe_asterisk|asterisk";
const NOTHING_MATCHED: i32 = 1;

/// Does nothing for any other service.
pub(super) async fn kill_asterisk(service: &str, environment: &Environment) -> Result<()> {
    if service != SERVICE {
        return Ok(());
    }
    let words = Vec::from_iter(KILL.split(' ').map(String::from));
    match probes::output_of(&words, environment, KILL_WITHIN).await {
        Err(Error::CommandFailed {
            code: Some(NOTHING_MATCHED),
            ..
        }) => Ok(()),
        outcome => outcome.map(drop),
    }
}
