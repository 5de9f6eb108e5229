//! The control run: the same PBX and the same failover, but with the state on each node's local disk. It must lose the
//! calls, which shows that the replicated state is what keeps them, and that the demo's checks can fail.

use std::path::Path;

use anyhow::{Result, ensure};

use super::site::{self, Site, count_audible, hang_up_all};
use crate::faults::Fault;
use crate::lab::{Lab, LabOptions};
use crate::workload::FAILOVER_LIMIT;
use crate::workload::verify::Finding;

/// SIP's status code for a request in a dialog that the server does not know.
const UNKNOWN_CALL: u16 = 481;

/// The options for a lab in `dir` whose PBX does not use the mount.
pub(super) fn lab_options(dir: &Path) -> LabOptions {
    site::lab_options().env(
        "HOLDFAST_KAMAILIO_STATE_DIR",
        &dir.join("{node}/local").to_string_lossy(),
    )
}

/// Crashes the active node during `count` calls. The check passes if the next active node accepts new calls but has
/// lost the earlier ones.
pub(super) fn run(lab: &Lab, count: usize, progress: &dyn Fn(&str)) -> Result<Finding> {
    let site = Site::new(lab)?;
    let calls = site.start_calls(count)?;
    let active = site.wait_redundant()?;
    progress(&format!("{count} calls have audio. {}", Fault::Crash.describe(&active)));
    Fault::Crash.inject(lab, lab.node(&active))?;
    let next = lab.wait_active_other_than(&active, FAILOVER_LIMIT)?;
    // The lost calls still send audio to their old ports. The new media server does not know them and may give one of
    // those ports to the new call, which is then silent. Another call gets other ports.
    let spares = site.add_lines("spare", 3)?;
    let redial = |outcome: Result<_>, line| outcome.or_else(|_| site.make_new_call(line));
    spares[1..].iter().fold(site.make_new_call(&spares[0]), redial)?;
    progress(&format!("{next} takes new calls. Listening for the earlier ones."));
    let audible = count_audible(&calls);
    let unknown = hang_up_all(&calls)
        .iter()
        .filter(|status| matches!(status, Ok(UNKNOWN_CALL)))
        .count();
    let verify = || {
        let result =
            format!("{audible} of {count} calls recovered and {unknown} BYEs were refused with {UNKNOWN_CALL}");
        ensure!(
            audible == 0 && unknown == count,
            "every call should have been lost, but {result}"
        );
        Ok(format!("control run with the state off the mount: {result}"))
    };
    Ok(Finding::of("control run", verify()))
}
