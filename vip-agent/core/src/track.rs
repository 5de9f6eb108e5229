//! The life cycle of one unit of the PBX: its state, the job and the check under way, and how it is stopped and killed.
//! `recovery` decides how it is started and what happens when it fails. docs/units.md describes units for the operator.
//!
//! * A *job* is one `Duty::Unit`. Its outcome comes back with the same id, so the outcome of an abandoned job is
//!   ignored.
//! * A *check* is a job that only asks for the unit's state: `Verb::Look`, or `Verb::Check`, which also runs the
//!   probes.
//! * A *probe* is one of the unit's configured health tests, such as a SIP request.
//! * A *service* is one container service of a compose unit.
//! * The *engine* is Docker or systemd.

mod alarms;
mod crashes;
mod dependencies;
mod hold;
mod interventions;
mod overload;
mod recovery;

use std::time::Duration;

use holdfast_config::Unit;
use holdfast_health::catalog::{Finding, Kind, Problem};
use holdfast_proto::UnitState;

use super::interventions::Interventions;
use super::probes::Probes;
use super::raised_faults::RaisedFaults;
use super::restarts::Restarts;
use super::services::Services;
use super::start_limit::StartLimit;
use super::step::Step;
use super::unit::{AfterStop, Check, Outcome, Seen, State, UnitReport, Verb};
use super::{Duty, Goal};
use crate::clock::{BootMs, Now};
use crashes::Crashes;
use dependencies::Dependencies;
use hold::Freezer;

pub(super) use recovery::Context;

/// How often a unit is checked while somebody waits for it to start or stop.
const POLL: Duration = Duration::from_millis(100);
/// How often a stopped unit is checked on a standby, in case something else has started it.
const POLL_STOPPED_STANDBY: Duration = Duration::from_secs(5);
/// How often a stopped unit is checked on the active node, and on a standby while its engine is down.
const POLL_STOPPED_ACTIVE: Duration = Duration::from_secs(1);
/// How often a unit is checked while its stop waits for a vendor's script.
const POLL_SCRIPT: Duration = Duration::from_millis(250);
/// A kill is repeated after this time. It is longer than a `kill` command may take, which could otherwise never finish.
const KILL_AGAIN: Duration = Duration::from_secs(6);
/// A unit that still runs this long after the first kill cannot be killed.
const UNKILLABLE_AFTER: Duration = Duration::from_secs(15);
/// The least time that a non-critical unit gets to stop.
const SHORT_STOP: Duration = Duration::from_secs(1);
/// A stop that failed is repeated after this time, until the stop timeout.
const STOP_AGAIN: Duration = Duration::from_secs(1);
/// A stop that interrupted a start is repeated after this time, because the start may have gone on.
const STOP_AGAIN_AFTER_START: Duration = Duration::from_secs(5);
/// A check that is still unanswered this long after the probes' own timeout is repeated.
const ANSWER_LOST: Duration = Duration::from_secs(30);
/// Docker and systemd give no answers while they restart, so a shorter silence is not reported.
const UNCLEAR_REPORTED_AFTER: Duration = Duration::from_secs(15);

/// A duty that has been issued and whose outcome has not arrived.
#[derive(Debug, Clone, Copy)]
struct Job {
    id: u64,
    verb: Verb,
    began: BootMs,
}

/// What is known about the unit since it entered its current `State`. Entering another state resets all of it.
#[derive(Default)]
struct Episode {
    /// The check that is under way. Clearing this discards its answer.
    pending_check: Option<Job>,
    /// When the last check was requested. `None` makes the next one due at once.
    check_requested_at: Option<BootMs>,
    /// When the last check that has been answered was requested.
    answered_check_began: Option<BootMs>,
    /// The unit's dependencies were healthy when the last check was requested.
    is_check_conclusive: bool,
    /// The grace period was over, and no dependency was down, when the last check was requested.
    may_check_begin_count: bool,
    /// The dependencies were healthy when the last answered check was requested, and have been since its answer.
    was_check_conclusive: bool,
    /// The result of the latest check that could determine the unit's health.
    seen: Option<Seen>,
    /// Why the unit is not running, if the latest check was certain that nothing is about to start it.
    death: Option<String>,
    /// The unit has been reported as up by what controls it, such as systemd or its `status` command.
    was_up: bool,
    /// How the unit's program has last ended, with its last output.
    last_error: Option<String>,
    /// Consecutive failed checks.
    failures: u32,
    /// When the first of them was answered.
    first_failure_at: BootMs,
    /// Since when the probes have failed although the unit has calls.
    overloaded_since: Option<BootMs>,
    /// The unit answers SIP probes with 503 and has calls.
    is_busy: bool,
    /// Since when the unit has not passed its probes, if it has answered 503 while its calls could not be counted.
    refusing_since: Option<BootMs>,
    /// When and why the start failed.
    start_error: Option<(BootMs, String)>,
    /// When a failed unit is retried, or a stop or kill repeated.
    again_at: Option<BootMs>,
    /// The stop interrupted a start.
    start_interrupted: bool,
    /// This start follows a crash that has already used one restart of the budget, or an exit that needs none.
    is_restart_counted: bool,
    /// Until this time, a unit that has crashed with no restart left stays failed, even if it runs again.
    fails_until: Option<BootMs>,
    /// The unit was found running, so it may have calls although it counts as starting.
    is_adopted: bool,
    /// See `Ends::is_gone`.
    is_gone: bool,
    /// Writes have failed for lack of space during this start, and work again.
    has_lacked_space: bool,
}

/// The state of one unit.
pub(super) struct UnitTracker {
    /// The number by which duties and events name the unit.
    pub(super) id: usize,
    pub(super) policy: Unit,
    pub(super) state: State,
    /// When the unit entered `state`.
    since: Now,
    /// The explanation of `state` that status shows.
    pub(super) detail: String,
    goal: Goal,
    episode: Episode,
    /// The start, stop or kill under way. A start command in the foreground stays here while it runs.
    job: Option<Job>,
    next_job: u64,
    /// Since when and why the unit's state cannot be determined.
    unclear: Option<(BootMs, String)>,
    /// The start timeout and the grace period count from here.
    judged_from: BootMs,
    start_limit: StartLimit,
    /// The budget for restarts of the whole unit.
    restarts: Restarts,
    /// The budget for runs of the unit's `revive` command.
    revivals: Restarts,
    crashes: Crashes,
    dependencies: Dependencies,
    /// Why the unit used up its restarts. It stays set through the retries, until the unit is healthy.
    exhausted: Option<String>,
    /// The agent has stopped the unit, or an operator has asked for a start. The unit then starts even during
    /// maintenance.
    start_due: bool,
    /// `holdfast pbx restart NAME` has named this unit.
    is_restart_ordered: bool,
    /// The end of a full disk has given the unit a new try since it was last healthy.
    was_retried_for_space: bool,
    /// The latest check has found that a script of the PBX's vendor, such as an upgrade, runs the unit's containers.
    is_script_at_work: bool,
    /// A start that somebody else has requested passes its probes, and systemd has yet to report its end.
    is_start_serving: bool,
    /// Since when and why Docker or systemd does not answer.
    engine_down: Option<(BootMs, String)>,
    pub(super) probes: Probes,
    pub(super) interventions: Interventions,
    services: Services,
    freezer: Freezer,
}

impl UnitTracker {
    pub(super) fn new(id: usize, policy: Unit, now: Now) -> Self {
        Self {
            id,
            state: State::Unknown,
            since: now,
            detail: String::new(),
            goal: Goal::Leave,
            episode: Episode::default(),
            job: None,
            next_job: 1,
            unclear: None,
            judged_from: now.boot,
            start_limit: StartLimit::default(),
            restarts: Restarts::new(policy.restarts, policy.restart_window),
            revivals: Restarts::new(recovery::REVIVALS, policy.restart_window),
            crashes: Crashes::default(),
            dependencies: Dependencies::default(),
            exhausted: None,
            start_due: false,
            is_restart_ordered: false,
            was_retried_for_space: false,
            is_script_at_work: false,
            is_start_serving: false,
            engine_down: None,
            probes: Probes::default(),
            interventions: Interventions::default(),
            services: Services::default(),
            freezer: Freezer::Thawed,
            policy,
        }
    }

    /// Sets the goal. A change of it discards the checks so far, and restarts the timeout of a start that is under way.
    pub(super) fn set_goal(&mut self, goal: Goal, now: Now) {
        if std::mem::replace(&mut self.goal, goal) == goal {
            return;
        }
        self.services.restart_grace(now.boot);
        self.probes.forget();
        // An earlier probe may have failed for a reason that is gone, such as a suspended file system.
        self.check_anew();
        match goal {
            Goal::Run | Goal::Leave | Goal::Hold => {
                self.episode.seen = None;
                self.episode.failures = 0;
            }
            Goal::Stop | Goal::Kill => {
                self.exhausted = None;
                self.start_limit = StartLimit::default();
                // A unit that somebody has stopped during maintenance stays stopped after a restore. A node that has
                // lost the role starts all units when it takes over again.
                self.start_due |= goal == Goal::Kill || self.state != State::Stopped;
                self.is_restart_ordered = false;
                self.interventions.forget_under_way();
            }
        }
        if self.state == State::Starting {
            self.judged_from = now.boot;
        }
    }

    /// Applies new settings without touching the unit. Checks that began with the old settings no longer count.
    pub(super) fn reconfigure(&mut self, policy: Unit, now: Now) {
        self.restarts.set_limit(policy.restarts, policy.restart_window);
        self.revivals.set_limit(recovery::REVIVALS, policy.restart_window);
        self.services.restart_grace(now.boot);
        self.probes.forget();
        self.policy = policy;
        self.check_anew();
        self.episode.seen = None;
        self.episode.failures = 0;
        if self.state == State::Starting {
            self.judged_from = now.boot;
        }
    }

    /// Returns true if a unit that a reload has removed can be forgotten. That includes a unit whose state could never
    /// be determined, because this agent has not started it.
    pub(super) fn is_gone(&self) -> bool {
        self.state == State::Stopped || (self.state == State::Unknown && self.unclear.is_some())
    }

    /// Gives a start more time, because programs have been working on the mount for the duration `lasted`.
    pub(super) fn hear_progress(&mut self, now: BootMs, lasted: Duration) {
        if self.state == State::Starting {
            self.start_limit.hear_progress(&mut self.judged_from, now, lasted);
        }
        self.services.hear_progress(now, lasted);
    }

    pub(super) fn has_slow_start(&self, now: BootMs) -> bool {
        let is_up = matches!(self.state, State::Starting | State::Healthy);
        (self.has_live_start() && self.start_limit.is_slow(self.judged_from, now))
            || (is_up && self.services.has_slow_start(now))
    }

    /// Gives a start more time, because the name servers answer no node.
    pub(super) fn wait_for_dns(&mut self, now: BootMs) {
        if self.has_live_start() {
            self.start_limit
                .wait_for_dns(&mut self.judged_from, now, self.policy.start_timeout);
        }
        self.services.wait_for_dns(&self.policy, now);
    }

    pub(super) fn allow_start(&mut self) {
        self.start_due = true;
    }

    /// Orders a graceful restart of the unit or of one of its services, which takes place during maintenance too.
    /// Returns false if a new agent has yet to check the unit or its services.
    pub(super) fn order_restart(&mut self, service: Option<&str>) -> bool {
        let is_up = matches!(self.state, State::Starting | State::Healthy);
        match service {
            _ if self.state == State::Unknown => return false,
            Some(_) if is_up && self.services.report().is_empty() => return false,
            Some(name) => {
                self.services.order_restart(name);
                self.start_due |= self.state == State::Stopped && self.interventions.concerns(name);
            }
            None => {
                self.reset_budget();
                self.is_restart_ordered = true;
                self.start_due = true;
            }
        }
        self.interventions.overrule(service);
        true
    }

    pub(super) fn is_restarting(&self) -> bool {
        self.is_restart_ordered
            || matches!(self.state, State::Stopping | State::Killing)
            || self.services.is_restarting()
    }

    /// Kills the unit if it has been stopping for `SHORT_STOP`.
    pub(super) fn cut_stop_short(&mut self, step: &mut Step<'_>) {
        if self.state == State::Stopping && step.now.boot.since(self.since.boot) >= SHORT_STOP {
            self.begin_kill(step);
        }
    }

    /// Stops the unit gracefully once `is_its_turn`. A faulty unit is killed at once, because the units after it could
    /// otherwise wait for it while they stop.
    pub(super) fn stop(&mut self, is_its_turn: bool, after: AfterStop, step: &mut Step<'_>) {
        match self.state {
            State::Stopped => self.request_check(Verb::Look, POLL_STOPPED_ACTIVE, step),
            State::Unknown => self.request_check(Verb::Look, POLL, step),
            State::Failed => self.begin_stop(Verb::Abort, "", step),
            State::Starting | State::Healthy
                if self.episode.failures >= self.policy.health_failures || self.services.failure().is_some() =>
            {
                self.begin_stop(Verb::Abort, "", step);
            }
            State::Starting | State::Healthy if is_its_turn => self.begin_planned_stop(after, "", step),
            State::Starting | State::Healthy => {}
            State::Stopping | State::Killing => self.continue_stop(step),
        }
    }

    /// Returns true if the stop must wait for a vendor's script, and keeps checking the unit meanwhile. The script may
    /// be converting the data for an upgrade, and stopping it would damage the data.
    pub(super) fn wait_for_script(&mut self, step: &mut Step<'_>) -> bool {
        let waits = self.is_script_at_work && self.state == State::Starting;
        if waits {
            "a script is running its containers, and Holdfast stops them when it has ended"
                .clone_into(&mut self.detail);
            self.request_check(Verb::Look, POLL_SCRIPT, step);
        }
        waits
    }

    /// Kills the unit if it runs. A stopped unit is checked periodically, in case something else starts it.
    pub(super) fn kill(&mut self, step: &mut Step<'_>) {
        match self.state {
            State::Stopped if self.engine_down.is_some() => self.request_check(Verb::Look, POLL_STOPPED_ACTIVE, step),
            State::Stopped => self.request_check(Verb::Look, POLL_STOPPED_STANDBY, step),
            State::Unknown => self.request_check(Verb::Look, POLL, step),
            State::Starting | State::Healthy | State::Failed | State::Stopping => self.begin_kill(step),
            State::Killing => self.continue_stop(step),
        }
    }

    /// Continues a stop or a kill that has begun, whatever the goal is now.
    pub(super) fn continue_stop(&mut self, step: &mut Step<'_>) {
        let now = step.now.boot;
        let is_due = self.episode.again_at.is_some_and(|at| now >= at);
        let name = &self.policy.name;
        let timeout = self.policy.stop_timeout;
        match self.state {
            State::Stopping if now.since(self.since.boot) >= timeout => {
                let what = format!("unit {name} did not stop within {timeout:?} and was killed");
                step.inform((Kind::UnitStopTimeout, name), what);
                self.begin_kill(step);
            }
            State::Stopping if is_due => {
                self.episode.again_at = None;
                self.begin(Verb::Stop, step);
            }
            State::Stopping if self.job.is_none() => self.request_check(Verb::Look, POLL, step),
            State::Killing if is_due => {
                let (what, advice) = match &self.unclear {
                    Some((_, why)) => (
                        format!("unit {name} was killed, but its state cannot be determined: {why}"),
                        "It is killed again. Repair what reports its state, such as Docker.",
                    ),
                    None => (
                        format!("unit {name} still runs {KILL_AGAIN:?} after it was killed"),
                        "It is killed again. If it stays, it needs a `kill` command that reaches it.",
                    ),
                };
                step.alarm((Kind::UnitKillFailed, name), what).advise(advice);
                self.begin_kill(step);
            }
            // A `kill` command may go on after everything is dead, so its end is not awaited.
            State::Killing => self.request_check(Verb::Look, POLL, step),
            _ => {}
        }
    }

    /// Applies the outcome of the job with this id.
    pub(super) fn hear(&mut self, now: Now, job: u64, outcome: Outcome, faults: &mut RaisedFaults) {
        if let Outcome::Freezer(outcome) = outcome {
            self.hear_freezer(now, job, outcome);
        } else if let Some(ended) = self.job.take_if(|running| running.id == job) {
            self.hear_job(now, ended.verb, outcome);
        } else if let Some(check_job) = self.episode.pending_check.take_if(|running| running.id == job) {
            if let Some(check) = self.check_from(outcome) {
                self.hear_answer(now, job, check, faults);
                self.episode.answered_check_began = Some(check_job.began);
            }
        } else {
            // The job has either restarted a single service or been abandoned.
            self.services.restarted(job, self.next_job);
        }
    }

    /// Converts the outcome of a check to a `Check`. Returns `None` for any other outcome.
    fn check_from(&mut self, outcome: Outcome) -> Option<Check> {
        match outcome {
            Outcome::Observed(mut observation) => {
                self.drop_ended_intervention(&mut observation);
                self.episode.was_up |= observation.is_up();
                Some(observation.verdict(&self.policy, self.episode.was_up))
            }
            Outcome::Checked(check) => Some(check),
            Outcome::Seen(seen) => Some(seen.into()),
            _ => None,
        }
    }

    /// Applies the result of the check with this job id.
    fn hear_answer(&mut self, now: Now, job: u64, mut check: Check, faults: &mut RaisedFaults) {
        // Note what others have done to the unit first, because a requested stop must not count as a fault below.
        self.observe_interventions(&check, now);
        self.observe_freezer(&check);
        if !matches!(check.seen, Seen::Unclear(_)) {
            self.is_script_at_work = check.is_script_at_work;
        }

        // If the program has ended since the last check, the rest of this check may describe the old process.
        if self.hear_ends(now, &check.ends, faults) {
            return;
        }
        let is_conclusive = self.episode.is_check_conclusive;
        let has_calls = check.has_calls;
        let are_calls_unknown = check.are_calls_unknown;
        self.episode.death = check.death.take();
        self.episode.is_gone = check.ends.is_gone;
        let seen = self.combine(now.boot, job, check);
        if !self.excuse_by_intervention(now, &seen) {
            // `hear_seen` counts a failed probe, and `tolerate_overload` takes that back if the unit is only
            // overloaded.
            self.hear_seen(now, seen, faults);
            self.tolerate_overload(now, has_calls, are_calls_unknown);
        }
        self.episode.was_check_conclusive = is_conclusive;
    }

    /// Passes the results of the probes and services to their owners, and returns the state of the unit as a whole.
    fn combine(&mut self, now: BootMs, job: u64, check: Check) -> Seen {
        self.probes.observe(&self.policy.probes, &check);
        let since = self.engine_down.take().map_or(now, |(since, _)| since);
        self.engine_down = check.engine_error.map(|why| (since, why));
        // While a job prepares the containers, they look dead.
        if self.job.is_none() && !check.services.is_empty() {
            self.services.may_begin_count = self.may_begin_count();
            self.services
                .observe(&self.policy, job, check.services, &self.probes, now);
        }
        let problem = self
            .services
            .awaited()
            .or_else(|| self.probes.failure(None).map(str::to_owned));
        match problem {
            Some(why) if check.seen == Seen::Healthy => Seen::Unhealthy(why),
            _ => check.seen,
        }
    }

    /// Applies the outcome of a start, stop or kill. A success does not change `state`, because only a check can
    /// confirm it.
    fn hear_job(&mut self, now: Now, verb: Verb, outcome: Outcome) {
        self.services.restart_grace(now.boot);
        if self.state == State::Stopping {
            let again = match outcome {
                Outcome::Stopped(Err(_)) => Some(STOP_AGAIN),
                _ => self.episode.start_interrupted.then_some(STOP_AGAIN_AFTER_START),
            };
            self.episode.again_at = again.map(|after| now.boot.plus(after));
        }
        match outcome {
            Outcome::StartFailed(why) if self.state == State::Starting => {
                self.episode.start_error = Some((now.boot, why));
            }
            // A start command that ran in the foreground has ended.
            Outcome::StartFailed(why) if verb == Verb::Start && self.state == State::Healthy => {
                self.episode.last_error = Some(why);
            }
            Outcome::Stopped(Err(why)) | Outcome::Killed(Err(why)) => self.detail = why,
            _ => {}
        }
        // A check that was requested while the job ran is out of date.
        self.check_anew();
        self.episode.seen = None;
    }

    /// Moves the unit to the state that a check has found.
    fn hear_seen(&mut self, now: Now, seen: Seen, faults: &mut RaisedFaults) {
        let keeps_detail = self.state == State::Stopped && self.unclear.is_none();
        let since = self.unclear.take().map_or(now.boot, |(since, _)| since);
        if let Seen::Unclear(why) = seen {
            // A node without a role has started nothing. If a later check finds the unit running, it is killed.
            if self.state == State::Unknown && self.goal == Goal::Kill {
                self.enter(now, State::Stopped, "");
            }
            if !matches!(self.state, State::Stopping | State::Killing) {
                self.detail.clone_from(&why);
            }
            self.unclear = Some((since, why));
            return;
        }
        match self.state {
            State::Unknown | State::Stopped | State::Stopping | State::Killing if seen == Seen::NotRunning => {
                faults.clear((Kind::UnitKillFailed, &self.policy.name));
                let detail = keeps_detail.then(|| self.detail.clone());
                self.enter(now, State::Stopped, detail.unwrap_or_default());
            }
            State::Stopping | State::Killing => {}
            // A script has removed its containers. A stop would hit those that it creates next.
            State::Starting if self.goal == Goal::Stop && seen == Seen::NotRunning => {
                self.enter(now, State::Stopped, "");
            }
            // An earlier agent has frozen the unit for a hold.
            State::Unknown | State::Stopped if seen == Seen::Frozen => {
                self.enter(now, State::Starting, "");
                self.freezer = Freezer::Frozen;
            }
            State::Unknown | State::Stopped if self.goal == Goal::Kill => self.found_stray(now, faults),
            // The unit is adopted. It may still be coming up, so it gets the time of a start.
            State::Unknown | State::Stopped => {
                let is_adopted = self.state == State::Unknown;
                self.enter(now, State::Starting, "");
                self.episode.is_adopted = is_adopted;
            }
            State::Starting | State::Healthy | State::Failed => self.hear_check(now, seen),
        }
    }

    /// Reports a unit that runs on a node without a role. The next step kills it, because a graceful stop needs the
    /// file system.
    fn found_stray(&mut self, now: Now, faults: &mut RaisedFaults) {
        let name = &self.policy.name;
        let what = format!("unit {name} was found running although this node is not active");
        faults.alarm(now, (Kind::UnitStray, name), what);
        self.enter(now, State::Failed, "found running although this node is not active");
    }

    /// Sets the state and its explanation. If the state changes, a new `Episode` begins.
    fn enter(&mut self, now: Now, state: State, detail: impl Into<String>) {
        // The old processes are ending or new ones are starting, so the results of the services and probes are out of
        // date.
        if matches!(state, State::Stopping | State::Killing | State::Stopped) || self.state == State::Stopped {
            self.services.expect_start(now.boot);
            self.probes.forget();
            if self.goal != Goal::Run {
                self.services.reset_budgets();
            }
        }
        if state == State::Stopped {
            self.crashes.forget_uncounted();
        }
        if self.state != state {
            self.begin_episode(now, state);
        }
        self.detail = detail.into();
    }

    fn begin_episode(&mut self, now: Now, state: State) {
        self.state = state;
        self.since = now;
        self.judged_from = now.boot;
        self.episode = Episode::default();
        self.start_limit.begin();
    }

    /// Stops a working unit. A graceful stop hangs up the calls, so a unit that restores its calls after a crash is
    /// killed if it will be started again. It keeps running until that is known.
    fn begin_planned_stop(&mut self, after: AfterStop, detail: &str, step: &mut Step<'_>) {
        match (self.policy.restores_calls, after) {
            (true, AfterStop::Undecided) => {}
            (true, AfterStop::Starts) => self.begin_stop(Verb::Abort, detail, step),
            _ => self.begin_stop(Verb::Stop, detail, step),
        }
    }

    fn begin_stop(&mut self, verb: Verb, detail: &str, step: &mut Step<'_>) {
        let interrupts = |job: Job| self.state == State::Starting || job.verb == Verb::Revive;
        let start_interrupted = self.job.is_some_and(interrupts);
        self.enter(step.now, State::Stopping, detail);
        self.episode.start_interrupted = start_interrupted;
        self.begin(verb, step);
    }

    fn begin_kill(&mut self, step: &mut Step<'_>) {
        self.enter(step.now, State::Killing, "");
        self.freezer = Freezer::Thawed;
        self.episode.again_at = Some(step.now.boot.plus(KILL_AGAIN));
        self.begin(Verb::Kill, step);
    }

    /// Begins a job. The one before it, if any, is abandoned.
    fn begin(&mut self, verb: Verb, step: &mut Step<'_>) {
        self.job = Some(issue_job(self.id, &mut self.next_job, verb, step));
    }

    /// Requests a check, unless the last one is still under way or was requested less than `every` ago.
    fn request_check(&mut self, verb: Verb, every: Duration, step: &mut Step<'_>) {
        let now = step.now.boot;
        let lost_after = self.policy.health_timeout + ANSWER_LOST;
        let is_waiting = self
            .episode
            .pending_check
            .is_some_and(|check| now.since(check.began) < lost_after);
        let is_early = self.episode.check_requested_at.is_some_and(|at| now.since(at) < every);
        if !is_waiting && !is_early {
            self.episode.pending_check = Some(issue_job(self.id, &mut self.next_job, verb, step));
            self.episode.check_requested_at = Some(now);
            self.episode.is_check_conclusive = self.dependencies == Dependencies::Healthy;
            self.episode.may_check_begin_count = self.is_judged(now) && self.may_begin_count();
        }
    }

    /// Returns true if the grace period is over.
    fn is_judged(&self, now: BootMs) -> bool {
        now.since(self.judged_from) >= self.policy.health_grace
    }

    /// Discards the answer of the check that is under way, and makes the next check due at once.
    fn check_anew(&mut self) {
        self.episode.pending_check = None;
        self.episode.check_requested_at = None;
    }

    /// Gives the unit and its services a new grace period.
    fn restart_grace(&mut self, now: BootMs) {
        self.judged_from = now;
        self.episode.failures = 0;
        self.episode.may_check_begin_count = false;
        self.services.restart_grace(now);
    }

    /// Returns why the unit's state cannot be determined, if that has lasted for `at_least`.
    fn unclear_for(&self, now: BootMs, at_least: Duration) -> Option<&str> {
        let (since, why) = self.unclear.as_ref()?;
        (now.since(*since) >= at_least).then_some(why)
    }

    /// Returns why this unit makes its node, as a standby, unfit to take over.
    pub(super) fn blocks_promotion(&self, now: BootMs) -> Option<Problem> {
        let name = &self.policy.name;
        let is_stopped = self.state == State::Stopped;
        let finding = if is_stopped {
            Finding::EngineDown
        } else {
            Finding::PbxNotStopped
        };
        let engine_down = self.engine_down.as_ref().filter(|_| self.policy.critical);
        let unclear = self
            .unclear_for(now, UNCLEAR_REPORTED_AFTER)
            .filter(|_| self.policy.critical);
        let why = match (self.state, engine_down, unclear) {
            (_, Some((_, why)), _) => format!("unit {name} cannot be started here: {why}"),
            (_, _, Some(why)) => format!("the state of unit {name} cannot be determined here: {why}"),
            (State::Stopped, ..) => return None,
            (State::Unknown, ..) => format!("unit {name} has not been checked yet"),
            _ => format!("unit {name} is still running on this standby"),
        };
        Some(Problem::unlisted(finding, why))
    }

    /// Returns the unit's state as status shows it.
    pub(super) fn report(&self, now: BootMs) -> UnitReport {
        let is_up = matches!(self.state, State::Starting | State::Healthy | State::Failed);
        let failure = self.services.failure().filter(|_| is_up);
        let mut suspects = self
            .probes
            .suspects()
            .filter(|(of, _)| of.is_none_or(|id| self.services.is_critical(id)));
        let trouble = self
            .services
            .trouble()
            .or_else(|| Some(suspects.next()?.1.to_owned()))
            .filter(|_| is_up);
        let state = match self.state {
            _ if self.freezer == Freezer::Frozen => UnitState::Held,
            State::Unknown => UnitState::Unknown,
            State::Stopped => UnitState::Stopped,
            _ if failure.is_some() => UnitState::Failed,
            State::Starting if self.is_down_on_purpose() && self.interventions.has_stop() => UnitState::Unhealthy,
            State::Starting => UnitState::Starting,
            State::Healthy if trouble.is_some() => UnitState::Unhealthy,
            State::Healthy if self.is_suspect() || self.unclear_for(now, UNCLEAR_REPORTED_AFTER).is_some() => {
                UnitState::Unhealthy
            }
            State::Healthy => UnitState::Healthy,
            State::Stopping | State::Killing => UnitState::Stopping,
            State::Failed => UnitState::Failed,
        };
        let intervention = self.interventions.describe(&self.policy.name);
        let detail = match self.state {
            State::Stopped | State::Starting if intervention.is_some() => intervention.unwrap_or_default(),
            _ if !self.detail.is_empty() => self.detail.clone(),
            State::Unknown => "not checked yet".to_owned(),
            _ => trouble.unwrap_or_default(),
        };
        UnitReport {
            name: self.policy.name.clone(),
            state: state.name(),
            detail: failure.unwrap_or(detail),
            services: if is_up { self.services.report() } else { Vec::new() },
            since: self.since.unix,
            critical: self.policy.critical,
        }
    }
}

/// Appends a duty for the unit with a new job id.
fn issue_job(unit: usize, next_job: &mut u64, verb: Verb, step: &mut Step<'_>) -> Job {
    let id = *next_job;
    *next_job += 1;
    step.duties.push(Duty::Unit { unit, job: id, verb });
    Job {
        id,
        verb,
        began: step.now.boot,
    }
}
