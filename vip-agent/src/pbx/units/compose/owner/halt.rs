//! Stops and kills containers. Neither needs the compose file or the mount, and a kill needs no Docker.
//!
//! `Kill`, `Release` and `Stop` hold the state of these jobs. Their `poll_` methods are called again at each step until
//! they have a result. See the parent module.
//!
//! A container has *vanished* if its processes are gone and Docker has not noticed. A service's *level* is the length
//! of the longest chain of dependencies below it, so a database usually has level 0 and stops last.

use std::collections::BTreeMap;
use std::time::Duration;

use vip_agent_core::BootMs;

use super::{Effect, Owner, Poll, Since, Step, Unready, catch_failure, poll_all, wait_until};
use crate::pbx::units::compose::calls::{Call, Request};
use crate::pbx::units::compose::container::{Container, State};

/// How long a kill may take. It is shorter than the time after which the core repeats a kill.
const KILL_WITHIN: Duration = Duration::from_secs(5);
/// A stop, a kill or a hold waits this long for a container that Docker is starting.
const START_AWAITED_FOR: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(50);
/// The non-critical services get this long to stop while calls still work. After that, nothing waits for them.
const NON_CRITICAL_HEAD_START: Duration = Duration::from_secs(1);
/// Docker's default for a service without `stop_grace_period`.
const DEFAULT_STOP_GRACE: Duration = Duration::from_secs(10);

/// The containers that a job concerns.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Scope {
    /// Every container of the project, orphans included.
    All,
    Service(String),
}

impl Scope {
    fn has(&self, container: &Container) -> bool {
        match self {
            Self::All => true,
            Self::Service(name) => container.service.as_ref() == Some(name),
        }
    }
}

pub(super) struct Kill {
    scope: Scope,
    began: BootMs,
    /// The present attempt, and whether Docker was still starting a container when it began.
    round: Option<(Since, bool)>,
    /// Docker's last error, which is reported if the kill does not succeed in time.
    refusal: Option<String>,
}

impl Kill {
    pub(super) fn new(step: &Step<'_>, scope: Scope) -> Self {
        Self {
            scope,
            began: step.now.boot,
            round: None,
            refusal: None,
        }
    }
}

/// Waits until Docker has noticed the end of some containers and released their volumes. If it never does, as after a
/// crash of containerd, they are removed.
pub(super) struct Release {
    scope: Scope,
    began: BootMs,
    round: Since,
}

impl Release {
    pub(super) fn new(scope: Scope, since: Since) -> Self {
        Self {
            scope,
            began: since.at,
            round: since,
        }
    }
}

pub(super) struct Stop {
    began: BootMs,
    phase: StopPhase,
}

enum StopPhase {
    /// The stop waits for the starts that Docker has begun.
    Settling,
    Listing(Since),
    /// The stop waits for these requests, for at most the duration if there is one. The last field has the containers
    /// that remain, by their level of dependencies. The last level stops first.
    Stopping(Vec<Request>, Since, Option<Duration>, Vec<Vec<Container>>),
    Killing(Kill),
}

impl Stop {
    pub(super) fn new(step: &Step<'_>) -> Self {
        Self {
            began: step.now.boot,
            phase: StopPhase::Settling,
        }
    }
}

impl Owner {
    /// Returns true while a request to start a container is under way, for at most `START_AWAITED_FOR`. Docker
    /// completes a start even if nobody waits for it. A container that starts later than that is killed when its event
    /// arrives.
    pub(super) fn is_starting(&self, step: &mut Step<'_>) -> bool {
        let mut starts = self
            .ledger
            .under_way
            .iter()
            .filter(|(call, _)| matches!(call, Call::Docker(Request::Start(_))));
        starts.any(|(_, (_, made))| !step.has_passed(*made, START_AWAITED_FOR))
    }

    /// Kills the containers in rounds, each through their cgroups and then through Docker. It succeeds when none of
    /// them runs any more, and fails after `KILL_WITHIN`.
    pub(super) fn poll_kill(&mut self, step: &mut Step<'_>, kill: &mut Kill) -> Poll {
        while !step.has_passed(kill.began, KILL_WITHIN) {
            let (since, was_starting) = *kill.round.get_or_insert_with(|| {
                let known = self.handover.containers.iter().flat_map(|all| all.iter());
                step.effects.push(Effect::Kill(
                    known
                        .filter(|container| kill.scope.has(container))
                        .map(|container| container.id.clone())
                        .collect(),
                ));
                (self.fresh(step), kill.scope == Scope::All && self.is_starting(step))
            });
            // The rounds share the wait for a slow Docker, or two of them could use up the time of the kill.
            let containers = self.containers_urgently(
                step,
                Since {
                    at: kill.began,
                    ..since
                },
            )?;
            let running = Vec::from_iter(
                containers
                    .iter()
                    .filter(|container| kill.scope.has(container) && container.state.runs()),
            );
            if running.is_empty() && !was_starting {
                return Ok(());
            }
            // This reaches what has no cgroup at the moment, such as a container that Docker is about to restart.
            if let Err(Unready::Failed(failure)) = poll_all(
                running
                    .iter()
                    .map(|container| self.docker::<()>(step, Request::Kill(container.id.clone()), since)),
            ) {
                kill.refusal = Some(failure.why);
            }
            wait_until(step.has_passed(since.at, POLL))?;
            kill.round = None;
        }
        Err(kill
            .refusal
            .take()
            .unwrap_or_else(|| format!("its containers have not ended within {KILL_WITHIN:?}"))
            .into())
    }

    /// Advances a `Release`.
    pub(super) fn poll_release(&mut self, step: &mut Step<'_>, release: &mut Release) -> Poll {
        loop {
            let containers = self.listed(step, release.round)?;
            let vanished = Vec::from_iter(
                containers
                    .iter()
                    .filter(|container| container.state == State::Vanished && release.scope.has(container)),
            );
            // A list that was slow to arrive shows only what Docker had noticed when it was asked.
            if vanished.is_empty() || release.round.at.since(release.began) >= KILL_WITHIN {
                return poll_all(
                    vanished
                        .iter()
                        .map(|container| self.docker::<()>(step, Request::Remove(container.id.clone()), release.round)),
                )
                .map(drop);
            }
            wait_until(step.has_passed(release.round.at, POLL))?;
            release.round = self.recent(step);
        }
    }

    /// Stops each critical service before those that it depends on, and kills what remains.
    pub(super) fn poll_stop(&mut self, step: &mut Step<'_>, stop: &mut Stop) -> Poll {
        // A tenth of the stop timeout is kept for killing what remains.
        let timeout = step.settings.unit.stop_timeout;
        let time_left = (timeout - timeout / 10).saturating_sub(step.now.boot.since(stop.began));
        loop {
            stop.phase = match &mut stop.phase {
                StopPhase::Settling => {
                    wait_until(!self.is_starting(step)).map(|()| StopPhase::Listing(self.fresh(step)))?
                }
                StopPhase::Listing(since) => {
                    // If Docker is down, nothing can be stopped gracefully. The list stays empty, and the kill follows.
                    let containers = catch_failure(self.containers_urgently(step, *since))?
                        .ok()
                        .filter(|_| self.outage().is_none());
                    let running = Vec::from_iter(
                        containers
                            .unwrap_or_default()
                            .iter()
                            .filter(|container| container.state.runs())
                            .cloned(),
                    );
                    poll_all(
                        running
                            .iter()
                            .map(|container| catch_failure(self.details(step, &container.id, *since))),
                    )?;
                    let (non_critical, levels) = self.order_of_stop(step, running);
                    let requests = non_critical
                        .iter()
                        .map(|container| self.stop_request(step, container, time_left))
                        .collect();
                    StopPhase::Stopping(requests, self.fresh(step), Some(NON_CRITICAL_HEAD_START), levels)
                }
                StopPhase::Stopping(requests, since, limit, levels) => {
                    // A container that Docker fails to stop is killed below, and an error is reported from there.
                    let answers = poll_all(
                        requests
                            .iter()
                            .map(|request| catch_failure(self.docker::<()>(step, request.clone(), *since))),
                    );
                    wait_until(answers.is_ok() || limit.is_some_and(|limit| step.has_passed(since.at, limit)))?;
                    match levels.pop() {
                        Some(level) => {
                            let limit = limit_of_level(time_left, levels.len());
                            let requests = level
                                .iter()
                                .map(|container| self.stop_request(step, container, limit))
                                .collect();
                            StopPhase::Stopping(requests, self.fresh(step), None, std::mem::take(levels))
                        }
                        None => StopPhase::Killing(Kill::new(step, Scope::All)),
                    }
                }
                StopPhase::Killing(kill) => return self.poll_kill(step, kill),
            };
        }
    }

    /// Returns the containers that are not critical, and the others grouped by `Project::level`, the lowest level
    /// first.
    fn order_of_stop(&self, step: &Step<'_>, running: Vec<Container>) -> (Vec<Container>, Vec<Vec<Container>>) {
        let critical = true;
        let Some(project) = self
            .supervised(step)
            .ok()
            .filter(|project| !project.names(critical).is_empty())
        else {
            return (Vec::new(), vec![running]);
        };
        let mut levels = BTreeMap::<Option<usize>, Vec<Container>>::new();
        for container in running {
            let level = |name: &String| project.services.get(name)?.critical.then(|| project.level(name));
            levels
                .entry(container.service.as_ref().and_then(level))
                .or_default()
                .push(container);
        }
        (levels.remove(&None).unwrap_or_default(), levels.into_values().collect())
    }

    /// Returns the request that stops a container, and notes that this stop is the agent's own. The container gets the
    /// time that Docker would give it, but no more than `limit`.
    pub(super) fn stop_request(&mut self, step: &Step<'_>, container: &Container, limit: Duration) -> Request {
        if container.state.is_frozen() {
            return Request::Kill(container.id.clone());
        }
        self.events.requests.expect_stop(&container.id);
        let details = self.last_details(step, &container.id);
        let grace = details
            .and_then(|details| details.stop_within)
            .unwrap_or(DEFAULT_STOP_GRACE);
        Request::Stop(container.id.clone(), grace.min(limit))
    }
}

/// Returns how long one level may take to stop. The later levels have the databases, so each keeps Docker's default, or
/// an equal share if the time is too short for that.
fn limit_of_level(time_left: Duration, later_levels: usize) -> Duration {
    let later_levels = u32::try_from(later_levels).unwrap_or(u32::MAX);
    let kept_for_each = DEFAULT_STOP_GRACE.min(time_left / later_levels.saturating_add(1));
    time_left - kept_for_each * later_levels
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_level_leaves_time_for_the_later_ones() {
        for (left, later_levels, expected) in [(54, 1, 44), (27, 2, 9), (27, 0, 27), (0, 3, 0)] {
            let limit = limit_of_level(Duration::from_secs(left), later_levels);
            assert_eq!(limit, Duration::from_secs(expected));
        }
    }
}
