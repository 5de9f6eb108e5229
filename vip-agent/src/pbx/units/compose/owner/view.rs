//! Keeps track of the project's containers. Docker's list is corrected with what their cgroups show, and the cgroups
//! alone decide while Docker cannot list the containers.
//!
//! Docker is *down* when a list fails or gets no answer within `ANSWER_WITHIN`, or when containerd does not answer.
//! Until then it is only slow. Starts and checks wait for a slow Docker, so the core sees no fault. Stops and kills
//! wait only `URGENT_LIST_WITHIN` for a list.
//!
//! The *number* of a list or an inspection is that of the call that has fetched it, so a higher number is newer (see
//! `ledger`). An *inspection* fetches the details of one container, as `docker inspect` does. The parent module
//! explains `Poll` and `Since`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use vip_agent_core::BootMs;

use super::{Owner, Poll, Since, Step, Unready, catch_failure, wait_until};
use crate::pbx::units::compose::calls::{Answer, Call, Cause, Details, Failure, FromAnswer, Processes, Request};
use crate::pbx::units::compose::container::{Container, State};

/// A job that cannot wait for a slow Docker asks the kernel after this long.
const URGENT_LIST_WITHIN: Duration = Duration::from_secs(3);
/// A list is awaited only this long if the last one has failed, so that a hung Docker delays no failover.
const LIST_WHILE_DOWN_WITHIN: Duration = Duration::from_millis(100);
/// The list is read again after this long even without an event, because a hung Docker sends none.
const LIST_KEPT_FOR: Duration = Duration::from_secs(2);
/// Docker must report this often in a row that containerd is gone, because it may be restarting it.
const CONTAINERD_MISSES_MAX: u32 = 2;

#[derive(Default)]
pub(super) struct View {
    /// The containers of all projects in the last list.
    pub all: Arc<[Container]>,
    /// The number of the last list, and when it arrived.
    listed: Option<(u64, BootMs)>,
    /// A list with a lower number misses an event, or a change of this agent's.
    pub changed: u64,
    /// A list with a lower number misses a run of Compose. Nothing may rely on it, or containers would be created
    /// twice.
    created: u64,
    /// The containers as the kernel has corrected them, with the number of that call.
    corrected: Option<(u64, Arc<[Container]>)>,
    /// True if Docker has listed running containers, and none of them had a cgroup that this agent can see.
    cannot_see_cgroups: bool,
    /// Why the latest attempt to list the containers failed.
    outage: Option<Failure>,
    /// True once the engine has turned out to be Docker. Other engines need no containerd.
    has_containerd: bool,
    /// How often in a row Docker has reported that containerd is gone.
    containerd_misses: u32,
    /// True if Docker still lists its containers, but has left a request unanswered that needs containerd.
    is_containerd_hung: bool,
    /// The containers that an event or a list has shown, each with the lowest number of an inspection that is current.
    pub inspected: BTreeMap<String, u64>,
}

impl View {
    /// Returns the number of the call that has fetched the last list, or zero before the first list.
    pub(super) fn list_number(&self) -> u64 {
        self.listed.map_or(0, |(number, _)| number)
    }

    fn set_outage(&mut self, failure: Option<Failure>) {
        self.outage = failure;
        self.corrected = None;
    }

    fn is_containerd_dead(&self) -> bool {
        self.containerd_misses >= CONTAINERD_MISSES_MAX
    }

    /// Returns true if Docker is down for another reason than a hang, so it will not complete what it has begun.
    pub(super) fn is_engine_dead(&self) -> bool {
        let has_failed = self.outage.as_ref().is_some_and(|failure| failure.cause != Cause::Slow);
        has_failed || self.is_containerd_dead()
    }

    /// Updates the state of containerd from the answer to `Request::Version`. Docker may still list its containers
    /// without containerd, but it cannot report containerd's version then.
    fn update_containerd_state(&mut self, answer: &Result<Answer, Failure>) {
        let is_unanswered = answer.as_ref().is_err_and(|failure| failure.cause == Cause::Slow);
        self.is_containerd_hung = is_unanswered && self.has_containerd && self.outage.is_none();
        self.has_containerd |= matches!(answer, Ok(Answer::Flag(Some(_))));
        self.containerd_misses = match answer {
            Ok(Answer::Flag(Some(false))) => self.containerd_misses.saturating_add(1),
            _ => 0,
        };
    }
}

/// Applies what the kernel has found to Docker's list. If the list `is_outdated`, the kernel alone decides what runs.
fn corrected(listed: &[Container], found: &BTreeMap<String, Processes>, is_outdated: bool) -> Arc<[Container]> {
    let mut containers = listed.to_vec();
    for container in &mut containers {
        container.state = match (found.get(&container.id), container.state) {
            (Some(Processes::Suspended), state) if state != State::Paused => State::Suspended,
            (Some(Processes::Alive), _) if is_outdated => State::Running,
            (Some(Processes::Ended), state) if should_have_processes(state) => State::Vanished,
            (None | Some(Processes::Ended), state) if is_outdated && state.runs() => State::Vanished,
            (_, state) => state,
        };
    }
    containers.into()
}

fn should_have_processes(state: State) -> bool {
    state.runs() && state != State::Restarting
}

impl Owner {
    /// Returns why Docker is down.
    pub(in crate::pbx::units::compose) fn outage(&self) -> Option<String> {
        if let Some(failure) = &self.view.outage {
            return Some(failure.why.clone());
        }
        let lacks_containerd = self.view.is_containerd_hung || self.view.is_containerd_dead();
        lacks_containerd.then(|| "Docker gets no answer from containerd".to_owned())
    }

    /// Returns every container that fencing must reach, running or not.
    pub(in crate::pbx::units::compose) fn container_ids(&self) -> BTreeSet<&String> {
        let listed = self.handover.containers.iter().flat_map(|all| all.iter());
        listed
            .map(|container| &container.id)
            .chain(self.view.inspected.keys())
            .collect()
    }

    /// Returns the present moment, for a job that needs a new list. Such a job must not miss a container whose event is
    /// still on its way.
    pub(super) fn fresh(&self, step: &Step<'_>) -> Since {
        Since {
            number: self.ledger.next,
            at: step.now.boot,
            list: self.ledger.next,
        }
    }

    /// Returns the present moment, for a job that accepts the last list unless something may have changed since.
    pub(super) fn recent(&self, step: &Step<'_>) -> Since {
        let is_young = self
            .view
            .listed
            .is_some_and(|(_, at)| step.now.boot.since(at) < LIST_KEPT_FOR);
        match is_young && self.events.is_following() && self.view.outage.is_none() {
            true => Since {
                list: self.view.changed,
                ..self.fresh(step)
            },
            false => self.fresh(step),
        }
    }

    /// Asks Docker, and fails at once if the last list has failed.
    pub(super) fn docker<T: FromAnswer>(&mut self, step: &mut Step<'_>, request: Request, since: Since) -> Poll<T> {
        match &self.view.outage {
            Some(failure) => Err(Unready::Failed(failure.clone())),
            None => self.ledger.ask(step, request, since.number),
        }
    }

    /// Returns the containers, and fails if Docker cannot list them.
    pub(super) fn listed(&mut self, step: &mut Step<'_>, since: Since) -> Poll<Arc<[Container]>> {
        let containers = self.containers(step, since)?;
        match &self.view.outage {
            Some(failure) => Err(Unready::Failed(failure.clone())),
            None => Ok(containers),
        }
    }

    /// Returns the containers, and fails only if neither Docker nor the kernel can tell. It waits for a slow Docker.
    pub(super) fn containers(&mut self, step: &mut Step<'_>, since: Since) -> Poll<Arc<[Container]>> {
        // Ask for a list that is new enough. After a failed list, the last good one is used after a short wait.
        let listed = self
            .ledger
            .ask::<Arc<[Container]>>(step, Request::List, since.list.max(self.view.created));
        // Only a pending list is an `Err` here. `update_view` has stored the list itself, or its failure as the outage.
        if catch_failure(listed).is_err() {
            wait_until(self.view.outage.is_some() && step.has_passed(since.at, LIST_WHILE_DOWN_WITHIN))?;
        }
        let is_down = self.view.outage.is_some();
        let listed = self
            .handover
            .containers
            .clone()
            .filter(|_| !(is_down && self.view.cannot_see_cgroups));
        let listed = listed.ok_or_else(|| self.outage().unwrap_or_default())?;
        // Have the kernel correct the list, unless it has done so since the job's moment.
        if let Some((_, containers)) = self.view.corrected.as_ref().filter(|entry| entry.0 >= since.number) {
            return Ok(containers.clone());
        }
        let query = self.cgroup_query(
            step,
            listed.iter().filter(|container| is_down || container.state.runs()),
        );
        // `update_view` takes the answer in, so this is always pending.
        self.ledger.ask(step, query, self.ledger.next)
    }

    /// Returns the containers for a job that must end them, or must know whether they have ended. If Docker is slow,
    /// the kernel tells which containers of the last list run. Nothing may be started or judged by that.
    pub(super) fn containers_urgently(&mut self, step: &mut Step<'_>, since: Since) -> Poll<Arc<[Container]>> {
        let containers = self.containers(step, since);
        if !matches!(containers, Err(Unready::Pending))
            || self.view.cannot_see_cgroups
            || !self.is_list_late(step, since)
        {
            return containers;
        }
        let listed = self.handover.containers.clone().ok_or(Unready::Pending)?;
        let query = self.cgroup_query(step, listed.iter());
        let found = self.ledger.ask(step, query, since.number)?;
        Ok(corrected(&listed, &found, true))
    }

    /// Returns true if a list is under way, and an urgent job has waited long enough for it.
    fn is_list_late(&self, step: &mut Step<'_>, since: Since) -> bool {
        let Some((_, made)) = self.ledger.under_way.get(&Request::List.into()) else {
            return false;
        };
        // A job may have had to wait for the end of an earlier list, or may join one that is late already.
        step.has_passed(since.at.min(*made), URGENT_LIST_WITHIN) && step.has_passed(since.at, LIST_WHILE_DOWN_WITHIN)
    }

    /// Returns the call that asks the kernel about these containers.
    fn cgroup_query<'a>(&mut self, step: &Step<'_>, containers: impl Iterator<Item = &'a Container>) -> Call {
        let mut subjects = Vec::new();
        for container in containers {
            let process = self
                .last_details(step, &container.id)
                .and_then(|details| details.process);
            subjects.push((container.id.clone(), process));
        }
        Call::ReadCgroups(subjects)
    }

    /// Updates the view with the answer to the call with this number.
    pub(super) fn update_view(&mut self, step: &Step<'_>, call: &Call, number: u64, answer: &Result<Answer, Failure>) {
        let (view, next) = (&mut self.view, self.ledger.next);
        match (call, answer) {
            (_, Ok(Answer::Containers(all))) => {
                view.all = all.clone();
                view.listed = Some((number, step.now.boot));
                view.set_outage(None);
                self.select_again(step);
            }
            (Call::Docker(Request::List), Err(failure)) => view.set_outage(Some(failure.clone())),
            (_, Ok(Answer::Processes(found))) => self.correct(number, found),
            (Call::Docker(Request::Version), answer) => view.update_containerd_state(answer),
            // The event about a change may come after the answer.
            (Call::Up(_), _) => (view.changed, view.created) = (next, next),
            (Call::Docker(Request::Start(_) | Request::Stop(..) | Request::Kill(_) | Request::Remove(_)), _) => {
                view.changed = next;
            }
            _ => {}
        }
    }

    /// Picks the project's containers from the last list.
    pub(super) fn select_again(&mut self, step: &Step<'_>) {
        let Some((number, _)) = self.view.listed else { return };
        let own = self.select(step, self.view.all.to_vec());
        self.view
            .inspected
            .retain(|id, min_number| *min_number > number || own.iter().any(|container| container.id == *id));
        for container in &own {
            self.view.inspected.entry(container.id.clone()).or_default();
            // A container that has begun to run needs its image examined, even if its `start` event was lost.
            let was_down = |before: &Arc<[Container]>| {
                !before
                    .iter()
                    .any(|earlier| earlier.id == container.id && earlier.state.runs())
            };
            if container.state.runs() && self.handover.containers.as_ref().is_some_and(was_down) {
                self.images.arrivals.entry(container.id.clone()).or_insert(number);
            }
        }
        (self.handover.containers, self.view.corrected) = (Some(own.into()), None);
    }

    /// Keeps the containers of the project. Their labels identify them even if the file cannot be read.
    pub(super) fn select(&self, step: &Step<'_>, mut containers: Vec<Container>) -> Vec<Container> {
        let config = &step.settings.compose;
        let started = self.handover.started.as_ref().filter(|_| !step.role_state.is_standby);
        let name = (config.project.as_ref()).or(started.or(self.file.project.as_ref()).map(|project| &project.name));
        let mut projects = BTreeSet::from_iter(name.cloned());
        if config.project.is_none() {
            let is_from_file = |container: &&Container| container.files.iter().any(|file| config.file == *file);
            projects.extend(
                containers
                    .iter()
                    .filter(is_from_file)
                    .map(|container| container.project.clone()),
            );
        }
        containers.retain(|container| projects.contains(&container.project));
        // Compose 1 labels a container with the paths as they were typed.
        let is_own_file = |file: &String| Path::new(file).file_name() == config.file.file_name();
        // A container of another compose file or another project name belongs to the unit, but counts as none of its
        // services. An upgrade script may run such a container to convert the data.
        for container in &mut containers {
            let is_from_file = container.files.is_empty() || container.files.iter().any(is_own_file);
            container
                .service
                .take_if(|_| !is_from_file || Some(&container.project) != name);
        }
        containers
    }

    /// Stores the last list as corrected by the kernel's answer to the call with this number.
    fn correct(&mut self, number: u64, found: &BTreeMap<String, Processes>) {
        let listed = self.handover.containers.as_deref().unwrap_or_default();
        let is_down = self.view.outage.is_some();
        if !is_down {
            self.view.cannot_see_cgroups =
                found.is_empty() && listed.iter().any(|container| should_have_processes(container.state));
        }
        self.view.corrected = Some((number, corrected(listed, found, is_down)));
    }

    /// Returns the last inspection of a container, which may be of an earlier run.
    pub(super) fn last_details(&mut self, step: &Step<'_>, id: &str) -> Option<Arc<Details>> {
        self.ledger.known(step, Request::Inspect(id.to_owned()), 0)
    }

    /// Inspects a container if it is new or has changed. This also removes its restart policy, because Docker would
    /// otherwise start it on a standby that reboots.
    pub(super) fn details(&mut self, step: &mut Step<'_>, id: &str, since: Since) -> Poll<Arc<Details>> {
        let (request, min_number) = (
            Request::Inspect(id.to_owned()),
            self.view.inspected.get(id).copied().unwrap_or(0),
        );
        let details: Arc<Details> = match self.ledger.known(step, request.clone(), min_number) {
            Some(details) => details,
            None => self.docker(
                step,
                request,
                Since {
                    number: since.number.max(min_number),
                    ..since
                },
            )?,
        };
        let removal = Request::RemoveRestartPolicy(id.to_owned());
        if details.has_restart_policy && self.ledger.known::<()>(step, removal.clone(), min_number).is_none() {
            // After a failure, the next survey tries again.
            let _ = self.docker::<()>(step, removal, since);
        }
        Ok(details)
    }
}
