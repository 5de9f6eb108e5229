//! Reports the state of a Compose unit and of its services to the core, the state machine that supervises all units.
//! The unit's probes are not considered. This file answers three commands: `Runs`, `Check` and `IsScriptAtWork`.
//!
//! The methods that return `Poll` never block. While an answer is missing, `?` returns `Unready::Pending`, and a later
//! step runs the method again from its beginning. `since` is the moment at which the command arrived, and tells how new
//! an answer must be. The parent module explains this in full.
//!
//! A check has two sources, which arrive independently:
//!
//! * Docker's *list* of containers shows what runs. Its *number* is that of the call that has fetched it, so a higher
//!   number is newer. A start is noted with the lowest number of a list that can show it (`min_number`).
//! * Docker's *events* show why a container has ended: by a crash, or because somebody has stopped it.
//!
//! A check must neither judge a start by a list from before it, nor report an end before its events have arrived.
//! Either would look like a crash to the core.

use std::collections::BTreeSet;
use std::time::Duration;

use vip_agent_core::{BootMs, Check, Goal, Seen, ServiceSeen};

use super::launch::Stage;
use super::{Owner, Poll, Since, Step, catch_failure, wait_until};
use crate::pbx::units::compose::calls::Request;
use crate::pbx::units::compose::container::{self, Container, State, of_service};
use crate::pbx::units::compose::project::Project;

/// The kernel shows the end of a container a moment before Docker reports it.
const EXIT_HEARD_WITHIN: Duration = Duration::from_millis(500);

/// The state of one check.
pub(super) struct Checking {
    since: Since,
    /// When the check found that a container has ended although its `die` event has not arrived.
    exit_found: Option<Since>,
    /// When Docker answered a request that was made after that.
    engine_answered: Option<BootMs>,
}

impl Checking {
    pub(super) fn new(since: Since) -> Self {
        Self {
            since,
            exit_found: None,
            engine_answered: None,
        }
    }
}

impl Owner {
    /// Returns whether a container of the project runs.
    ///
    /// While the PBX must be dead, `handle_event` at once kills a container that somebody starts. The next call then
    /// returns true although nothing runs any more, so that the core learns of that start.
    pub(super) fn poll_runs(&mut self, step: &mut Step<'_>, since: Since) -> Poll<bool> {
        let containers = self.containers_urgently(step, since)?;
        let runs = containers.iter().any(|container| container.state.runs());
        if !runs {
            self.await_missed_events(step, since)?;
        }
        // `take` clears the flag whatever the result is, so such a start is reported at most once.
        Ok((std::mem::take(&mut self.events.has_killed_foreign_start) && step.role_state.goal == Goal::Kill) || runs)
    }

    /// Returns true if a stop would interrupt an upgrade script of the PBX's vendor. Such a script runs containers
    /// while `holdfast pbx stop` is in force, and ending them could damage the data. The script counts as being at work
    /// in two cases:
    ///
    /// 1. No service of the unit's compose file runs. Whatever does run is then the script's own container, such as one
    ///    that converts the database.
    /// 2. The script's `docker compose up` may still be starting the services. This lasts for at most the start timeout
    ///    after somebody else has last created or started a container.
    pub(super) fn is_script_at_work(&mut self, step: &mut Step<'_>, since: Since) -> Poll<bool> {
        // Only a graceful stop waits for a script, and the goal may have changed since this command arrived.
        if step.role_state.goal != Goal::Stop {
            return Ok(false);
        }
        let containers = self.containers_urgently(step, since)?;
        // Ask `poll_images` to record which images run, so that the other nodes learn of an upgrade. `poll_check` asks
        // for that too, but no check runs during a stop. Nothing else would repeat an attempt that has failed.
        self.images.due.get_or_insert(since);
        let mut services = containers.iter().filter(|container| container.service.is_some());
        if !services.clone().any(|container| container.state.runs()) {
            return Ok(true);
        }
        // The agent labels the containers that it creates with a `definition`. One without it was created by somebody
        // else, who has yet to start it.
        let awaits_start =
            services.any(|container| container.state == State::Created && container.definition.is_none());
        // The image of a container that has just started must be recorded before it is stopped.
        let awaits_record = !self.images.arrivals.is_empty();
        // If Docker is slow, `containers_urgently` has used an earlier list, which lacks what Compose has created
        // since. An `Err` here means that the current list is still pending, or that it cannot be had.
        let lacks_current_list = self.containers(step, since).is_err();
        let is_recent = |arrived_at: BootMs| step.now.boot.since(arrived_at) < step.settings.unit.start_timeout;
        Ok((awaits_start || awaits_record || lacks_current_list) && self.images.last_arrival.is_some_and(is_recent))
    }

    /// Returns the state of the unit and of each service.
    pub(super) fn poll_check(&mut self, step: &mut Step<'_>, checking: &mut Checking) -> Poll<Check> {
        if self.is_preparing_start() {
            return Ok(Seen::Unhealthy("its containers are being created".into()).into());
        }
        // Wait for the list and for the events that explain it, so that a requested stop is not reported as a crash.
        let containers = self.containers(step, checking.since)?;
        self.await_missed_events(step, checking.since)?;
        self.await_exits(step, &containers, checking)?;
        // Somebody may have upgraded the PBX. Supervise the new compose file if the containers match it, and ask
        // `poll_images` to compare their images with the recorded ones.
        self.follow_file(&containers);
        self.images.due.get_or_insert(checking.since);

        // A service that was started after the list was requested must not be judged by that list. It counts as still
        // waiting for its start. While Docker is down, no newer list will come, so this exception does not apply.
        let mut stages = self.launches.stages.clone();
        let started_after_list = self
            .launches
            .shown_from
            .iter()
            .filter(|(_, min_number)| **min_number > self.view.list_number());
        stages.extend(
            started_after_list
                .filter(|_| self.outage().is_none())
                .map(|(name, _)| (name.clone(), Stage::Waiting)),
        );
        let runs = containers.iter().any(|container| container.state.runs())
            || stages.values().any(|stage| *stage == Stage::Waiting);
        // A compose file that cannot be read is an error only if something runs.
        let project = match self.supervised(step) {
            Err(_) if !runs => return Ok(Seen::NotRunning.into()),
            known => known?,
        };
        // A service is *awaited* while it starts and other services wait for it to become healthy or to complete. It
        // counts as starting even if Docker calls it unhealthy. A database that recovers may need longer than Docker's
        // health check allows, so the unit's start timeout decides.
        let is_awaited = |name: &str| {
            matches!(
                stages.get(name),
                Some(Stage::Waiting | Stage::Started | Stage::NotReady)
            ) && project.condition_on(name).is_some()
        };
        let mut containers = containers.to_vec();
        let slow = self.apply_health(step, &mut containers, is_awaited);
        let services = project.services.keys().map(|name| {
            let has = |state| of_service(&containers, name).any(|container| container.state == state);
            let is_starting = stages.get(name) == Some(&Stage::Waiting)
                || has(State::Starting)
                || (is_awaited(name) && has(State::Unhealthy));
            ServiceSeen {
                is_slow: slow.contains(name),
                ..self.service_state(&project, &containers, name, is_starting)
            }
        });
        // The unit as a whole only runs or does not. The core judges the faults of each service separately.
        let seen = if runs { Seen::Healthy } else { Seen::NotRunning };
        Ok(Check {
            services: services.collect(),
            ..seen.into()
        })
    }

    /// Returns the state of one service for the core.
    fn service_state(
        &mut self,
        project: &Project,
        containers: &[Container],
        name: &String,
        is_starting: bool,
    ) -> ServiceSeen {
        let service = &project.services[name];
        // A *one-shot* service is meant to exit, so its successful end is no fault.
        let has_completed = service.one_shot && self.has_completed(name, containers);
        let fault = container::fault(project, containers, name).filter(|_| !is_starting && !has_completed);
        ServiceSeen {
            id: self.service_id(name),
            name: name.clone(),
            // If the container could not be started, that error says more than its state.
            fault: fault.map(|why| match self.launches.stages.get(name) {
                Some(Stage::Refused(refusal)) => refusal.clone(),
                _ => why,
            }),
            is_starting,
            critical: service.critical,
            depends_on: project
                .critical_dependencies(name)
                .into_iter()
                .map(|other| self.service_id(other))
                .collect(),
            ..ServiceSeen::default()
        }
    }

    /// Waits for the events about the containers that have ended, because only they tell a stop from a crash.
    fn await_exits(&mut self, step: &mut Step<'_>, containers: &[Container], checking: &mut Checking) -> Poll {
        let running = containers
            .iter()
            .filter(|container| container.state.runs() && container.service.is_some());
        let running = BTreeSet::from_iter(running.map(|container| container.id.clone()));
        // A container that is not running in this list has ended, unless it was started after the list was requested.
        // `inspected` has the call number at its last creation, start or update.
        let has_ended = |id: &String| {
            !running.contains(id)
                && self
                    .view
                    .inspected
                    .get(id)
                    .is_none_or(|min_number| *min_number <= self.view.list_number())
        };
        if self.events.is_following() && self.outage().is_none() && self.events.requests.running.iter().any(has_ended) {
            // A container has ended, but its `die` event has not arrived (`requests.running` still has it). Docker
            // sends even the event for the stop signal only when containerd has confirmed it, which may be long after
            // the end. Docker cannot answer a request for its version without containerd either. So this makes that
            // request only to wait for the answer, ignores the result, and then gives the events a moment to arrive.
            let found = *checking.exit_found.get_or_insert(self.fresh(step));
            let _ = catch_failure(self.ledger.ask::<Option<bool>>(step, Request::Version, found.number))?;
            let answered = *checking.engine_answered.get_or_insert(step.now.boot);
            wait_until(step.has_passed(answered, EXIT_HEARD_WITHIN))?;
        }
        self.events.requests.running = running;
        Ok(())
    }

    /// Returns true if all containers of a one-shot service have exited with 0. The answer is remembered, because the
    /// containers may be removed afterwards.
    fn has_completed(&mut self, name: &str, containers: &[Container]) -> bool {
        let states = of_service(containers, name)
            .map(|container| container.state)
            .filter(|state| *state != State::Exited(None));
        // Because `false < true`, the minimum is `Some(true)` if all have succeeded, and `Some(false)` if one has not.
        // It is `None` if no container is left, apart from those being removed (`Exited(None)`).
        match states.map(|state| state == State::Exited(Some(0))).min() {
            Some(true) => drop(self.handover.completed.insert(name.to_owned())),
            Some(false) => drop(self.handover.completed.remove(name)),
            None => {}
        }
        self.handover.completed.contains(name)
    }

    /// Returns the number by which the core knows a service, and assigns one to a new service.
    fn service_id(&mut self, name: &String) -> u16 {
        let position = self
            .service_ids
            .iter()
            .position(|known| known == name)
            .unwrap_or_else(|| {
                self.service_ids.push(name.clone());
                self.service_ids.len() - 1
            });
        position.try_into().unwrap_or(u16::MAX)
    }
}
