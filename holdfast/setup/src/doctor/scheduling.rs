//! Warns of a PBX that runs at real-time priority on all cores. It can keep the daemon from running, so that the node
//! loses its lease and the PBX fails over.

use std::collections::BTreeSet;

use holdfast_config::{Config, Unit, UnitControl};
use holdfast_system::directories::entries;
use holdfast_system::processes::Process;
use holdfast_system::systemctl;
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity};

use super::finding::{Check, Finding};

/// The numbers of `SCHED_FIFO` and `SCHED_RR`, as /proc and systemd show them.
const REAL_TIME: [u32; 2] = [1, 2];

pub(super) fn check(config: &Config) -> Option<Finding> {
    let greedy: Vec<_> = Process::all().filter(can_take_all_cores).collect();
    let is_greedy = |unit: &&Unit| {
        greedy.iter().any(|process| belongs_to_unit(process, unit)) || starts_at_real_time_priority(unit)
    };
    let names: Vec<_> = config
        .own_units()
        .iter()
        .filter(is_greedy)
        .map(|unit| &*unit.name)
        .collect();
    (!names.is_empty()).then(|| {
        Check("scheduling").warning(
            format!(
                "Unit {} runs at real-time priority on all cores. If it uses them all, Holdfast loses its lease and the PBX fails over.",
                names.join(" and unit ")
            ),
            "Keep one core from it with CPUAffinity= in `systemctl edit`, or with `cpuset` in a compose file. Or turn the \
             priority off, in its options and with CPUSchedulingPolicy=other.",
        )
    })
}

/// Returns the cores on which a thread may run. `None` stands for the calling thread.
fn cores(thread: Option<Pid>) -> BTreeSet<usize> {
    let set = sched_getaffinity(thread).unwrap_or_default();
    (0..CpuSet::MAX_CPU).filter(|core| set.is_set(*core)).collect()
}

/// Returns true if the process's real-time threads together may run on every core that this program may use.
fn can_take_all_cores(process: &Process) -> bool {
    let real_time = entries(&process.0.join("task"))
        .filter_map(|thread| Process(thread).stat())
        .filter(|thread| thread.policy.is_some_and(|policy| REAL_TIME.contains(&policy)));
    let ids = real_time.filter_map(|thread| Pid::from_raw(thread.pid));
    let taken: BTreeSet<_> = ids.flat_map(|id| cores(Some(id))).collect();
    !taken.is_empty() && taken.is_superset(&cores(None))
}

/// Returns true if the process is a part of the unit. For a Compose unit, any process in a container counts.
fn belongs_to_unit(process: &Process, unit: &Unit) -> bool {
    match &unit.control {
        UnitControl::Systemd { unit } => process.cgroups().contains(unit),
        UnitControl::Compose(_) => process.cgroups().container().is_some(),
        _ => process
            .text("environ")
            .split('\0')
            .any(|variable| variable.strip_prefix("HOLDFAST_UNIT=") == Some(&unit.name)),
    }
}

/// Returns true if systemd would start the unit's service at real-time priority on all cores. On a standby, the service
/// does not run, so only its settings can tell.
fn starts_at_real_time_priority(unit: &Unit) -> bool {
    let UnitControl::Systemd { unit } = &unit.control else {
        return false;
    };
    // Empty properties have no value, so a service that is limited to some cores has more than this one.
    let values = systemctl::properties(unit, "CPUSchedulingPolicy,CPUAffinity,AllowedCPUs").unwrap_or_default();
    matches!(&values[..], [policy] if policy.parse().is_ok_and(|policy| REAL_TIME.contains(&policy)))
}
