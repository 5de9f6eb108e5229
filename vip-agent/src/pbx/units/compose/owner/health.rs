//! Runs the containers' health checks where Docker's own verdict is late or too strict.
//!
//! Docker first runs a check after its `interval`, which would add that time to every failover. It also calls a
//! container unhealthy whose check is merely slow, or could not run during a hold. In a *hold*, the PBX is frozen. The
//! parent module explains `Poll` and `Since`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vip_agent_core::BootMs;

use super::{Owner, Poll, Since, Step, catch_failure, wait_until};
use crate::pbx::units::compose::calls::{Cause, Request};
use crate::pbx::units::compose::container::{Container, State};

/// The pause between two runs for a starting container is a sixth of the wait so far, within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The pause while Docker calls the container unhealthy.
const PAUSE_UNHEALTHY: Duration = Duration::from_secs(3);
/// How often a command is asked about, in case the event about its end does not come.
const ASK_EVERY: Duration = Duration::from_secs(1);
const ASK_WITHOUT_EVENTS_EVERY: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Pending,
    Passes,
    Fails,
    Slow,
}

/// The state of the agent's own runs of one container's health check.
pub(super) struct OwnCheck {
    began: Since,
    /// True if Docker calls the container unhealthy. The check is then repeated even when it has passed.
    is_unhealthy: bool,
    verdict: Verdict,
    /// When the present run began.
    run: Since,
    /// When Docker was last asked for the result of this run.
    asked: Since,
    /// When the last run ended, until the next begins.
    paused: Option<BootMs>,
    /// The commands that have ended in the container during this run. An event may come before its command's id.
    results: BTreeMap<String, bool>,
}

impl OwnCheck {
    pub(super) fn new(began: Since, is_unhealthy: bool) -> Self {
        Self {
            began,
            is_unhealthy,
            verdict: Verdict::Pending,
            run: began,
            asked: began,
            paused: None,
            results: BTreeMap::new(),
        }
    }

    pub(super) fn has_passed(&self) -> bool {
        self.verdict == Verdict::Passes
    }

    /// Notes the result of a command in the container, from Docker's event `exec_die`.
    pub(super) fn note_command_end(&mut self, command: &str, has_succeeded: bool) {
        if self.paused.is_none() {
            self.results.insert(command.to_owned(), has_succeeded);
        }
    }
}

impl Owner {
    /// Corrects the state of the containers that Docker does not call healthy, and returns the services whose check is
    /// slow. `is_awaited` tells whether a service has yet to become healthy for those that depend on it.
    pub(super) fn apply_health(
        &mut self,
        step: &Step<'_>,
        containers: &mut [Container],
        is_awaited: impl Fn(&str) -> bool,
    ) -> BTreeSet<String> {
        let (now, listed, mut slow) = (self.fresh(step), self.view.list_number(), BTreeSet::new());
        let is_subject = |container: &Container| matches!(container.state, State::Starting | State::Unhealthy);
        // Forget the checks that are not needed any more, except those that began after the list was requested.
        self.health.retain(|id, check| {
            check.began.number > listed
                || containers
                    .iter()
                    .any(|container| container.id == *id && is_subject(container))
        });
        for container in containers.iter_mut().filter(|container| is_subject(container)) {
            let Some(service) = &container.service else { continue };
            let is_unhealthy = container.state == State::Unhealthy && !is_awaited(service);
            let check = self
                .health
                .entry(container.id.clone())
                .or_insert_with(|| OwnCheck::new(now, is_unhealthy));
            if check.is_unhealthy != is_unhealthy {
                *check = OwnCheck::new(now, is_unhealthy);
            }
            // Docker's verdict "unhealthy" stands only once the agent's own run has failed too.
            if check.has_passed() || (is_unhealthy && check.verdict != Verdict::Fails) {
                container.state = State::Running;
            }
            slow.extend((is_unhealthy && check.verdict == Verdict::Slow).then(|| service.clone()));
        }
        slow
    }

    /// Advances all checks. A starting container's check is repeated until it passes.
    pub(super) fn poll_health(&mut self, step: &mut Step<'_>) {
        let mut checks = std::mem::take(&mut self.health);
        for (id, check) in &mut checks {
            while (check.is_unhealthy || !check.has_passed()) && self.poll_run(step, id, check).is_ok() {}
        }
        self.health = checks;
    }

    /// Runs the check once after its pause, and sets the verdict. A slow run is awaited, because another would only add
    /// to the load.
    fn poll_run(&mut self, step: &mut Step<'_>, id: &str, check: &mut OwnCheck) -> Poll {
        if let Some(at) = check.paused {
            let pause = if check.is_unhealthy {
                PAUSE_UNHEALTHY
            } else {
                (at.since(check.began.at) / 6).clamp(PAUSE_MIN, PAUSE_MAX)
            };
            wait_until(step.has_passed(at, pause))?;
            (check.paused, check.run, check.asked) = (None, self.fresh(step), self.fresh(step));
            check.results.clear();
        }
        let is_slow = check.is_unhealthy && step.has_passed(check.run.at, step.settings.unit.health_timeout);
        if is_slow {
            check.verdict = Verdict::Slow;
        }
        check.verdict = match catch_failure(self.poll_command(step, id, check))? {
            Ok(true) if is_slow => Verdict::Slow,
            Ok(true) => Verdict::Passes,
            // A Docker that does not answer tells nothing about the container.
            Err(failure) if failure.cause == Cause::Slow => Verdict::Slow,
            _ => Verdict::Fails,
        };
        check.paused = Some(step.now.boot);
        Ok(())
    }

    /// Runs the health check's command in the container, and returns whether it has succeeded.
    fn poll_command(&mut self, step: &mut Step<'_>, id: &str, check: &mut OwnCheck) -> Poll<bool> {
        // A container keeps its check through restarts, and a standby has inspected it already.
        let details = self
            .last_details(step, id)
            .map_or_else(|| self.details(step, id, check.run), Ok)?;
        if details.health_check.is_empty() {
            return Ok(false);
        }
        let command: String = self.docker(
            step,
            Request::Exec(id.to_owned(), details.health_check.clone()),
            check.run,
        )?;
        let mut result = check.results.get(&command).copied();
        while result.is_none() {
            wait_until(step.has_passed(
                check.asked.at,
                if self.events.is_following() {
                    ASK_EVERY
                } else {
                    ASK_WITHOUT_EVENTS_EVERY
                },
            ))?;
            result = self.docker(step, Request::ExecResult(command.clone()), check.asked)?;
            check.asked = self.fresh(step);
        }
        Ok(result == Some(true))
    }
}
