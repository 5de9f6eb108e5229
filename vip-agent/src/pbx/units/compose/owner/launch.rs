//! Starts the services of a project, each as soon as its `depends_on` conditions hold.
//!
//! `docker compose up` is not used for this. It gives up at the first service that fails, critical or not.
//!
//! A *launch* is the start or restart of one service. Each step advances it through its `Phase`s as far as it can. Its
//! `Stage` is the summary that checks and dependent services see. Calls need the *critical* services, so those start
//! first. The parent module explains `Poll` and `Since`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tracing::{info, warn};
use vip_agent_core::{BootMs, Goal};

use super::create::Creation;
use super::halt::{Kill, Release, Scope};
use super::health::OwnCheck;
use super::{Owner, Poll, Since, Step, Unready, catch_failure, poll_all, wait_until};
use crate::pbx::units::compose::calls::{Call, Cause, Request, Up};
use crate::pbx::units::compose::container::{State, of_service};
use crate::pbx::units::compose::project::{Condition, Project};

const POLL: Duration = Duration::from_millis(200);
/// A non-critical service leaves the machine to the critical ones for at most this long.
const CRITICAL_FIRST_FOR: Duration = Duration::from_secs(5);
/// The programs in the critical containers get this long to load.
const CRITICAL_HEAD_START: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The whole project starts, with the file as it is now.
    Start,
    /// The existing container is killed and started again.
    Restart,
    /// Like `Restart`, but the container first gets its stop signal and its grace period.
    GracefulRestart,
}

/// How far the latest start of a service has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Stage {
    Waiting,
    Started,
    /// The service is healthy or has completed, whichever its dependents wait for.
    Ready,
    /// Its container could not be started.
    Refused(String),
    /// Its container has exited or fails its health check.
    NotReady,
}

/// The phases of a launch, in their order. Only a restart has the first three.
enum Phase {
    Stopping(Since),
    Killing(Kill),
    Releasing(Release),
    AwaitingDependencies,
    /// A non-critical service has been waiting since this time for the critical ones to start.
    AwaitingCritical(BootMs),
    /// It then waits for `CRITICAL_HEAD_START` from this time.
    GivingHeadStart(BootMs),
    Creating(Creation),
    /// These calls start the containers with these ids.
    Starting(Vec<Call>, Vec<String>, Since),
    /// The containers with these ids are watched until they meet the condition that other services wait for.
    Watching(Vec<String>, Since),
}

struct Launch {
    project: Arc<Project>,
    mode: Mode,
    phase: Phase,
    /// True if Docker has refused the start once, and the container was created again.
    is_repeated: bool,
}

#[derive(Default)]
pub(super) struct Launches {
    under_way: BTreeMap<String, Launch>,
    /// The stage of each service. A service that an earlier agent has started has none.
    pub stages: BTreeMap<String, Stage>,
    /// For each service, the lowest call number of a list of containers that shows its start.
    pub shown_from: BTreeMap<String, u64>,
    /// One run of Compose creates all non-critical containers. If it fails, each service is created separately.
    non_critical: Option<Creation>,
}

/// Returns true for a service that somebody has stopped, and for one that would wait for such a service.
pub(super) fn is_kept_stopped(step: &Step<'_>, project: &Project, name: &str) -> bool {
    !step.role_state.stops.is_empty()
        && (step.is_stopped(name)
            || project
                .critical_dependencies(name)
                .iter()
                .any(|other| step.is_stopped(other)))
}

/// Returns true if the service's dependencies let it start. It keeps waiting for a critical dependency that has failed,
/// because the core restarts that.
fn may_start(project: &Project, name: &str, stages: &BTreeMap<String, Stage>) -> bool {
    project
        .awaited_by(name)
        .all(|(other, dependency)| match stages.get(other) {
            None | Some(Stage::Ready) => true,
            Some(Stage::Waiting) => false,
            Some(Stage::Started) => dependency.condition == Condition::Started,
            Some(Stage::Refused(_) | Stage::NotReady) => {
                !dependency.required
                    || !(project.services[other].critical || dependency.condition == Condition::Completed)
            }
        })
}

impl Owner {
    pub(super) fn cancel_launches(&mut self, step: &mut Step<'_>) {
        self.launches = Launches::default();
        self.health.clear();
        self.ledger
            .cancel(step, |call| matches!(call, Call::Up(Up { starts: true, .. })));
    }

    pub(super) fn launch_all(&mut self, step: &Step<'_>, project: &Arc<Project>) {
        let critical = false;
        self.launches.non_critical = Some(Creation::new(
            project,
            project.names(critical),
            Mode::Start,
            self.recent(step),
        ));
        project
            .services
            .keys()
            .for_each(|name| self.launch(step, project, name, Mode::Start));
    }

    /// Begins to restart the service with this id. `Mode::Restart` includes the dependents that restart with it.
    pub(super) fn restart_service(&mut self, step: &Step<'_>, id: u16, mode: Mode) -> Result<(), String> {
        let project = self.supervised(step)?;
        // The service may have been removed from the file since the check.
        if let Some(name) = self
            .service_ids
            .get(usize::from(id))
            .filter(|name| project.services.contains_key(*name))
        {
            let names = if mode == Mode::Restart {
                project.restarted_with(name)
            } else {
                [name.clone()].into()
            };
            info!(unit = step.unit(), "restarting the services {names:?}");
            self.handover.passive_since = None;
            names.iter().for_each(|name| self.launch(step, &project, name, mode));
        }
        Ok(())
    }

    /// Begins to start a service, in place of any earlier start of it.
    fn launch(&mut self, step: &Step<'_>, project: &Arc<Project>, name: &str, mode: Mode) {
        let phase = match mode {
            Mode::Start => Phase::AwaitingDependencies,
            Mode::Restart => Phase::Killing(Kill::new(step, Scope::Service(name.to_owned()))),
            Mode::GracefulRestart => Phase::Stopping(self.recent(step)),
        };
        self.launches.stages.insert(name.to_owned(), Stage::Waiting);
        self.launches.under_way.insert(
            name.to_owned(),
            Launch {
                project: project.clone(),
                mode,
                phase,
                is_repeated: false,
            },
        );
    }

    pub(super) fn poll_launches(&mut self, step: &mut Step<'_>) {
        // One service's progress may be what another waits for.
        let mut before = None;
        while !self.launches.under_way.is_empty() && before.as_ref() != Some(&self.launches.stages) {
            before = Some(self.launches.stages.clone());
            for (name, mut launch) in std::mem::take(&mut self.launches.under_way) {
                if self.poll_launch(step, &name, &mut launch).is_err() {
                    self.launches.under_way.insert(name, launch);
                }
            }
        }
    }

    /// Advances one launch. It succeeds when the launch is over, even if the service could not be started.
    fn poll_launch(&mut self, step: &mut Step<'_>, name: &str, launch: &mut Launch) -> Poll {
        loop {
            if let Phase::Watching(ids, since) = &mut launch.phase {
                return launch.project.condition_on(name).map_or(Ok(()), |condition| {
                    self.poll_condition(step, name, condition, ids, since)
                });
            }
            // An operator may restart a service although one that it depends on is stopped.
            let is_stopped = match launch.mode {
                Mode::GracefulRestart => step.is_stopped(name),
                _ => is_kept_stopped(step, &launch.project, name),
            };
            if (is_stopped || step.is_upgrading()) && !matches!(launch.phase, Phase::Starting(..)) {
                self.launches.stages.remove(name);
                return Ok(());
            }
            wait_until(matches!(step.role_state.goal, Goal::Run | Goal::Leave))?;
            launch.phase = catch_failure(self.next_phase(step, name, launch))?.unwrap_or_else(|failure| {
                warn!(unit = step.unit(), "starting service {name}: {}", failure.why);
                self.launches
                    .stages
                    .insert(name.to_owned(), Stage::Refused(failure.why));
                Phase::Watching(Vec::new(), self.recent(step))
            });
        }
    }

    /// Does the work of the present phase, and returns the next one when that is complete.
    fn next_phase(&mut self, step: &mut Step<'_>, name: &str, launch: &mut Launch) -> Poll<Phase> {
        let (project, scope) = (&launch.project, || Scope::Service(name.to_owned()));
        Ok(match &mut launch.phase {
            Phase::Stopping(since) => {
                self.stop_service(step, name, *since)?;
                Phase::Killing(Kill::new(step, scope()))
            }
            Phase::Killing(kill) => {
                self.poll_kill(step, kill)?;
                Phase::Releasing(Release::new(scope(), self.recent(step)))
            }
            Phase::Releasing(release) => self.poll_release(step, release).map(|()| Phase::AwaitingDependencies)?,
            Phase::AwaitingDependencies => {
                wait_until(may_start(project, name, &self.launches.stages))?;
                match launch.mode == Mode::Start && !project.services[name].critical {
                    true => Phase::AwaitingCritical(step.now.boot),
                    // The start of the project has brought the critical containers up to date with the file.
                    false => Phase::Creating(Creation::new(project, [name], Mode::Restart, self.recent(step))),
                }
            }
            Phase::AwaitingCritical(since) => {
                let critical = true;
                let are_started = project
                    .names(critical)
                    .iter()
                    .all(|other| self.launches.stages.get(*other) != Some(&Stage::Waiting));
                wait_until(are_started || step.has_passed(*since, CRITICAL_FIRST_FOR))?;
                Phase::GivingHeadStart(step.now.boot)
            }
            Phase::GivingHeadStart(since) => {
                wait_until(step.has_passed(*since, CRITICAL_HEAD_START))?;
                // The first service that gets here begins to create all non-critical containers. The job is put back
                // while it is pending, and its failure is ignored.
                if let Some(mut creation) = self.launches.non_critical.take() {
                    let _ = catch_failure(self.poll_creation(step, &mut creation))
                        .inspect_err(|_| self.launches.non_critical = Some(creation))?;
                }
                Phase::Creating(Creation::new(project, [name], Mode::Start, self.recent(step)))
            }
            Phase::Creating(creation) => {
                self.poll_creation(step, creation)?;
                self.start_containers(step, project, name, creation.since)?
            }
            Phase::Starting(calls, ids, since) => match poll_all(
                calls
                    .iter()
                    .map(|call| self.ledger.ask::<()>(step, call.clone(), since.number)),
            ) {
                // The container may refer to a network or another container that has been removed since its creation.
                Err(Unready::Failed(failure)) if failure.cause == Cause::Refused && !launch.is_repeated => {
                    launch.is_repeated = true;
                    Phase::Creating(Creation::forced(project, name, self.recent(step)))
                }
                started => started.map(|_| self.note_start(step, project, name, std::mem::take(ids)))?,
            },
            Phase::Watching(..) => return Err(Unready::Pending),
        })
    }

    fn stop_service(&mut self, step: &mut Step<'_>, name: &str, since: Since) -> Poll {
        for container in of_service(&self.listed(step, since)?, name).filter(|container| container.state.runs()) {
            // The inspection tells its `stop_grace_period`, which the unit's stop timeout does not limit here.
            self.details(step, &container.id, since)?;
            let request = self.stop_request(step, container, Duration::MAX);
            self.docker::<()>(step, request, since)?;
        }
        Ok(())
    }

    /// Returns the phase that starts the service's containers, unless an upgrade has begun meanwhile.
    fn start_containers(&mut self, step: &mut Step<'_>, project: &Project, name: &str, since: Since) -> Poll<Phase> {
        if self.is_data_in_doubt(step, since)? {
            return Ok(Phase::AwaitingDependencies);
        }
        self.ensure_image_is_current(step, name)?;
        let ids = Vec::from_iter(of_service(&self.listed(step, since)?, name).map(|container| container.id.clone()));
        // An earlier request could otherwise end the new run, or delay its start beyond these checks.
        let is_in_the_way = |call: &Call| matches!(call, Call::Docker(Request::Kill(id) | Request::Stop(id, _) | Request::Start(id)) if ids.contains(id));
        wait_until(!self.ledger.under_way.keys().any(is_in_the_way))?;
        let calls = match project.services[name].started_by_compose {
            true => {
                let starts = true;
                vec![self.up(step, project, &[name], starts, since)?]
            }
            false => ids.iter().map(|id| Request::Start(id.clone()).into()).collect(),
        };
        ids.iter().for_each(|id| self.events.requests.expect_start(name, id));
        Ok(Phase::Starting(calls, ids, self.fresh(step)))
    }

    /// Notes that Docker has started these containers, and begins their health checks if others wait for them.
    fn note_start(&mut self, step: &Step<'_>, project: &Project, name: &str, ids: Vec<String>) -> Phase {
        self.launches.stages.insert(name.to_owned(), Stage::Started);
        self.launches.shown_from.insert(name.to_owned(), self.ledger.next);
        for id in &ids {
            self.view.inspected.insert(id.clone(), self.ledger.next);
            self.health.remove(id);
            if project.condition_on(name) == Some(Condition::Healthy) {
                let is_unhealthy = false;
                self.health
                    .insert(id.clone(), OwnCheck::new(self.fresh(step), is_unhealthy));
            }
        }
        Phase::Watching(ids, self.fresh(step))
    }

    /// Waits until the service meets the condition, and then marks it as ready. That is so when the agent's own health
    /// checks have passed, or when Docker's list shows the condition.
    fn poll_condition(
        &mut self,
        step: &mut Step<'_>,
        name: &str,
        condition: Condition,
        ids: &[String],
        since: &mut Since,
    ) -> Poll {
        let is_one_shot = condition == Condition::Completed;
        let goal = if is_one_shot {
            State::Exited(Some(0))
        } else {
            State::Running
        };
        let mut holds = !is_one_shot
            && !ids.is_empty()
            && ids
                .iter()
                .all(|id| self.health.get(id).is_some_and(OwnCheck::has_passed));
        while !holds {
            let containers = catch_failure(self.listed(step, *since))?.unwrap_or_default();
            let states = Vec::from_iter(of_service(&containers, name).map(|container| container.state));
            if self.launches.stages[name] == Stage::Started
                && states.iter().any(|state| state.fault(is_one_shot).is_some())
            {
                self.launches.stages.insert(name.to_owned(), Stage::NotReady);
            }
            holds = !states.is_empty() && states.iter().all(|state| *state == goal);
            wait_until(holds || step.has_passed(since.at, POLL))?;
            *since = self.recent(step);
        }
        self.launches.stages.insert(name.to_owned(), Stage::Ready);
        Ok(())
    }
}
