//! The restart policy for a unit that should run. docs/units.md has the same rules as a table.
//!
//! A unit has a fault when it is dead, fails `health_failures` checks in a row, or does not become healthy within its
//! start timeout. It is then restarted at once, up to `restarts` times within the restart window. After that it has
//! failed: it is retried with a growing delay, and if it is critical, `Pbx` asks for the role to be moved.

use std::time::Duration;

use super::{Episode, PATROL_ACTIVE, POLL, Step, Track, UNCLEAR_REPORTED_AFTER, UNKILLABLE_AFTER, issue};
use crate::clock::{BootMs, Now};
use crate::core::unit::{Seen, State, Verb};
use crate::core::{Goal, id};

/// How often `revive` is tried within the restart window before the whole unit is restarted.
pub(super) const REVIVALS: u32 = 3;
/// A start that failed in part may only have waited too briefly for a database, so it gets this time before `revive`.
const REVIVE_AFTER_START: Duration = Duration::from_secs(15);
/// A unit whose state cannot be determined for this long has failed. A restart would need the same broken tool.
const UNCLEAR_FAILS_AFTER: Duration = Duration::from_secs(60);

/// What surrounds a unit that should run.
#[derive(Debug, Clone, Copy)]
pub(in crate::core) struct Context {
    /// Every unit that this one comes after has become healthy.
    pub dependencies_up: bool,
    /// The latest check of one of those units failed, which may be why this unit's probes fail.
    pub dependency_suspect: bool,
    pub maintenance: bool,
    /// False after `holdfast pbx stop`.
    pub may_start: bool,
}

impl Track {
    pub(in crate::core) fn run(&mut self, context: Context, step: &mut Step<'_>) {
        let may_start = context.may_start && (self.start_due || !context.maintenance);
        match self.state {
            // Whether it runs is asked first, because a probe may pass without it.
            State::Unknown => self.ask(Verb::Look, POLL, step),
            State::Stopped if may_start && context.dependencies_up => {
                self.start_due = false;
                self.enter(step.now, State::Starting, "");
                self.begin(Verb::Start, step);
            }
            State::Stopped if context.maintenance => self.ask(Verb::Look, PATROL_ACTIVE, step),
            State::Stopped => {}
            State::Starting | State::Healthy | State::Failed => self.supervise(context, step),
            State::Stopping | State::Killing => self.finish(step),
        }
    }

    fn supervise(&mut self, context: Context, step: &mut Step<'_>) {
        let now = step.now.boot;
        if context.maintenance {
            if self.has_ended() && (self.state == State::Failed || self.fault(now).is_some()) {
                self.start_due = false;
                return self.enter(step.now, State::Stopped, "");
            }
        } else if !context.dependencies_up {
            // Restarting it would not help. It gets a new grace period once the others are back.
            (self.judged_from, self.episode.failures) = (now, 0);
        } else if self.state == State::Failed {
            if self.episode.again_at.is_none_or(|at| now >= at) {
                return self.restart(&self.detail.clone(), step);
            }
        } else if let Some(why) = self
            .fault(now)
            .filter(|_| self.has_ended() || !context.dependency_suspect)
        {
            self.recover(&why, step);
        }
        if self.state == State::Healthy && !context.maintenance {
            let (unit, next_job) = (self.id, &mut self.next_job);
            self.services.supervise(&self.policy, step, |service, step| {
                issue(unit, next_job, Verb::RestartService(service), step).id
            });
        }
        if self.is_stable(now) {
            self.restarts.reset();
        }
        match self.state {
            State::Starting if !context.maintenance || self.job.is_some() => self.ask(Verb::Check, POLL, step),
            State::Starting | State::Healthy | State::Failed => self.ask(Verb::Check, self.policy.health_every, step),
            _ => {}
        }
    }

    /// Why a starting or healthy unit needs to be recovered now.
    fn fault(&self, now: BootMs) -> Option<String> {
        let timeout = self.policy.start_timeout;
        match (self.state, &self.episode.start_error) {
            (State::Starting, Some((at, why))) => {
                (!self.can_revive(now) || now.since(*at) >= REVIVE_AFTER_START).then(|| why.clone())
            }
            (State::Starting, None) if now.since(self.judged_from) >= timeout => {
                Some(format!("not healthy within {timeout:?} of its start: {}", self.detail))
            }
            _ if self.is_broken() => Some(self.detail.clone()),
            (State::Healthy, _) if self.has_ended() || self.episode.failures >= self.policy.health_failures => {
                Some(self.detail.clone())
            }
            _ => None,
        }
    }

    fn recover(&mut self, why: &str, step: &mut Step<'_>) {
        let (now, name) = (step.now.boot, &self.policy.name);
        if self.can_revive(now) {
            let what = format!("unit {name} was unhealthy, and its `revive` command was run: {why}");
            step.inform(
                (id::UNIT_RESTARTED, name),
                what,
                "If that does not help, the whole unit is restarted.",
            );
            self.revivals.record(now);
            (self.episode.failures, self.episode.start_error) = (0, None);
            if self.state == State::Starting {
                self.judged_from = now;
            }
            self.begin(Verb::Revive, step);
        } else if self.exhausted.is_none() && self.restarts.has_budget(now) {
            let what = format!("unit {name} was restarted in place: {why}");
            let advice = if self.policy.critical {
                "If it keeps failing, the PBX fails over to a standby."
            } else {
                "It is not critical, and the other units were not touched."
            };
            step.inform((id::UNIT_RESTARTED, name), what, advice);
            self.restart(why, step);
        } else {
            let seen = self.episode.seen.take();
            self.exhausted = Some(why.to_owned());
            self.enter(step.now, State::Failed, why);
            self.episode.seen = seen;
            self.episode.again_at = Some(self.restarts.back_off(now));
        }
    }

    /// Restarts as little as the fault allows: the broken services if the others run, or else the whole unit.
    fn restart(&mut self, why: &str, step: &mut Step<'_>) {
        self.restarts.record(step.now.boot);
        let detail = format!("being restarted: {why}");
        if self.is_broken() {
            self.enter(step.now, State::Starting, detail);
            (self.episode, self.judged_from) = (Episode::default(), step.now.boot);
            self.begin(Verb::RestartBroken, step);
        } else {
            // A restart that has begun is completed, even if maintenance begins meanwhile.
            self.start_due = true;
            self.begin_stop(Verb::Abort, &detail, step);
        }
    }

    /// Takes in the answer to a check of a unit that is starting, healthy or failed.
    pub(super) fn hear_check(&mut self, now: Now, seen: Seen) {
        match (self.job.map(|job| job.verb), &seen) {
            // Services come and go while a job starts them.
            (Some(Verb::RestartBroken), _)
            | (Some(_), Seen::Broken(_))
            | (_, Seen::Running | Seen::Frozen | Seen::Unclear(_)) => {
                return;
            }
            (_, Seen::Healthy) => {
                self.enter(now, State::Healthy, "");
                (self.episode.failures, self.exhausted) = (0, None);
            }
            (_, Seen::NotRunning) if self.state == State::Starting => self.detail = "not running yet".to_owned(),
            (_, Seen::NotRunning) => self.detail = "it is not running".to_owned(),
            (_, Seen::Broken(why)) => self.detail.clone_from(why),
            (_, Seen::Unhealthy(why)) => {
                self.detail.clone_from(why);
                if self.state == State::Healthy && now.boot.since(self.judged_from) >= self.policy.health_grace {
                    self.episode.failures += 1;
                }
            }
        }
        self.episode.seen = Some(seen);
    }

    fn has_ended(&self) -> bool {
        self.episode.seen == Some(Seen::NotRunning)
    }

    fn is_broken(&self) -> bool {
        matches!(self.episode.seen, Some(Seen::Broken(_)))
    }

    /// The latest check failed.
    pub(in crate::core) fn is_suspect(&self) -> bool {
        self.episode.seen.as_ref().is_some_and(|seen| *seen != Seen::Healthy)
    }

    fn can_revive(&self, now: BootMs) -> bool {
        self.policy.can_revive && self.exhausted.is_none() && !self.has_ended() && self.revivals.has_budget(now)
    }

    /// The unit has been healthy for its whole restart window.
    pub(in crate::core) fn is_stable(&self, now: BootMs) -> bool {
        self.state == State::Healthy && now.since(self.since.boot) >= self.policy.restart_window
    }

    /// Why restarting the unit on this node does not help.
    pub(in crate::core) fn failure(&self, now: BootMs) -> Option<String> {
        if self.state == State::Killing && now.since(self.since.boot) >= UNKILLABLE_AFTER {
            return Some("it still runs although it was killed".to_owned());
        }
        let unclear = self
            .unclear_for(now, UNCLEAR_FAILS_AFTER)
            .filter(|_| self.state != State::Stopped);
        let unclear = unclear.map(|why| format!("its state cannot be determined: {why}"));
        self.exhausted.clone().or(unclear)
    }

    pub(in crate::core) fn reset_budget(&mut self) {
        self.restarts.reset();
        self.revivals.reset();
        self.services.forget();
        self.exhausted = None;
    }

    /// Gives the unit its full restart budget and a new grace period. A failed unit is retried at once.
    pub(in crate::core) fn forget_failures(&mut self, now: Now) {
        self.reset_budget();
        (self.judged_from, self.episode.failures) = (now.boot, 0);
        if self.state == State::Failed {
            self.episode.again_at = None;
        }
    }

    /// Keeps the alarms about this unit raised for as long as their cause lasts.
    pub(in crate::core) fn update_alarms(&self, maintenance: bool, step: &mut Step<'_>) {
        let name = &self.policy.name;
        let is_supervised = matches!(self.goal, Goal::Run | Goal::Leave) && !maintenance;
        let key = (id::UNIT_FAILED, name.as_str());
        match self.exhausted.as_ref().filter(|_| is_supervised) {
            Some(why) if self.policy.critical => {
                let advice = "The PBX fails over if a standby is ready. Until then the unit is retried here with a growing delay. \
                              Repair the cause, then run `holdfast clear`.";
                step.alarm(
                    key,
                    format!("unit {name} has failed, and restarts did not help: {why}"),
                    advice,
                );
            }
            Some(why) => {
                let advice = "It is retried with a growing delay and causes no failover. See its log.";
                step.alarm(
                    key,
                    format!("the non-critical unit {name} keeps failing: {why}"),
                    advice,
                );
            }
            None => step.notices.clear(key),
        }
        let key = (id::UNIT_STATE_UNKNOWN, name.as_str());
        match self
            .unclear_for(step.now.boot, UNCLEAR_REPORTED_AFTER)
            .filter(|_| is_supervised)
        {
            Some(why) => {
                let advice =
                    "Repair what reports its state, such as Docker. After a minute a critical unit counts as failed.";
                step.alarm(
                    key,
                    format!("the state of unit {name} cannot be determined: {why}"),
                    advice,
                );
            }
            None => step.notices.clear(key),
        }
    }
}
