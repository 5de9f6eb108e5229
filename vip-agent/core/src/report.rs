//! Builds the part of the agent's report to the daemon that follows from the core's state. The agent and the simulation
//! both use it.

use holdfast_health::catalog::Problem;
use holdfast_health::status::agent_report::report_of;
use holdfast_proto::control::AgentReport;

use crate::Core;
use crate::clock::Now;

/// Returns the fields of the report from which the daemon decides where the PBX runs.
pub fn role_report(core: &Core, now: Now) -> AgentReport {
    role_report_with(core, now, [])
}

/// Does what `role_report` does, with further faults that were found outside the core.
pub fn role_report_with(core: &Core, now: Now, others: impl IntoIterator<Item = Problem>) -> AgentReport {
    let mut faults = core.faults(now);
    faults.extend(others);
    AgentReport {
        vip_held: core.vip_held(),
        vip_in_use: core.is_vip_in_use(),
        vip_gated: core.is_gated(),
        released_term: core.released_term(),
        units_healthy_unix_ms: core.units_healthy_since().map_or(0, |time| time.0),
        gives_up: core.gives_up(now),
        pbx_failed: core.pbx_failed(now),
        no_carrier: core.lacks_carrier(),
        ends_hold: core.ends_hold(now.boot),
        records: core.changed_records(),
        ..report_of(&faults, core.is_standby(now))
    }
}
