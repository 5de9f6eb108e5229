//! Starts the services of a project, each as soon as its `depends_on` conditions hold.
//!
//! `docker compose up` is not used for this. It gives up at the first service that fails, critical or not.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::container::{Container, State, of_service};
use super::engine::is_refusal;
use super::project::{Condition, Project};
use super::{Compose, health, lock};
use crate::error::Result;

const POLL: Duration = Duration::from_millis(200);
/// A non-critical service leaves the machine to the critical ones for at most this long.
const CRITICAL_FIRST_FOR: Duration = Duration::from_secs(5);

/// The programs in the critical containers get this long to load.
const CRITICAL_HEAD_START: Duration = Duration::from_millis(500);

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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The whole project starts, with the file as it is now.
    Start,
    /// The existing container is killed and started again.
    Restart,
    GracefulRestart,
}

/// The latest start of each service. A service that an earlier agent has started has none.
#[derive(Default)]
pub(super) struct Launches {
    stages: watch::Sender<BTreeMap<String, Stage>>,
    /// Dropping a set cancels its one task.
    tasks: Mutex<BTreeMap<String, JoinSet<()>>>,
}

impl Launches {
    pub(super) fn cancel(&self) {
        let mut tasks = lock(&self.tasks);
        tasks.clear();
        self.stages.send_modify(BTreeMap::clear);
    }

    pub(super) fn stages(&self) -> BTreeMap<String, Stage> {
        self.stages.borrow().clone()
    }

    fn set(&self, name: &str, stage: Stage) {
        self.stages.send_modify(|all| {
            all.entry(name.to_owned()).and_modify(|own| *own = stage);
        });
    }

    async fn wait(&self, holds: impl FnMut(&BTreeMap<String, Stage>) -> bool) {
        // The sender is part of `self`, so the wait cannot fail.
        let _ = self.stages.subscribe().wait_for(holds).await;
    }
}

/// A service keeps waiting for a critical one that has failed, because the core restarts that.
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

impl Compose {
    /// Begins to start these services, in place of any earlier start of them.
    pub(super) fn launch(self: &Arc<Self>, project: &Arc<Project>, names: BTreeSet<String>, mode: Mode) {
        let mut tasks = lock(&self.launches.tasks);
        tasks.retain(|name, _| !names.contains(name));
        self.launches
            .stages
            .send_modify(|all| all.extend(names.iter().map(|name| (name.clone(), Stage::Waiting))));
        for name in names {
            let (compose, project) = (self.clone(), project.clone());
            tasks.entry(name.clone()).or_default().spawn(async move {
                let stage = compose
                    .start_service(&project, &name, mode)
                    .await
                    .map_or_else(|error| Stage::Refused(error.sentence()), |()| Stage::Started);
                if let Stage::Refused(why) = &stage {
                    warn!(unit = compose.unit, "starting service {name}: {why}");
                }
                compose.launches.set(&name, stage);
                compose.wait_until_ready(&project, &name).await;
            });
        }
    }

    async fn start_service(&self, project: &Project, name: &str, mode: Mode) -> Result<()> {
        if mode == Mode::GracefulRestart {
            self.stop_service(name).await?;
        }
        if mode != Mode::Start {
            let is_own = |it: &Container| it.service.as_deref() == Some(name);
            self.kill_where(is_own).await?;
            self.release(is_own).await?;
        }
        self.launches.wait(|stages| may_start(project, name, stages)).await;
        if mode == Mode::Start && !project.services[name].critical {
            let critical = project.names(true);
            let are_started = self
                .launches
                .wait(|stages| critical.iter().all(|it| stages.get(*it) != Some(&Stage::Waiting)));
            let _ = timeout(CRITICAL_FIRST_FOR, are_started).await;
            sleep(CRITICAL_HEAD_START).await;
            // One run of Compose serves them all. If it fails, each service is created separately below.
            let _ = self.create(project, &project.names(false), mode).await;
        }
        // `start` has created the critical containers.
        if mode != Mode::Start || !project.services[name].critical {
            self.create(project, &[name], mode).await?;
        }
        match self.start_containers(project, name).await {
            // The container may refer to a network or another container that has been removed since its creation.
            Err(error) if is_refusal(&error) => {
                self.recreate(project, &[name]).await?;
                self.start_containers(project, name).await
            }
            started => started,
        }
    }

    async fn start_containers(&self, project: &Project, name: &str) -> Result<()> {
        let containers = self.containers().await?;
        of_service(&containers, name).for_each(|it| lock(&self.requests).expect_start(name, &it.id));
        if project.services[name].started_by_compose {
            return self.up(project, &[name], &["--detach", "--no-recreate"]).await;
        }
        for container in of_service(&containers, name) {
            self.engine.start(&container.id, self.start_timeout()).await?;
        }
        Ok(())
    }

    async fn wait_until_ready(&self, project: &Project, name: &str) {
        let Some(condition) = project.condition_on(name) else {
            return;
        };
        tokio::select! {
            () = self.poll_until(name, condition) => {}
            () = self.pass_health_check(name), if condition == Condition::Healthy => {}
        }
        self.launches.set(name, Stage::Ready);
    }

    async fn poll_until(&self, name: &str, condition: Condition) {
        let is_one_shot = condition == Condition::Completed;
        let goal = if is_one_shot {
            State::Exited(Some(0))
        } else {
            State::Running
        };
        loop {
            sleep(POLL).await;
            let containers = self.containers().await.unwrap_or_default();
            let states = Vec::from_iter(of_service(&containers, name).map(|it| it.state));
            if !states.is_empty() && states.iter().all(|state| *state == goal) {
                return;
            }
            if states.iter().any(|state| state.fault(is_one_shot).is_some())
                && self.launches.stages().get(name) == Some(&Stage::Started)
            {
                self.launches.set(name, Stage::NotReady);
            }
        }
    }

    /// Runs the health check of the service's containers until it passes. Without one, Docker's list decides.
    async fn pass_health_check(&self, name: &str) {
        let ids = lock(&self.roster).ids(name);
        let passes = |id| async move {
            match self.details(id).await {
                Ok(details) if !details.health_check.is_empty() => {
                    health::until_passed(&self.engine, id, &details.health_check).await;
                }
                _ => std::future::pending().await,
            }
        };
        if join_all(ids.iter().map(String::as_str).map(passes)).await.is_empty() {
            std::future::pending::<()>().await;
        }
    }
}
