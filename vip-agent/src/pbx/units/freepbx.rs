//! Fences an Asterisk that `fwconsole restart` has started outside FreePBX's service.
//!
//! The service's `ExecStopPost=` ends it in an orderly stop. A kill cannot rely on that, because it may hit that command too.

use holdfast_config::{Unit, UnitControl};

use super::Environment;
use super::command::KILL_WITHIN;
use crate::error::{Error, Result};
use crate::pbx::probes;

const KILL: &str = "/usr/bin/pkill -KILL --ns 1 --nslist pid --exact safe_asterisk|asterisk";
const NOTHING_MATCHED: i32 = 1;

/// Does nothing for any other unit.
pub(super) async fn kill_asterisk(unit: &Unit, environment: &Environment) -> Result<()> {
    if !matches!(&unit.control, UnitControl::Systemd { unit } if unit == "freepbx.service") {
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
