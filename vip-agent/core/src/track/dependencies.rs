//! The rules for a unit whose *dependencies*, the units that it comes after, are unhealthy. Its own probes may fail for
//! that reason alone, and restarting it would then not help.
//!
//! 1. The unit is not restarted while a dependency is down or fails a check.
//! 2. If it passed its checks until the dependency went down, it gets a new grace period when that is back.
//! 3. If it was failing already, it keeps its count of failed checks, so that the times to detect two hangs do not add
//!    up. That includes a probe that was still waiting for its answer when the dependency went down. The unit is
//!    restarted only after one whole probe has failed with its dependencies healthy.
//! 4. A unit's probes may be faster than those of a dependency. Its first failed probe therefore causes a check of each
//!    dependency, for which its restart waits.
//! 5. The mount counts as a dependency that fails a check while its writes wait.

use super::{Context, UnitTracker};
use crate::clock::BootMs;
use crate::mutation::Mutation;

/// The state of the units that one unit comes after, taken together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Dependencies {
    #[default]
    Healthy,
    /// All are up, but the latest check of one has failed, or writes wait.
    Suspect,
    /// At least one is not in the state `Healthy`.
    Down,
}

impl UnitTracker {
    /// Notes the state of the dependencies in this step.
    pub(super) fn follow_dependencies(&mut self, context: Context) {
        let was_down = self.dependencies == Dependencies::Down;
        self.dependencies = if !context.dependencies_up {
            Dependencies::Down
        } else if context.dependency_suspect || context.writes_wait {
            Dependencies::Suspect
        } else {
            Dependencies::Healthy
        };
        if self.dependencies != Dependencies::Healthy {
            self.episode.was_check_conclusive = false;
        } else if was_down && (self.episode.failures > 0 || self.services.is_any_failing()) {
            // The check that is under way began while a dependency was down and cannot count. Request the next one at
            // once.
            self.check_anew();
        }
    }

    /// Returns true if a check of this unit that was requested at this time or later has been answered. If none has
    /// even been requested, this makes the next one due at once.
    pub(crate) fn check_since(&mut self, time: BootMs) -> bool {
        self.episode.check_requested_at.take_if(|asked| *asked < time);
        self.episode.answered_check_began.is_some_and(|asked| asked >= time)
    }

    /// Returns when the first of the failed probes that count was answered.
    pub(crate) fn failing_since(&self) -> Option<BootMs> {
        (self.episode.failures > 0).then_some(self.episode.first_failure_at)
    }

    /// Applies rule 2 in each step while a dependency is down.
    pub(super) fn wait_for_dependencies(&mut self, now: BootMs) {
        if self.episode.failures == 0 || Mutation::HangsAddUp.is_on() {
            self.judged_from = now;
            self.episode.failures = 0;
        }
        self.services.restart_grace_unless_failing(now);
    }

    /// Returns false while a failed check must not begin a count, because rule 2 applies.
    pub(super) fn may_begin_count(&self) -> bool {
        self.dependencies != Dependencies::Down
    }

    /// Returns true if the latest failure of the probes cannot be blamed on a dependency.
    pub(super) fn may_blame_probes(&self) -> bool {
        self.episode.was_check_conclusive || Mutation::NoProbeAfterDependency.is_on()
    }
}
