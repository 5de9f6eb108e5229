//! The project's containers: Docker's list, corrected by the kernel, which also stands in while Docker does not answer.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::{Owner, Poll, Since, Step, ended, wait_until};
use crate::clock::BootMs;
use crate::pbx::units::compose::calls::{Answer, Call, Cause, Details, Failure, FromAnswer, Processes, Request};
use crate::pbx::units::compose::container::{Container, State};

/// Docker lists its containers from memory, so it counts as down if that takes longer.
const LIST_WITHIN: Duration = Duration::from_secs(3);
/// A list is awaited only this long while Docker is down, so that a hung Docker delays no failover.
const LIST_WHILE_DOWN_WITHIN: Duration = Duration::from_millis(100);
/// The list is read again after this long even without an event, because a hung Docker sends none.
const LIST_KEPT_FOR: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct View {
    /// The containers of all projects in the last list.
    pub all: Arc<[Container]>,
    /// The number of that call, and when it was made.
    listed: Option<(u64, BootMs)>,
    /// A list with a lower number misses an event, or a change of this agent's.
    pub changed: u64,
    /// A list with a lower number misses a run of Compose. Nothing may rely on it, or containers would be created twice.
    created: u64,
    /// The containers as the kernel has corrected them, with the number of that call.
    corrected: Option<(u64, Arc<[Container]>)>,
    /// Docker has listed running containers, and none of them had a cgroup that this agent can see.
    is_blind: bool,
    /// Why the latest attempt to list the containers failed.
    outage: Option<String>,
    has_containerd: bool,
    /// How often in a row containerd has not answered.
    containerd_misses: u32,
    /// The containers that an event or a list has shown, each with the least number of an inspection that is current.
    pub inspected: BTreeMap<String, u64>,
}

impl View {
    pub(super) fn list_number(&self) -> u64 {
        self.listed.map_or(0, |(number, _)| number)
    }

    fn set_outage(&mut self, why: Option<String>) {
        (self.outage, self.corrected) = (why, None);
    }
}

impl Owner {
    pub(in crate::pbx::units::compose) fn outage(&self) -> Option<String> {
        let lacks_runtime = self.view.containerd_misses >= 2;
        (self.view.outage.clone()).or_else(|| lacks_runtime.then(|| "Docker gets no answer from containerd".to_owned()))
    }

    /// Returns every container that fencing must reach, running or not.
    pub(in crate::pbx::units::compose) fn container_ids(&self) -> BTreeSet<&String> {
        let listed = self.handover.containers.iter().flat_map(|all| all.iter());
        listed.map(|it| &it.id).chain(self.view.inspected.keys()).collect()
    }

    /// Returns this moment for a job that must not miss a container whose event is still on its way.
    pub(super) fn fresh(&self, step: &Step<'_>) -> Since {
        Since {
            number: self.ledger.next,
            at: step.now.boot,
            list: self.ledger.next,
        }
    }

    /// Returns this moment for a job that needs a new list only if something may have changed.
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

    /// Asks Docker, and fails at once while Docker is down.
    pub(super) fn docker<T: FromAnswer>(&mut self, step: &mut Step<'_>, request: Request, since: Since) -> Poll<T> {
        match &self.view.outage {
            Some(why) => Err(why.clone().into()),
            None => self.ledger.ask(step, request, since.number),
        }
    }

    /// Returns the containers, and fails if Docker does not answer.
    pub(super) fn listed(&mut self, step: &mut Step<'_>, since: Since) -> Poll<Arc<[Container]>> {
        let containers = self.containers(step, since)?;
        self.view.outage.clone().map_or(Ok(containers), |why| Err(why.into()))
    }

    /// Returns the containers, and fails only if neither Docker nor the kernel can tell.
    pub(super) fn containers(&mut self, step: &mut Step<'_>, since: Since) -> Poll<Arc<[Container]>> {
        let listed = self
            .ledger
            .ask::<Arc<[Container]>>(step, Request::List, since.list.max(self.view.created));
        if ended(listed).is_err() {
            if self.view.outage.is_none() {
                let (_, made) = self.ledger.under_way[&Request::List.into()];
                wait_until(step.has_passed(made, LIST_WITHIN))?;
                self.view.set_outage(Some(format!(
                    "Docker: listing containers: no answer within {LIST_WITHIN:?}"
                )));
            }
            wait_until(step.has_passed(since.at, LIST_WHILE_DOWN_WITHIN))?;
        }
        let is_down = self.view.outage.is_some();
        let listed = self
            .handover
            .containers
            .clone()
            .filter(|_| !(is_down && self.view.is_blind));
        let listed = listed.ok_or_else(|| self.view.outage.clone().unwrap_or_default())?;
        if let Some((_, containers)) = self.view.corrected.as_ref().filter(|it| it.0 >= since.number) {
            return Ok(containers.clone());
        }
        let subjects = listed.iter().filter(|it| is_down || it.state.runs());
        let subjects = subjects.map(|it| (it.id.clone(), self.last_details(step, &it.id).and_then(|it| it.process)));
        let look = Call::Look(subjects.collect());
        // `update_view` takes the answer in, so this is always pending.
        self.ledger.ask(step, look, self.ledger.next)
    }

    pub(super) fn update_view(
        &mut self,
        step: &Step<'_>,
        call: &Call,
        made: (u64, BootMs),
        answer: &Result<Answer, Failure>,
    ) {
        let (view, next) = (&mut self.view, self.ledger.next);
        match (call, answer) {
            (_, Ok(Answer::Containers(all))) => {
                (view.all, view.listed) = (all.clone(), Some(made));
                view.set_outage(None);
                self.select_again(step);
            }
            (Call::Docker(Request::List), Err(failure)) => view.set_outage(Some(failure.why.clone())),
            (_, Ok(Answer::Processes(found))) => self.correct(made.0, found),
            // Docker still lists its containers when containerd is dead, but can no longer tell containerd's version.
            (Call::Docker(Request::Version), answer) => {
                let is_missed = match answer {
                    Ok(answer) => matches!(answer, Answer::Flag(Some(false))),
                    Err(failure) => view.has_containerd && failure.cause == Cause::Slow && view.outage.is_none(),
                };
                view.has_containerd |= matches!(answer, Ok(Answer::Flag(Some(_))));
                view.containerd_misses = if is_missed {
                    view.containerd_misses.saturating_add(1)
                } else {
                    0
                };
            }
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
            .retain(|id, heard| *heard > number || own.iter().any(|it| it.id == *id));
        for container in &own {
            self.view.inspected.entry(container.id.clone()).or_default();
            // Its event may have been lost.
            let was_down =
                |before: &Arc<[Container]>| !before.iter().any(|it| it.id == container.id && it.state.runs());
            if container.state.runs() && self.handover.containers.as_ref().is_some_and(was_down) {
                self.images.arrivals.entry(container.id.clone()).or_insert(number);
            }
        }
        (self.handover.containers, self.view.corrected) = (Some(own.into()), None);
    }

    /// Keeps the containers of the project. Their labels identify them even if the file cannot be read.
    pub(super) fn select(&self, step: &Step<'_>, mut containers: Vec<Container>) -> Vec<Container> {
        let config = &step.settings.compose;
        let started = self.handover.started.as_ref().filter(|_| !step.mandate.is_standby);
        let name = (config.project.as_ref()).or(started.or(self.file.project.as_ref()).map(|it| &it.name));
        let mut projects = BTreeSet::from_iter(name.cloned());
        if config.project.is_none() {
            let is_from_file = |it: &&Container| it.files.iter().any(|file| config.file == *file);
            projects.extend(containers.iter().filter(is_from_file).map(|it| it.project.clone()));
        }
        containers.retain(|container| projects.contains(&container.project));
        // Compose 1 labels a container with the paths as they were typed.
        let is_own_file = |file: &String| Path::new(file).file_name() == config.file.file_name();
        for container in &mut containers {
            let is_from_file = container.files.is_empty() || container.files.iter().any(is_own_file);
            container
                .service
                .take_if(|_| !is_from_file || Some(&container.project) != name);
        }
        containers
    }

    fn correct(&mut self, number: u64, found: &BTreeMap<String, Processes>) {
        let mut containers = self.handover.containers.as_deref().unwrap_or_default().to_vec();
        let (is_down, should_run) = (self.view.outage.is_some(), |it: State| {
            it.runs() && it != State::Restarting
        });
        if !is_down {
            self.view.is_blind = found.is_empty() && containers.iter().any(|it| should_run(it.state));
        }
        for container in &mut containers {
            container.state = match (found.get(&container.id), container.state) {
                (Some(Processes::Suspended), state) if state != State::Paused => State::Suspended,
                (Some(Processes::Alive), _) if is_down => State::Running,
                (Some(Processes::Ended), state) if should_run(state) => State::Vanished,
                (None | Some(Processes::Ended), state) if is_down && state.runs() => State::Vanished,
                (_, state) => state,
            };
        }
        self.view.corrected = Some((number, containers.into()));
    }

    /// Returns the last inspection of a container, which may be of an earlier run.
    pub(super) fn last_details(&mut self, step: &Step<'_>, id: &str) -> Option<Arc<Details>> {
        self.ledger.known(step, Request::Inspect(id.to_owned()), 0)
    }

    /// Inspects a container if it is new or has changed. This also removes its restart policy, because Docker would
    /// otherwise start it on a standby that reboots.
    pub(super) fn details(&mut self, step: &mut Step<'_>, id: &str, since: Since) -> Poll<Arc<Details>> {
        let (request, least) = (
            Request::Inspect(id.to_owned()),
            self.view.inspected.get(id).copied().unwrap_or(0),
        );
        let details: Arc<Details> = match self.ledger.known(step, request.clone(), least) {
            Some(details) => details,
            None => self.docker(
                step,
                request,
                Since {
                    number: since.number.max(least),
                    ..since
                },
            )?,
        };
        let removal = Request::RemoveRestartPolicy(id.to_owned());
        if details.has_restart_policy && self.ledger.known::<()>(step, removal.clone(), least).is_none() {
            // After a failure, the next survey tries again.
            let _ = self.docker::<()>(step, removal, since);
        }
        Ok(details)
    }
}
