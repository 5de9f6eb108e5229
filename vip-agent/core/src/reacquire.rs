//! Takes the VIP back if an API has moved it to another machine after this node's `acquire` command succeeded. A late
//! request of the previous node can cause that (docs/networks.md, "When the address has gone elsewhere").
//!
//! 1. The VIP counts as lost while the standbys' probes of it fail, or the last `check` command has failed.
//! 2. `acquire` is then repeated, but only with the lease of a quorum. Two sides of a partition would otherwise take
//!    the VIP from each other.
//! 3. The pause after each repeat doubles, until the VIP has not counted as lost for a minute.
//! 4. Failing probes cause no failover until the pause after the first repeat has ended.
//! 5. A failed repeat only raises an alarm.
//! 6. The API's answers to a lost VIP go elsewhere too, so the node sends from its own address during a repeat: the
//!    source is *lifted*. That would harm a working PBX, so it begins only when no packet arrives for the VIP, and ends
//!    with the first packet that does.

use std::time::Duration;

use holdfast_config::VipCommands;
use holdfast_health::catalog::Kind;

use crate::VipCommand;
use crate::clock::{BootMs, Now};
use crate::raised_faults::RaisedFaults;

const CHECK_EVERY: Duration = Duration::from_secs(10);
/// The pause after an `acquire` before it is checked or repeated. An API may answer before it has moved the VIP.
const FIRST_PAUSE: Duration = Duration::from_secs(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(300);
/// The pause of rule 3 is reset when the VIP has not counted as lost for this long.
const RESET_PAUSE_AFTER: Duration = Duration::from_secs(60);
/// How long no packet must arrive for rule 6. A standby's probe would arrive within this time.
pub const VIP_SILENT_AFTER: Duration = Duration::from_millis(2500);
/// A repeat waits at most this long for the source to be as rule 6 requires.
const PREPARE_MAX: Duration = Duration::from_secs(5);

/// The inputs from the rest of the core, which sets them in each step.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Evidence {
    pub has_quorum: bool,
    /// The standbys get no answer at the VIP.
    pub probes_fail: bool,
    /// The routes have their own source back.
    pub is_source_lifted: bool,
}

/// What has been seen of the VIP's traffic since a repeat became due.
#[derive(Debug, Clone, Copy)]
struct Watch {
    since: BootMs,
    /// Whether no packet has arrived for the VIP. It is `None` until the first report.
    is_silent: Option<bool>,
}

#[derive(Default)]
pub(super) struct Reacquire {
    has_acquire: bool,
    has_check: bool,
    command_timeout: Duration,
    watch: Option<Watch>,
    /// The agent's loop has yet to begin watching the VIP's traffic.
    is_watch_new: bool,
    pub evidence: Evidence,
    running: Option<VipCommand>,
    /// When the next `check` is due. It is `None` until the first step after an `acquire`.
    check_at: Option<BootMs>,
    /// A `check` has failed since the last repeat.
    has_check_failed: bool,
    repeats: u32,
    /// The earliest time of the next repeat.
    repeat_at: Option<BootMs>,
    /// When the VIP last counted as lost.
    lost_at: Option<BootMs>,
}

impl Reacquire {
    pub(super) fn configure(&mut self, commands: &VipCommands) {
        self.has_acquire = !commands.acquire.is_empty();
        self.has_check = !commands.check.is_empty();
        self.command_timeout = commands.timeout;
    }

    pub(super) fn reset(&mut self, faults: &mut RaisedFaults) {
        *self = Self {
            has_acquire: self.has_acquire,
            has_check: self.has_check,
            command_timeout: self.command_timeout,
            ..Self::default()
        };
        faults.clear((Kind::VipElsewhere, ""));
    }

    /// Returns the command to begin now. Call this only while the address is acquired and the lease lasts.
    pub(super) fn next(&mut self, now: BootMs, faults: &mut RaisedFaults) -> Option<VipCommand> {
        if self.running.is_some() || !self.has_acquire {
            return None;
        }
        let is_lost = self.evidence.probes_fail || self.has_check_failed;
        if is_lost {
            self.lost_at = Some(now);
        } else if self.lost_at.take_if(|at| now.since(*at) >= RESET_PAUSE_AFTER).is_some() {
            self.repeats = 0;
            self.repeat_at = None;
            faults.clear((Kind::VipAcquireFailed, ""));
        }
        if is_lost && self.evidence.has_quorum && self.repeat_at.is_none_or(|at| now >= at) {
            self.running = self.prepare(now).then_some(VipCommand::Acquire);
            return self.running;
        }
        self.watch = None;
        if self.has_check && now >= *self.check_at.get_or_insert(now.plus(FIRST_PAUSE)) {
            self.running = Some(VipCommand::Check);
        }
        self.running
    }

    /// Begins to watch the VIP's traffic if necessary. Returns true once the source is as rule 6 requires for a repeat,
    /// or `PREPARE_MAX` has passed.
    fn prepare(&mut self, now: BootMs) -> bool {
        self.is_watch_new |= self.watch.is_none();
        let watch = self.watch.get_or_insert(Watch {
            since: now,
            is_silent: None,
        });
        watch.is_silent == Some(self.evidence.is_source_lifted) || now.since(watch.since) >= PREPARE_MAX
    }

    fn watch_lasts(&self) -> Duration {
        PREPARE_MAX + self.command_timeout
    }

    /// Returns for how long the agent's loop must watch the VIP's traffic, once for each new watch.
    pub(super) fn take_new_watch(&mut self) -> Option<Duration> {
        std::mem::take(&mut self.is_watch_new).then(|| self.watch_lasts())
    }

    pub(super) fn hear_traffic(&mut self, is_silent: bool) {
        if let Some(watch) = &mut self.watch {
            // One packet ends the silence for the rest of this watch.
            watch.is_silent = Some(is_silent && watch.is_silent != Some(false));
        }
    }

    /// Applies rule 6. Returns true while the node must not send from the VIP.
    pub(super) fn lifts_source(&self, now: BootMs) -> bool {
        self.watch
            .is_some_and(|watch| watch.is_silent == Some(true) && now.since(watch.since) < self.watch_lasts())
    }

    pub(super) fn hear(&mut self, now: Now, error: Option<String>, faults: &mut RaisedFaults) {
        match self.running.take() {
            Some(VipCommand::Check) => {
                self.has_check_failed = error.is_some();
                self.check_at = Some(now.boot.plus(CHECK_EVERY));
                let what = error
                    .map(|why| format!("the VIP may lead to another machine, because its check command failed: {why}"));
                faults.set_alarm(now, (Kind::VipElsewhere, ""), what);
            }
            Some(_) => {
                self.watch = None;
                let pause = FIRST_PAUSE
                    .saturating_mul(2u32.saturating_pow(self.repeats))
                    .min(LONGEST_PAUSE);
                self.repeats = self.repeats.saturating_add(1);
                self.repeat_at = Some(now.boot.plus(pause));
                self.has_check_failed = false;
                self.check_at = None;
                self.lost_at = Some(now.boot);
                let what = error.map(|why| {
                    format!("the VIP seems to have gone elsewhere, and repeating its acquire command failed: {why}")
                });
                faults.set_alarm(now, (Kind::VipAcquireFailed, ""), what);
            }
            None => {}
        }
    }

    /// Applies rule 4. Returns true while a repeat may still bring the VIP back, so that a failover must wait.
    pub(super) fn may_repair(&self, now: BootMs) -> bool {
        self.has_acquire && self.evidence.has_quorum && self.repeats <= 1 && self.repeat_at.is_none_or(|at| now < at)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::world::at;

    proptest! {
        /// In each period of ten minutes, the address may be taken away, and the API or the quorum may be missing.
        #[test]
        fn a_lost_address_returns_with_few_requests_and_only_with_a_quorum(has_check: bool, periods: [(bool, bool, bool); 8]) {
            let mut machine = Reacquire { has_acquire: true, has_check, command_timeout: FIRST_PAUSE, ..Reacquire::default() };
            let (mut faults, mut is_here, mut now) = (RaisedFaults::default(), true, 0);
            for (is_taken, api_works, has_quorum) in periods {
                is_here &= !is_taken;
                let (was_here, mut requests) = (is_here, 0);
                for _ in 0..600 {
                    now += 1000;
                    if machine.take_new_watch().is_some() {
                        machine.hear_traffic(!is_here);
                    }
                    let is_source_lifted = machine.lifts_source(BootMs(now));
                    prop_assert!(!is_source_lifted || !is_here);
                    machine.evidence = Evidence { has_quorum, probes_fail: !is_here && !has_check, is_source_lifted };
                    let Some(command) = machine.next(BootMs(now), &mut faults) else { continue };
                    prop_assert_eq!(machine.next(BootMs(now), &mut faults), None);
                    if command == VipCommand::Acquire {
                        (requests, is_here) = (requests + 1, api_works && is_source_lifted);
                    }
                    machine.hear(at(now), (!is_here).then(String::new), &mut faults);
                }
                let may_repeat = !was_here && has_quorum;
                prop_assert_eq!((requests > 0, is_here), (may_repeat, was_here || (has_quorum && api_works)));
                prop_assert!(requests <= 8 && (is_here || !machine.may_repair(BootMs(now))));
                if has_check || has_quorum {
                    prop_assert_eq!(faults.iter().count() == 0, is_here);
                }
            }
        }
    }
}
