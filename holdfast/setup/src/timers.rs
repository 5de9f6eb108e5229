//! Chooses how long the active node may be silent, from the kind of machine and the kind of PBX.

use std::time::Duration;

use holdfast_config::{Config, Mount, Timers, Unit};
use holdfast_system::{Limit, Program};

use crate::profile::Profile;

/// Returns true on a virtual machine, and false in a container, whose host may be either.
pub(crate) fn is_virtual_machine() -> bool {
    let detects = |kind: &str| {
        let mut program = Program::new("systemd-detect-virt", Limit::Total(Duration::from_secs(5)));
        program.args(["--quiet", kind]).output().is_ok()
    };
    detects("--vm") && !detects("--container")
}

/// Returns true if the calls of this PBX survive a failover. `profile` is the one that the units come from, if that is
/// known.
pub(crate) fn restores_calls(units: &[Unit], profile: Option<&Profile>) -> bool {
    units.iter().any(|unit| unit.restores_calls)
        || profile.is_some_and(Profile::restores_calls)
        || Profile::of_units(units).is_some_and(|profile| profile.restores_calls())
}

/// Returns the election timeout that suits such a machine and such a PBX.
pub(crate) fn suitable(is_virtual: bool, restores_calls: bool) -> Duration {
    match (is_virtual, restores_calls) {
        (false, _) => Timers::default().election_timeout(),
        (true, true) => Timers::FOR_RESTORED_CALLS,
        (true, false) => Timers::FOR_VIRTUAL_MACHINES,
    }
}

/// Returns other timers for a cluster that is about to get its first PBX, if those suit that PBX better. Only the
/// choice of `holdfast setup` is corrected, and never an operator's.
pub(crate) fn corrected(config: &Config, is_virtual: bool, restores_calls: bool) -> Option<Timers> {
    let present = config.timers.election_timeout();
    // `--virtual-machines` sets the same timeout as the detection, but also the deadline of the mount.
    let is_detected =
        present == suitable(is_virtual, false) && config.mount.request_deadline == Mount::default().request_deadline;
    let wanted = suitable(is_virtual, restores_calls);
    (config.units.is_empty() && is_detected && wanted != present).then(|| config.timers.with_election_timeout(wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_migration_corrects_only_what_setup_has_detected() {
        let example = holdfast_config::load_without_keys("../../deploy/examples/holdfast.toml".as_ref()).unwrap();
        let cluster = |timeout_s| Config {
            units: Vec::new(),
            timers: example.timers.with_election_timeout(Duration::from_secs(timeout_s)),
            ..example.clone()
        };
        assert_eq!(corrected(&cluster(8), true, true), Some(cluster(3).timers));
        assert_eq!(corrected(&cluster(8), true, false), None);
        assert_eq!(corrected(&cluster(1), false, true), None);
        for (chosen_s, is_virtual) in [(1, true), (5, true), (8, false)] {
            assert_eq!(corrected(&cluster(chosen_s), is_virtual, true), None);
        }
        let mut by_option = cluster(8);
        by_option.mount.request_deadline = Duration::from_secs(40);
        assert_eq!(corrected(&by_option, true, true), None);
        let mut with_pbx = cluster(8);
        with_pbx.units.clone_from(&example.units);
        assert_eq!(corrected(&with_pbx, true, true), None);
    }
}
