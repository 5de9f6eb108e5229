//! Keeps a PBX that is only overloaded from being restarted, which would end its calls. Failing probes only raise an
//! alarm in these cases:
//!
//! 1. while the unit is busy, as when it answers SIP probes with 503, and reports calls;
//! 2. while the kernel refuses the probes, if the unit has come up or reports calls;
//! 3. for up to `health_overload` while the unit reports calls, whatever the failure is;
//! 4. for up to `REFUSAL_PATIENCE` while the unit is busy, if it has come up and its calls cannot be counted.

use std::time::Duration;

use holdfast_health::catalog::Kind;

use super::{Step, UnitTracker};
use crate::Goal;
use crate::clock::Now;
use crate::unit::{ProbeCause, State};

const REFUSAL_PATIENCE: Duration = Duration::from_secs(10 * 60);

impl UnitTracker {
    /// Resets the count of failed checks if one of the cases above applies to the latest check.
    pub(super) fn tolerate_overload(&mut self, now: Now, has_calls: bool, are_calls_unknown: bool) {
        // Cases 1 and 2. This is also true if no probe fails.
        let is_explained = self.probes.counted_causes().all(|cause| match cause {
            ProbeCause::Busy => has_calls,
            ProbeCause::Kernel(_) => has_calls || self.state == State::Healthy,
            ProbeCause::Unit => false,
        });
        if is_explained && self.state == State::Starting && self.probes.counted_failure().is_some() {
            // The unit's calls show that it has come up, as when a new agent adopts it.
            let seen = self.episode.seen.take();
            self.enter(now, State::Healthy, self.detail.clone());
            self.episode.seen = seen;
            self.exhausted = None;
        }
        let now = now.boot;
        self.episode.is_busy = is_explained && self.probes.counted_causes().any(|cause| *cause == ProbeCause::Busy);
        let is_spared = if is_explained {
            self.episode.overloaded_since = None;
            self.episode.refusing_since = None;
            self.probes.counted_failure().is_some()
        } else if are_calls_unknown && self.is_refusing() {
            now.since(*self.episode.refusing_since.get_or_insert(now)) < REFUSAL_PATIENCE
        } else {
            let limit = self.policy.health_overload.filter(|_| has_calls);
            limit.is_some_and(|limit| now.since(*self.episode.overloaded_since.get_or_insert(now)) < limit)
        };
        if is_spared {
            self.restart_grace(now);
        }
    }

    /// Returns true if everything that fails a probe has come up, and each failure is a 503 or a refusal by the kernel.
    fn is_refusing(&self) -> bool {
        let have_come_up = self.probes.counted_subjects().all(|subject| match subject {
            Some(service) => self.services.has_come_up(service),
            None => self.state == State::Healthy || self.episode.is_adopted,
        });
        have_come_up && self.probes.counted_causes().all(|cause| *cause != ProbeCause::Unit)
    }

    pub(super) fn alarm_overload(&self, step: &mut Step<'_>) {
        let name = &self.policy.name;
        let limit = self.episode.overloaded_since.and(self.policy.health_overload);
        let why = self.probes.counted_failure().filter(|_| self.goal == Goal::Run);
        let what = why.and_then(|why| match limit {
            Some(limit) => Some(format!(
                "unit {name} has calls but fails a probe, so its restart waits for up to {limit:?}: {why}"
            )),
            None if self.episode.refusing_since.is_some() && self.is_refusing() => Some(format!(
                "unit {name} refuses requests and may have calls, so its restart waits for up to ten minutes: {why}"
            )),
            None => self
                .episode
                .is_busy
                .then(|| format!("unit {name} is busy with its calls, so it is not restarted: {why}")),
        });
        step.faults.set_alarm(step.now, (Kind::UnitOverloaded, name), what);

        let what = self.probes.counted_causes().find_map(|cause| match cause {
            ProbeCause::Kernel(why) => Some(format!(
                "the health of unit {name} is unknown, because the kernel refuses its probe: {why}"
            )),
            _ => None,
        });
        step.faults.set_alarm(step.now, (Kind::UnitProbeRefused, name), what);
    }
}
