//! Counts the crashes of a unit, even if systemd or `safe_asterisk` restarts it before any check sees it down.
//!
//! The *budget* is the number of restarts that a unit is allowed within its restart window.
//!
//! 1. Every crash is reported as an event. An exit without an error is not, unless it happens during a start. After the
//!    grace period, the start that follows such an exit is free.
//! 2. The start that follows a crash or an exit has the timeout and the grace period of any other start.
//! 3. Each crash uses one restart of the budget, except during maintenance. If nothing else restarts the unit, the
//!    agent does, which uses no second one. All crashes while a dependency is down, and in the grace period after that,
//!    count as one. A crash is therefore counted only when each dependency has been checked since.
//! 4. A crash with no budget left makes the unit fail for `FAILOVER_WITHIN`, however quickly it runs again. Its start
//!    is not interrupted.
//! 5. A unit with no budget left that dies during its start is stopped until its next retry.

use std::time::Duration;

use holdfast_health::catalog::Kind;

use super::{Context, Step, UnitTracker};
use crate::Goal;
use crate::clock::{BootMs, Now};
use crate::mutation::Mutation;
use crate::raised_faults::RaisedFaults;
use crate::unit::{Ends, State, Verb};

/// The daemon begins a failover within this time, if a standby is better.
const FAILOVER_WITHIN: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Crashes {
    /// The totals of crashes and exits in the latest check.
    totals: Ends,
    /// How many crashes have not been charged to the budget yet.
    uncounted: u64,
    /// One of the uncounted crashes happened during a start.
    has_ended_a_start: bool,
    /// When the first of the uncounted crashes was noticed.
    first_uncounted_at: Option<BootMs>,
    /// Until this time, a dependency's outage may explain further crashes.
    explained_until: Option<BootMs>,
}

impl Crashes {
    pub(super) fn forget_uncounted(&mut self) {
        self.uncounted = 0;
        self.has_ended_a_start = false;
        self.first_uncounted_at = None;
    }

    /// Merges the uncounted crashes, and those before `until`, into one. Something else that is down may have caused
    /// them, and the unit then keeps crashing until that is back.
    pub(super) fn count_as_one(&mut self, until: BootMs) {
        self.uncounted = self.uncounted.min(1);
        self.has_ended_a_start = false;
        self.explained_until = self.explained_until.max(Some(until));
    }
}

impl UnitTracker {
    /// Applies rules 1 and 2 to the totals in a check. Returns true if the unit counts as starting again because its
    /// program has ended since the last check. The rest of this check may then describe the old process.
    pub(super) fn hear_ends(&mut self, now: Now, ends: &Ends, faults: &mut RaisedFaults) -> bool {
        let crashes = ends.crashes.saturating_sub(self.crashes.totals.crashes);
        let exits = ends.exits.saturating_sub(self.crashes.totals.exits);
        if crashes + exits == 0 {
            return false;
        }
        self.crashes.totals = ends.clone();
        if self.goal == Goal::Kill || matches!(self.state, State::Unknown | State::Stopping | State::Killing) {
            return false;
        }
        let was_starting = self.state == State::Starting || self.episode.fails_until.is_some();
        let failures = if was_starting { crashes + exits } else { crashes };
        if failures > 0 {
            self.report_crash(now, failures, &ends.why, faults);
        }
        if self.state == State::Stopped {
            return false;
        }
        let is_settled = self.state == State::Healthy && now.boot.since(self.since.boot) >= self.policy.health_grace;
        if !Mutation::NoGraceAfterCrash.is_on() {
            self.probes.forget();
            self.begin_episode(now, State::Starting);
        }
        self.episode.is_restart_counted = is_settled && failures == 0;
        self.detail.clone_from(&ends.why);
        self.episode.last_error = Some(ends.why.clone());
        if failures > 0 {
            self.crashes.uncounted += failures;
            self.crashes.first_uncounted_at.get_or_insert(now.boot);
        }
        // Of two crashes between two checks, the second has ended the start that followed the first.
        self.crashes.has_ended_a_start |= failures > 1 || (failures > 0 && was_starting);
        true
    }

    pub(super) fn report_crash(&self, now: Now, times: u64, why: &str, faults: &mut RaisedFaults) {
        let name = &self.policy.name;
        let what = match times {
            1 => format!("unit {name} has crashed: {why}"),
            _ => format!("unit {name} has crashed {times} times: {why}"),
        };
        faults.inform(now, (Kind::UnitRestarted, name), what);
    }

    /// Returns the time of a crash that is not counted yet. The dependencies must be checked after that.
    pub(crate) fn uncounted_crash_at(&self) -> Option<BootMs> {
        self.crashes.first_uncounted_at
    }

    /// Counts the crashes unless something else may still explain them.
    pub(super) fn settle_crashes(&mut self, context: Context, step: &mut Step<'_>) {
        let now = step.now.boot;
        let is_explained = context.dependency_suspect
            || self.is_down_on_purpose()
            || self.crashes.explained_until.is_some_and(|until| now < until);
        if is_explained {
            self.crashes.count_as_one(now);
        }
        // Nothing restarts a unit that is dead, so it cannot crash again meanwhile.
        let is_dead = self.episode.death.is_some() || self.episode.start_error.is_some();
        if is_dead || (!is_explained && context.are_dependencies_checked) {
            self.count_crashes(step);
        }
    }

    /// Applies rules 3 to 5.
    fn count_crashes(&mut self, step: &mut Step<'_>) {
        let now = step.now.boot;
        let is_starting = self.state == State::Starting;
        let uncounted = self.crashes.uncounted;
        let has_ended_a_start = self.crashes.has_ended_a_start;
        self.crashes.forget_uncounted();
        if uncounted == 0 || Mutation::CrashesAreFree.is_on() {
            return;
        }
        let mut has_budget = self.exhausted.is_none();
        for _ in 0..uncounted {
            has_budget &= self.restarts.has_budget(now);
            self.restarts.record(now);
        }
        if has_budget {
            self.episode.is_restart_counted = is_starting;
            return;
        }
        self.fail(&self.crashes.totals.why.clone(), step.now);
        if has_ended_a_start && is_starting {
            self.begin(Verb::Abort, step);
        } else {
            self.episode.fails_until = Some(now.plus(FAILOVER_WITHIN));
        }
    }

    /// Ends the failure of rule 4 when its time is over. A unit that nothing has restarted keeps waiting for its retry.
    pub(super) fn resume_after_crash(&mut self, now: Now) {
        let is_over = self.episode.fails_until.take_if(|until| now.boot >= *until).is_some();
        if is_over && self.episode.death.is_none() {
            self.enter(now, State::Starting, self.detail.clone());
        }
    }
}
