//! The restart policy for a unit that should run. docs/failover.md explains it to an operator.
//!
//! A unit has a fault when it is dead, even during its start, fails `health_failures` checks in a row, or does not
//! become healthy within its start timeout. It is then restarted at once, up to `restarts` times within the restart
//! window. After that it has failed: it is retried with a growing delay, and if it is critical, `Pbx` asks for a
//! failover. `crashes`, `dependencies` and `overload` add their own rules.

use holdfast_health::catalog::Kind;

use std::time::Duration;

use super::{POLL, POLL_STOPPED_ACTIVE, Step, UNKILLABLE_AFTER, UnitTracker, issue_job};
use crate::clock::{BootMs, Now};
use crate::mutation::Mutation;
use crate::probes::Remedy;
use crate::services::Action;
use crate::start_limit::StartLimit;
use crate::unit::{AfterStop, Seen, State, Verb};

/// How often `revive` is tried within the restart window before the whole unit is restarted.
pub(super) const REVIVALS: u32 = 3;
/// A start that failed in part may only have waited too briefly for a database, so it gets this time before `revive`.
const REVIVE_AFTER_START: Duration = Duration::from_secs(15);
/// A unit whose state cannot be determined for this long has failed. A restart would need the same broken tool.
const UNCLEAR_FAILS_AFTER: Duration = Duration::from_secs(60);

/// How often a unit is checked while somebody else has stopped it or is restarting it.
const POLL_LEFT_ALONE: Duration = Duration::from_millis(500);

/// A faulty unit waits this long for Docker or systemd, which may only be restarting, before it has failed.
const ENGINE_PATIENCE: Duration = Duration::from_secs(5);

/// What a unit that should run needs to know about the other units and the orders. Its *dependencies* are the units
/// that it comes after.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Context {
    /// Every dependency has become healthy.
    pub dependencies_up: bool,
    /// The latest check of a dependency has failed, which may be why this unit's probes fail.
    pub dependency_suspect: bool,
    /// Each dependency has answered a check that was requested after this unit's uncounted crash or first failed probe.
    pub are_dependencies_checked: bool,
    /// Writes to the mount wait, which may be why this unit's probes fail.
    pub writes_wait: bool,
    pub maintenance: bool,
    /// False after `holdfast pbx stop`, and while this node may have missed an order.
    pub may_start: bool,
}

impl UnitTracker {
    /// Issues the duties of one step for `Goal::Run`.
    pub(crate) fn run(&mut self, context: Context, step: &mut Step<'_>) {
        self.follow_interventions(step.now);
        self.follow_dependencies(context);
        let may_start = context.may_start && (self.start_due || !context.maintenance) && !self.is_kept_down();
        let is_restart_ordered = std::mem::take(&mut self.is_restart_ordered);
        match self.state {
            // First find out whether the unit runs, because a probe may pass without it.
            State::Unknown => self.request_check(Verb::Look, POLL, step),
            State::Stopped if may_start && context.dependencies_up => {
                self.start_due = false;
                self.enter(step.now, State::Starting, "");
                self.begin(Verb::Start, step);
            }
            // Only `Verb::Check` reports the individual services.
            State::Stopped if self.interventions.concerns_any() => {
                self.request_check(Verb::Check, POLL_LEFT_ALONE, step);
            }
            State::Stopped if context.maintenance || self.interventions.is_upgrading() => {
                self.request_check(Verb::Look, POLL_STOPPED_ACTIVE, step);
            }
            State::Stopped => {}
            State::Starting | State::Healthy | State::Failed if is_restart_ordered => {
                let after = if context.may_start {
                    AfterStop::Starts
                } else {
                    AfterStop::StaysDown
                };
                self.begin_planned_stop(after, "being restarted at an operator's request", step);
            }
            State::Starting | State::Healthy | State::Failed => self.supervise(context, step),
            State::Stopping | State::Killing => self.continue_stop(step),
        }
    }

    /// Supervises a unit that is starting, healthy or failed: repairs it if that is allowed, and keeps checking it.
    fn supervise(&mut self, context: Context, step: &mut Step<'_>) {
        let now = step.now.boot;
        let is_upgrading = self.interventions.is_upgrading();
        let is_down_on_purpose = self.is_down_on_purpose();
        if is_down_on_purpose {
            // Any probe may fail for that reason, so only the crash of another service counts.
            self.restart_grace(now);
        }

        // The restarts that an operator has ordered come before the test for maintenance, because they apply then too.
        if self.engine_down.is_none() && !is_upgrading {
            let ordered = self.services.take_ordered(now);
            self.carry_out(ordered, step);
        }
        self.resume_after_crash(step.now);
        self.services.report_crashes(context.maintenance, &self.policy, step);

        // Repair the unit unless something rules that out. During maintenance, a unit that has ended just stays
        // stopped.
        if context.maintenance {
            self.crashes.forget_uncounted();
            if self.has_ended() && (self.state == State::Failed || self.fault(now).is_some()) {
                if let (State::Healthy, Some(why)) = (self.state, &self.episode.last_error) {
                    self.report_crash(step.now, 1, why, step.faults);
                }
                self.start_due = false;
                return self.enter(step.now, State::Stopped, "it has ended during maintenance");
            }
        } else if is_upgrading {
            // Restarting it would not help. It gets a new grace period when the upgrade has ended.
            self.restart_grace(now);
            self.crashes.forget_uncounted();
        } else if !context.dependencies_up {
            self.wait_for_dependencies(now);
            self.crashes.count_as_one(now.plus(self.policy.health_grace));
        } else if self.engine_down.is_none() {
            self.repair(context, step);
        }
        if self.is_stable(now) {
            self.restarts.reset();
        }

        // Request the next check last, because its interval depends on the state that a repair has left.
        match self.state {
            State::Starting if is_down_on_purpose => self.request_check(Verb::Check, POLL_LEFT_ALONE, step),
            State::Starting if !context.maintenance || self.job.is_some() => {
                self.request_check(Verb::Check, POLL, step);
            }
            State::Starting | State::Healthy | State::Failed => {
                self.request_check(Verb::Check, self.policy.health_every, step);
            }
            _ => {}
        }
    }

    /// Restarts as little as the faults allow: single services first, and then the whole unit.
    fn repair(&mut self, context: Context, step: &mut Step<'_>) {
        let now = step.now.boot;

        // Count the crashes first, because they may use up the budget that the restarts below need.
        self.settle_crashes(context, step);
        let is_down = self.episode.start_error.is_some() || (self.state != State::Starting && self.has_ended());
        if self.job.is_none() && !is_down {
            if context.dependency_suspect {
                self.services.restart_start_timeouts(now);
            }
            let may_blame_probes = self.may_blame_probes();
            let actions = self
                .services
                .supervise(&self.policy, &mut self.probes, may_blame_probes, step);
            self.carry_out(actions, step);
            if self.services.awaited().is_some() {
                // The unit's own probes may be testing that service, which has its own timeout.
                self.judged_from = now;
                self.episode.failures = 0;
            }
        }
        if self.episode.has_lacked_space {
            self.restart("the disk was full during its start", step);
            self.restarts.reset();
        } else if self.state == State::Failed {
            let is_due = self.episode.again_at.is_none_or(|at| now >= at) && self.episode.fails_until.is_none();
            if is_due && self.remedy() == Remedy::Restart {
                self.restart(&self.detail.clone(), step);
            }
        } else if let Some(why) = self.fault(now).filter(|_| self.is_own_fault(context)) {
            self.recover(&why, step);
        }
    }

    /// Returns false if a dependency may have caused the unit's fault.
    fn is_own_fault(&self, context: Context) -> bool {
        let rests_on_probes = self.state == State::Healthy;
        let are_probes_proof = context.are_dependencies_checked && self.may_blame_probes();
        self.has_ended() || (!context.dependency_suspect && (!rests_on_probes || are_probes_proof))
    }

    fn carry_out(&mut self, actions: Vec<Action>, step: &mut Step<'_>) {
        for action in actions {
            match action {
                Action::RestartUnit(why) => return self.restart(&why, step),
                Action::Restart { id, verb, is_awaited } => {
                    self.services
                        .restarting(id, issue_job(self.id, &mut self.next_job, verb, step).id);
                    if is_awaited && self.state == State::Healthy {
                        self.enter(step.now, State::Starting, self.services.awaited().unwrap_or_default());
                    }
                }
            }
        }
    }

    /// Returns what the unit's fault calls for. A failed start calls for a restart, whatever the probes' history is.
    fn remedy(&mut self) -> Remedy {
        if self.episode.start_error.is_some() {
            Remedy::Restart
        } else {
            self.probes.judge(None)
        }
    }

    /// Returns why a starting or healthy unit needs to be recovered at `now`.
    fn fault(&self, now: BootMs) -> Option<String> {
        let timeout = self.start_limit.timeout(self.policy.start_timeout);
        match (self.state, &self.episode.start_error) {
            (State::Starting, Some((at, why))) => {
                (!self.can_revive(now) || now.since(*at) >= REVIVE_AFTER_START).then(|| why.clone())
            }
            (State::Starting, None) if self.has_died_in_start() => Some(self.detail.clone()),
            (State::Starting, None) if now.since(self.judged_from) >= timeout => {
                Some(format!("not healthy within {timeout:?} of its start: {}", self.detail))
            }
            (State::Healthy, _) if self.has_ended() || self.episode.failures >= self.policy.health_failures => {
                Some(self.detail.clone())
            }
            _ => None,
        }
    }

    /// Takes the smallest action against a fault that is still allowed: `revive`, a restart, or failing the unit.
    fn recover(&mut self, why: &str, step: &mut Step<'_>) {
        let remedy = self.remedy();
        let now = step.now.boot;
        let name = &self.policy.name;
        if self.episode.is_restart_counted && (self.has_ended() || self.episode.start_error.is_some()) {
            // Nothing else has restarted the unit after its end, for which the budget has been settled.
            self.begin_restart(why, step);
        } else if self.episode.is_gone && self.state == State::Healthy {
            // An orderly exit does not use the budget.
            self.begin_restart(why, step);
        } else if remedy == Remedy::Nothing {
            // The failing probe is probably wrong.
            self.judged_from = now;
            self.episode.failures = 0;
        } else if remedy == Remedy::Restart && self.can_revive(now) {
            let what = format!("unit {name} was unhealthy, and its `revive` command was run: {why}");
            step.inform((Kind::UnitRestarted, name), what)
                .advise("If that does not help, the whole unit is restarted.");
            self.revivals.record(now);
            self.episode.failures = 0;
            self.episode.start_error = None;
            if self.state == State::Starting {
                self.judged_from = now;
            }
            self.begin(Verb::Revive, step);
        } else if remedy == Remedy::Restart && self.exhausted.is_none() && self.restarts.has_budget(now) {
            let what = format!("unit {name} was restarted in place: {why}");
            let advice = if self.policy.critical {
                "If it keeps failing, the PBX fails over to a standby."
            } else {
                "It is not critical, and the other units were not touched."
            };
            step.inform((Kind::UnitRestarted, name), what).advise(advice);
            self.restart(why, step);
        } else {
            if self.episode.start_error.is_none() && self.services.failure().is_none() {
                self.probes.give_up(None);
            }
            if self.has_live_start() {
                self.start_limit.double();
            }
            self.fail(why, step.now);
        }
    }

    /// Marks the unit as failed until its next retry.
    pub(super) fn fail(&mut self, why: &str, now: Now) {
        // `enter` resets the episode, but these must outlast that.
        let seen = self.episode.seen.take();
        let start_error = self.episode.start_error.take();
        let last_error = self.episode.last_error.take();
        self.exhausted = Some(why.to_owned());
        self.enter(now, State::Failed, why);
        // A failed start stays the reason, whatever later checks say about the stopped unit.
        self.episode.last_error = last_error.or_else(|| Some(start_error.as_ref()?.1.clone()));
        self.episode.seen = seen;
        self.episode.start_error = start_error;
        self.episode.again_at = Some(self.restarts.back_off(now.boot));
    }

    fn restart(&mut self, why: &str, step: &mut Step<'_>) {
        self.restarts.record(step.now.boot);
        self.begin_restart(why, step);
    }

    fn begin_restart(&mut self, why: &str, step: &mut Step<'_>) {
        // A restart that has begun is completed, even if maintenance begins meanwhile.
        self.start_due = true;
        self.begin_stop(Verb::Abort, &format!("being restarted: {why}"), step);
    }

    /// Applies the result of a check of a unit that is starting, healthy or failed.
    pub(super) fn hear_check(&mut self, now: Now, seen: Seen) {
        match &seen {
            Seen::Running | Seen::Frozen | Seen::Unclear(_) => return,
            // The state must not change while a crash waits for its failover, or while the unit is being stopped until
            // its retry.
            Seen::Healthy | Seen::Unhealthy(_) if self.episode.fails_until.is_some() || self.is_being_aborted() => {}
            Seen::Healthy => {
                self.enter(now, State::Healthy, "");
                self.episode.failures = 0;
                self.exhausted = None;
                self.episode.last_error = None;
                self.start_limit = StartLimit::default();
                self.was_retried_for_space = false;
            }
            Seen::NotRunning => {
                let otherwise = match self.state {
                    State::Starting => "not running yet",
                    _ => "it is not running",
                };
                let known = self.episode.last_error.as_deref().or(self.episode.death.as_deref());
                known.unwrap_or(otherwise).clone_into(&mut self.detail);
            }
            Seen::Unhealthy(why) => {
                self.detail.clone_from(why);
                // A dependency may have gone down while the probe waited for its answer.
                let was_failing_before = self.episode.may_check_begin_count && !Mutation::HangsAddUp.is_on();
                let begins_count = was_failing_before || (self.is_judged(now.boot) && self.may_begin_count());
                if self.state == State::Healthy && (self.episode.failures > 0 || begins_count) {
                    if self.episode.failures == 0 {
                        self.episode.first_failure_at = now.boot;
                    }
                    self.episode.failures += 1;
                }
            }
        }
        self.episode.seen = Some(seen);
    }

    /// Returns true for a start that may need nothing but time: its process or its start command still runs.
    pub(super) fn has_live_start(&self) -> bool {
        let has_failed = self.episode.start_error.is_some();
        self.state == State::Starting && !has_failed && (self.job.is_some() || !self.has_ended())
    }

    fn has_ended(&self) -> bool {
        self.episode.seen == Some(Seen::NotRunning)
    }

    /// Returns true if the unit is certainly dead. While the start's job is under way, it may not have been launched
    /// yet.
    fn has_died_in_start(&self) -> bool {
        self.job.is_none() && self.has_ended() && self.episode.death.is_some() && !Mutation::DeadStartIsAwaited.is_on()
    }

    fn is_being_aborted(&self) -> bool {
        self.job.is_some_and(|job| job.verb == Verb::Abort)
    }

    /// Returns true if the latest check has failed.
    pub(crate) fn is_suspect(&self) -> bool {
        self.episode.seen.as_ref().is_some_and(|seen| *seen != Seen::Healthy)
    }

    fn can_revive(&self, now: BootMs) -> bool {
        self.policy.can_revive() && self.exhausted.is_none() && !self.has_ended() && self.revivals.has_budget(now)
    }

    /// Returns true if the unit has come up, and none of its critical services has failed.
    pub(crate) fn is_healthy(&self) -> bool {
        self.state == State::Healthy && self.services.exhausted().is_none()
    }

    /// Returns true if the unit has been healthy for its whole restart window.
    pub(crate) fn is_stable(&self, now: BootMs) -> bool {
        self.is_healthy() && now.since(self.since.boot) >= self.policy.restart_window
    }

    /// Returns why the unit has failed in a way that restarts on this node do not repair.
    pub(crate) fn failure(&self, now: BootMs) -> Option<String> {
        if self.state == State::Killing && now.since(self.since.boot) >= UNKILLABLE_AFTER {
            return Some("it still runs although it was killed".to_owned());
        }
        let unclear = self
            .unclear_for(now, UNCLEAR_FAILS_AFTER)
            .filter(|_| self.state != State::Stopped);
        let unclear = unclear.map(|why| format!("its state cannot be determined: {why}"));
        let without_engine = || {
            let (_, error) = self
                .engine_down
                .as_ref()
                .filter(|(since, _)| now.since(*since) >= ENGINE_PATIENCE)?;
            let why = self.fault(now).or_else(|| self.services.outage(&self.policy, now))?;
            Some(format!("{why}, and it cannot be restarted: {error}"))
        };
        self.exhausted
            .clone()
            .or_else(|| self.services.failure())
            .or_else(without_engine)
            .or(unclear)
    }

    pub(crate) fn reset_budget(&mut self) {
        self.restarts.reset();
        self.revivals.reset();
        self.services.reset_budgets();
        self.crashes.forget_uncounted();
        self.exhausted = None;
    }

    /// Retries a unit that is not healthy when a full disk has space again, and returns true if so. It does so only
    /// once, or a disk that keeps filling up would prevent a failover.
    pub(crate) fn hear_free_space(&mut self, now: Now) -> bool {
        if self.is_healthy() || std::mem::replace(&mut self.was_retried_for_space, true) {
            return false;
        }
        self.forget_failures(now);
        // Repeat a start that is under way, because it may wait long before it tries to write again. A unit with
        // services is not restarted, because some of them work.
        self.episode.has_lacked_space = self.state == State::Starting && self.services.report().is_empty();
        true
    }

    /// Gives the unit its full restart budget. A failed unit is retried at once. Only a unit with a fault gets a new
    /// grace period, which would delay the recovery of any other from its next hang.
    pub(crate) fn forget_failures(&mut self, now: Now) {
        if !self.is_healthy() || self.is_suspect() || self.services.is_any_failing() {
            self.restart_grace(now.boot);
        }
        self.services.restart_start_timeouts(now.boot);
        self.reset_budget();
        if self.state == State::Failed {
            self.episode.again_at = None;
        }
    }
}
