//! Starts the services of a project, each as soon as its `depends_on` conditions hold.
//!
//! `docker compose up` is not used for this. It gives up at the first service that fails, critical or not, and it starts
//! containers while they still have the restart policy of the file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::Compose;
use super::container::{Container, State, of_service};
use super::project::{Condition, Project};
use crate::error::{Error, Result};

const POLL: Duration = Duration::from_millis(200);
/// The pause between two runs of a health check by this agent. Docker's own checks go on meanwhile.
const HEALTH_CHECK_PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Stage {
    Waiting,
    Started,
    /// The service is healthy or has completed, whichever its dependents wait for.
    Ready,
    Failed(String),
}

/// Whether a container that differs from the compose file is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recreate {
    IfChanged,
    /// A restart of some services must not give them a newer image than the others have.
    Never,
}

/// A start that is under way, with one task for each service. Dropping it cancels the tasks.
pub(super) struct Launch {
    stages: BTreeMap<String, watch::Receiver<Stage>>,
    _tasks: JoinSet<()>,
}

impl Launch {
    /// Starts these services. The containers of the critical ones must exist.
    pub(super) fn begin(
        compose: &Arc<Compose>,
        project: &Arc<Project>,
        names: &BTreeSet<String>,
        recreate: Recreate,
    ) -> Self {
        // The services that the others wait for are watched too, even if they already run.
        let mut conditions: BTreeMap<&String, Condition> =
            names.iter().map(|name| (name, Condition::Started)).collect();
        for (name, dependency) in names.iter().flat_map(|name| project.awaited_by(name)) {
            let condition = conditions.entry(name).or_insert(Condition::Started);
            if dependency.condition != Condition::Started {
                *condition = dependency.condition;
            }
        }
        let channel = |name: &&String| ((*name).clone(), watch::Sender::new(Stage::Waiting));
        let senders: BTreeMap<_, _> = conditions.keys().map(channel).collect();
        let subscribe = |(name, sender): (&String, &watch::Sender<Stage>)| (name.clone(), sender.subscribe());
        let mut stages: BTreeMap<_, _> = senders.iter().map(subscribe).collect();
        let mut tasks = JoinSet::new();
        for (name, stage) in senders {
            let (is_started, condition) = (names.contains(&name), conditions[&name]);
            let (compose, project, stages) = (compose.clone(), project.clone(), stages.clone());
            tasks.spawn(async move {
                let steps = async {
                    if is_started {
                        wait_for_dependencies(&project, &name, stages).await?;
                        let started = compose.start_service(&project, &name, recreate).await;
                        started.map_err(|error| format!("service {name}: {}", error.sentence()))?;
                    }
                    stage.send_replace(Stage::Started);
                    compose.wait_until(&name, condition).await
                };
                let within = compose.start_timeout();
                let late = |_| Err(format!("service {name} was not ready within {within:?}"));
                let done = timeout(within, steps).await.unwrap_or_else(late);
                if let (Err(why), false) = (&done, project.services[&name].critical) {
                    warn!(unit = compose.unit, "starting the non-critical service {name}: {why}");
                }
                stage.send_replace(done.map_or_else(Stage::Failed, |()| Stage::Ready));
            });
        }
        stages.retain(|name, _| names.contains(name));
        Self { stages, _tasks: tasks }
    }

    /// Returns when every critical service has been started, or one cannot be.
    pub(super) async fn critical_started(&self, project: &Project) -> Result<()> {
        let critical = self.stages.iter().filter(|(name, _)| project.services[*name].critical);
        let started = try_join_all(critical.map(|(_, stage)| reached(stage.clone(), Condition::Started))).await;
        started.map(drop).map_err(|what| Error::Unhealthy { what })
    }

    /// The services that this launch has yet to start.
    pub(super) fn waiting(&self) -> impl Iterator<Item = &String> {
        let stages = self.stages.iter();
        stages.filter_map(|(name, stage)| (*stage.borrow() == Stage::Waiting).then_some(name))
    }
}

async fn wait_for_dependencies(
    project: &Project,
    name: &str,
    stages: BTreeMap<String, watch::Receiver<Stage>>,
) -> std::result::Result<(), String> {
    let mut waits = Vec::new();
    for (other, &dependency) in project.awaited_by(name) {
        let met = reached(stages[other].clone(), dependency.condition);
        waits.push(async move {
            met.await
                .or_else(|why| if dependency.required { Err(why) } else { Ok(()) })
        });
    }
    try_join_all(waits).await.map(drop)
}

async fn reached(mut stage: watch::Receiver<Stage>, condition: Condition) -> std::result::Result<(), String> {
    let is_decided = |stage: &Stage| match stage {
        Stage::Waiting => false,
        Stage::Started => condition == Condition::Started,
        Stage::Ready | Stage::Failed(_) => true,
    };
    match stage.wait_for(is_decided).await.as_deref() {
        Ok(Stage::Failed(why)) => Err(why.clone()),
        Ok(_) => Ok(()),
        Err(_) => Err("the start was cancelled".to_owned()),
    }
}

impl Compose {
    /// Creates the containers of these services, or replaces them as `recreate` allows.
    pub(super) async fn create(&self, project: &Project, names: &[&str], recreate: Recreate) -> Result<()> {
        let mut names = names.to_vec();
        let mut options = vec!["--no-start"];
        if recreate == Recreate::Never {
            let containers = self.containers().await?;
            names.retain(|name| of_service(&containers, name).next().is_none());
            options.push("--no-recreate");
        }
        for group in project.creation_groups(names) {
            self.cli.up(project, &options, &group, self.start_timeout()).await?;
        }
        Ok(())
    }

    pub(super) async fn start_service(&self, project: &Project, name: &str, recreate: Recreate) -> Result<()> {
        let service = &project.services[name];
        // Each non-critical service is created separately, so that a missing image delays no other service.
        if !service.critical {
            self.create(project, &[name], recreate).await?;
        }
        let containers = self.containers().await?;
        for container in of_service(&containers, name) {
            self.take_over(&container.id).await?;
            if !service.started_by_compose {
                self.engine.start(&container.id, self.start_timeout()).await?;
            }
        }
        if service.started_by_compose {
            let options = ["--detach", "--no-recreate"];
            self.cli.up(project, &options, &[name], self.start_timeout()).await?;
        }
        Ok(())
    }

    async fn wait_until(&self, name: &str, condition: Condition) -> std::result::Result<(), String> {
        if condition == Condition::Started {
            return Ok(());
        }
        tokio::select! {
            met = self.poll_until(name, condition) => met,
            () = self.pass_health_check(name), if condition == Condition::Healthy => Ok(()),
        }
    }

    /// A container that Docker calls unhealthy is still waited for, because a database may need long to recover.
    async fn poll_until(&self, name: &str, condition: Condition) -> std::result::Result<(), String> {
        let is_one_shot = condition == Condition::Completed;
        let goal = if is_one_shot {
            State::Exited(Some(0))
        } else {
            State::Running
        };
        loop {
            if let Ok(containers) = self.containers().await {
                let mut ended = of_service(&containers, name).filter(|it| !it.state.runs());
                if let Some(why) = ended.find_map(|container| container.state.fault(is_one_shot)) {
                    return Err(format!("service {name}: {why}"));
                }
                if of_service(&containers, name).all(|container| container.state == goal) {
                    return Ok(());
                }
            }
            sleep(POLL).await;
        }
    }

    /// Runs the service's own health check until it passes. Docker first runs it several seconds after the start, which
    /// would add those seconds to every failover.
    async fn pass_health_check(&self, name: &str) {
        loop {
            sleep(HEALTH_CHECK_PAUSE).await;
            let containers = self.containers().await.unwrap_or_default();
            let checks: Vec<_> = of_service(&containers, name).map(|it| self.passes(it)).collect();
            if !checks.is_empty() && try_join_all(checks).await.is_ok_and(|passed| !passed.contains(&false)) {
                return;
            }
        }
    }

    async fn passes(&self, container: &Container) -> Result<bool> {
        let command = self.details(&container.id).await?.health_check;
        Ok(!command.is_empty() && self.engine.exec(&container.id, &command).await?)
    }
}
