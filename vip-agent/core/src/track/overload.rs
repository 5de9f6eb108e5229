//! An overloaded PBX ignores new requests while its calls go on, and a restart would end them all. While it reports calls,
//! failing probes are therefore only an alarm, for up to `health_overload`.

use holdfast_status::Kind;

use super::{Step, Track};
use crate::Goal;
use crate::clock::BootMs;

impl Track {
    /// Takes back the failure that a check has just counted.
    pub(super) fn spare_calls(&mut self, now: BootMs, has_calls: bool) {
        if self.probes.counted_failure().is_none() {
            self.episode.overloaded_since = None;
        } else if let Some(limit) = self.policy.health_overload.filter(|_| has_calls)
            && now.since(*self.episode.overloaded_since.get_or_insert(now)) < limit
        {
            (self.judged_from, self.episode.failures) = (now, 0);
            self.services.excuse(now);
        }
    }

    pub(super) fn alarm_overload(&self, step: &mut Step<'_>) {
        let name = &self.policy.name;
        let limit = self
            .episode
            .overloaded_since
            .and(self.policy.health_overload)
            .filter(|_| self.goal == Goal::Run);
        let what = limit.zip(self.probes.counted_failure()).map(|(limit, why)| {
            format!("unit {name} has calls but fails a probe, so its restart waits for up to {limit:?}: {why}")
        });
        step.notices.set_alarm(step.now, (Kind::UnitOverloaded, name), what);
    }
}
