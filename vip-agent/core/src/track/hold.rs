//! Freezes a unit during a *hold*: the time after the grace period in which a node without a lease waits for the quorum
//! to return (docs/internals/adr/0038-hold.md).
//!
//! 1. A unit that is starting or healthy is frozen. Any other is killed, and so is one that cannot be frozen or thawed.
//! 2. A frozen unit is thawed only in order to run or to stop gracefully. Both need the lease and the unit's own mount.
//! 3. A kill needs no thaw, so a unit whose mount has ended never runs again.
//! 4. No failure counts until the thaw, after which the unit gets a new grace period.
//! 5. A unit that something else thaws or starts is frozen again. If systemd has done that to stop it, it is killed.

use std::time::Duration;

use holdfast_health::catalog::Kind;

use super::{POLL, Step, UnitTracker, issue_job};
use crate::clock::Now;
use crate::{Check, Goal, Seen, State, Verb};

/// How often a unit is checked during a hold.
const POLL_HELD: Duration = Duration::from_millis(250);

/// Whether the unit's processes are frozen.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Freezer {
    #[default]
    Thawed,
    /// The job with this id is freezing the unit.
    Freezing(u64),
    /// The job with this id is thawing the unit.
    Thawing(u64),
    Frozen,
    /// The unit could not be frozen, kept frozen or thawed, so it must be killed.
    Failed(String),
}

impl UnitTracker {
    /// Freezes or thaws the unit as its goal requires. Returns true if nothing else may be done with it in this step.
    pub(crate) fn step_freezer(&mut self, step: &mut Step<'_>) -> bool {
        match (&self.freezer, self.goal) {
            (_, Goal::Kill) | (Freezer::Thawed, Goal::Run | Goal::Stop | Goal::Leave) => return false,
            (Freezer::Thawed, Goal::Hold) => self.freeze(step),
            (Freezer::Frozen, Goal::Hold) => self.request_check(Verb::Look, POLL_HELD, step),
            (Freezer::Frozen, Goal::Run | Goal::Stop) => {
                self.freezer = Freezer::Thawing(issue_job(self.id, &mut self.next_job, Verb::Thaw, step).id);
            }
            (Freezer::Failed(why), _) => {
                let name = &self.policy.name;
                let what = format!("unit {name} could not be held and was killed: {why}");
                step.inform((Kind::UnitRestarted, name), what)
                    .advise("See \"Holds\" in docs/units.md.");
                self.start_due = true;
                self.begin_kill(step);
            }
            (Freezer::Frozen | Freezer::Freezing(_) | Freezer::Thawing(_), _) => {}
        }
        true
    }

    fn freeze(&mut self, step: &mut Step<'_>) {
        match self.state {
            State::Stopped => self.request_check(Verb::Look, POLL_HELD, step),
            // A killed process that waits for the mount stays until the hold ends, which is no reason for an alarm.
            State::Unknown | State::Killing => self.request_check(Verb::Look, POLL, step),
            State::Starting | State::Healthy => {
                self.services.expect_start(step.now.boot);
                self.freezer = Freezer::Freezing(issue_job(self.id, &mut self.next_job, Verb::Freeze, step).id);
            }
            State::Stopping | State::Failed => self.begin_kill(step),
        }
    }

    /// Applies rule 5.
    pub(super) fn observe_freezer(&mut self, check: &Check) {
        if self.freezer == Freezer::Frozen && self.goal == Goal::Hold && check.seen == Seen::Running {
            self.freezer = match check.intervention {
                Some(_) => Freezer::Failed("systemd has thawed it to stop or restart it".to_owned()),
                None => Freezer::Thawed,
            };
        }
    }

    pub(super) fn hear_freezer(&mut self, now: Now, job: u64, outcome: Result<(), String>) {
        let next = match self.freezer {
            Freezer::Freezing(awaited) if awaited == job => Freezer::Frozen,
            Freezer::Thawing(awaited) if awaited == job => Freezer::Thawed,
            _ => return,
        };
        self.freezer = outcome.map_or_else(Freezer::Failed, |()| next);
        self.judged_from = now.boot;
        self.unclear = None;
    }
}
