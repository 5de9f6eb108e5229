//! The part of the agent's report to the daemon that the simulation needs too.

use holdfast_proto::control::AgentReport;

use crate::Core;
use crate::clock::Now;

/// Returns the parts of a report on which the active role depends.
pub fn role_report(core: &Core, now: Now) -> AgentReport {
    let reasons = core.not_eligible_because(now);
    AgentReport {
        vip_held: core.vip_held(),
        vip_in_use: core.is_vip_in_use(),
        vip_gated: core.is_gated(),
        released_term: core.released_term(),
        eligible: reasons.is_empty(),
        not_eligible_because: reasons,
        gives_up: core.gives_up(now),
        last_resort: core.is_last_resort(now),
        units_healthy_unix_ms: core.units_healthy_since().map_or(0, |time| time.0),
        pbx_failed: core.pbx_failed(now),
        stopping: core.shutting_down(),
        no_carrier: core.lacks_carrier(),
        ends_hold: core.ends_hold(now.boot),
        findings: Some(core.findings(now).bits()),
        records: core.changed_records(),
        ..AgentReport::default()
    }
}
