//! A unit that is a Docker Compose project.
//!
//! The Compose program resolves the file and creates containers (`cli`). Everything else goes through the Docker Engine API
//! (`engine`). The agent owns the restart policy: it sets Docker's policy to "no" on every container of the project.

mod cli;
mod container;
mod engine;
mod halt;
mod hold;
mod launch;
mod process;
mod project;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use holdfast_config::Unit;
use tracing::{info, warn};

use self::cli::Cli;
use self::container::{Container, State};
use self::engine::{Details, Engine, unless_gone};
use self::launch::{Launch, Recreate};
use self::project::Project;
use super::setting::Setting;
use super::{Environment, Problem};
use crate::core::{Seen, ServiceSeen};
use crate::error::{Error, Result};

pub(crate) struct Compose {
    unit: String,
    file: PathBuf,
    /// The configured name of the project.
    project_name: Option<String>,
    non_critical: Setting<Vec<String>>,
    start_timeout: Setting<Duration>,
    cli: Cli,
    engine: Engine,
    /// The latest version of the file that could be resolved.
    project: Mutex<Option<Arc<Project>>>,
    /// Why the latest attempt to resolve the file failed.
    file_error: Mutex<Option<String>>,
    /// The latest inspection of each container, by id.
    details: Mutex<HashMap<String, Details>>,
    /// The launches whose critical services have been started. Their non-critical services may still be waiting.
    launches: Mutex<Vec<Launch>>,
    /// Held while critical services are being started.
    starting: tokio::sync::Mutex<()>,
    /// Set once `details` has had all running containers.
    was_inspected: tokio::sync::OnceCell<()>,
    /// The containers that have been through a hold.
    thawed: Mutex<BTreeSet<String>>,
}

/// No holder of these locks can leave the value half changed.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Compose {
    pub(crate) fn new(unit: &Unit, config: &holdfast_config::Compose, environment: Environment) -> Self {
        let engine = Engine::new(config.docker_socket.as_deref());
        Self {
            unit: unit.name.clone(),
            file: config.file.clone(),
            project_name: config.project.clone(),
            non_critical: Setting::new(config.non_critical.clone()),
            start_timeout: Setting::new(unit.start_timeout),
            cli: Cli::new(config, environment, engine.socket()),
            engine,
            project: Mutex::default(),
            file_error: Mutex::default(),
            details: Mutex::default(),
            launches: Mutex::default(),
            starting: tokio::sync::Mutex::default(),
            was_inspected: tokio::sync::OnceCell::new(),
            thawed: Mutex::default(),
        }
    }

    pub(crate) fn reconfigure(&self, unit: &Unit, config: &holdfast_config::Compose) {
        self.non_critical.set(config.non_critical.clone());
        self.start_timeout.set(unit.start_timeout);
    }

    fn start_timeout(&self) -> Duration {
        *self.start_timeout.get()
    }

    pub(crate) fn file(&self) -> &Path {
        &self.file
    }

    /// Starts the whole project. It returns without waiting for the non-critical services.
    pub(crate) async fn start(self: &Arc<Self>) -> Result<()> {
        self.bounded(self.start_all()).await
    }

    async fn start_all(self: &Arc<Self>) -> Result<()> {
        let project = self.resolve().await?;
        // Docker mounts a volume once for all its users. One surviving container would hand the dead mount of an earlier
        // role to every container that starts after it.
        self.kill().await?;
        let names = project.services.keys().cloned().collect();
        self.launch(&project, &names, Recreate::IfChanged).await
    }

    /// Restarts the broken critical services and all that depend on them.
    pub(crate) async fn restart_broken(self: &Arc<Self>) -> Result<()> {
        self.bounded(async {
            let project = self.known_project()?;
            let mut containers = self.containers().await?;
            self.examine(&mut containers).await;
            let mut names = project.with_dependents(container::broken(&project, &containers));
            let runs = |name: &String| container::of_service(&containers, name).any(|it| it.state.runs());
            // If no critical service would keep running, a full start is better, because it also kills orphans.
            if !container::critical(&project).any(|name| runs(name) && !names.contains(name)) {
                return self.start_all().await;
            }
            // The services that an earlier launch has yet to start are taken over by this one.
            let earlier = std::mem::take(&mut *lock(&self.launches));
            let waiting = earlier.iter().flat_map(Launch::waiting);
            names.extend(waiting.filter(|name| project.services.contains_key(*name)).cloned());
            drop(earlier);
            info!(unit = self.unit, "restarting the services {names:?}");
            self.kill_where(|it| it.service.as_ref().is_some_and(|name| names.contains(name)))
                .await?;
            self.launch(&project, &names, Recreate::Never).await
        })
        .await
    }

    /// Restarts one non-critical service. Its id is its position in `non_critical`.
    pub(crate) async fn restart_service(&self, id: u16) -> Result<()> {
        let project = self.known_project()?;
        let non_critical = self.non_critical.get();
        let name = non_critical.get(usize::from(id));
        let Some(name) = name.filter(|name| project.services.contains_key(*name)) else {
            // The service has been removed from the file since the check.
            return Ok(());
        };
        info!(unit = self.unit, "restarting the non-critical service {name}");
        self.kill_where(|it| it.service.as_ref() == Some(name)).await?;
        self.start_service(&project, name, Recreate::Never).await
    }

    async fn bounded(&self, start: impl Future<Output = Result<()>>) -> Result<()> {
        let _starting = self.starting.lock().await;
        let started = tokio::time::timeout(self.start_timeout(), start).await;
        started.unwrap_or_else(|_| {
            Err(Error::Unhealthy {
                what: format!("its critical services did not start within {:?}", self.start_timeout()),
            })
        })
    }

    async fn launch(
        self: &Arc<Self>,
        project: &Arc<Project>,
        names: &BTreeSet<String>,
        recreate: Recreate,
    ) -> Result<()> {
        let critical = container::critical(project).filter(|name| names.contains(*name));
        let critical: Vec<&str> = critical.map(String::as_str).collect();
        self.create(project, &critical, recreate).await?;
        let launch = Launch::begin(self, project, names, recreate);
        launch.critical_started(project).await?;
        lock(&self.launches).push(launch);
        Ok(())
    }

    /// Whether any container of the project runs or is about to.
    pub(crate) async fn runs(&self) -> Result<bool> {
        let is_starting = self.engine.is_starting();
        Ok(self.containers().await?.iter().any(|it| it.state.runs()) || is_starting)
    }

    /// The state of the unit and of its non-critical services. The unit's probes are not considered.
    pub(crate) async fn check(&self) -> Result<(Seen, Vec<ServiceSeen>)> {
        // This is read first, so that a service that starts during the check is not judged by its earlier state.
        let waiting: Vec<String> = lock(&self.launches).iter().flat_map(Launch::waiting).cloned().collect();
        let mut containers = self.containers().await?;
        if !containers.iter().any(|container| container.state.runs()) {
            return Ok((Seen::NotRunning, Vec::new()));
        }
        let project = self.known_project()?;
        self.examine(&mut containers).await;
        let _ = self.was_inspected.set(());
        let seen = match container::judge(&project, &containers) {
            // These may be the containers that the start is about to kill.
            Seen::Healthy if self.starting.try_lock().is_err() => Seen::Unhealthy("it is still being started".into()),
            seen => seen,
        };
        let non_critical = self.non_critical.get();
        let mut listed = BTreeSet::new();
        let services = (0..=u16::MAX)
            .zip(non_critical.iter())
            .filter(|(_, name)| project.services.contains_key(*name) && listed.insert(*name))
            .map(|(id, name)| ServiceSeen {
                id,
                name: name.clone(),
                fault: container::fault(&project, &containers, name).filter(|_| !waiting.contains(name)),
            });
        Ok((seen, services.collect()))
    }

    /// Removes the restart policy from every container of the project, running or not.
    pub(crate) async fn patrol(&self) {
        // The unit's own checks report a Docker that does not answer.
        let Ok(containers) = self.containers().await else {
            return;
        };
        lock(&self.details).retain(|id, _| containers.iter().any(|container| container.id == *id));
        for container in containers {
            if let Err(error) = unless_gone(self.take_over(&container.id).await.map(drop)) {
                warn!(unit = self.unit, "{}", error.sentence());
                return;
            }
        }
    }

    /// Reads the compose file again.
    pub(crate) async fn refresh(&self) -> Result<()> {
        self.resolve().await.map(drop)
    }

    /// The name of each service, the name of its image, and the id of that image on this node.
    pub(crate) async fn images(&self) -> Vec<Image> {
        let Some(project) = self.project() else {
            return Vec::new();
        };
        let mut ids = BTreeMap::new();
        let mut images = Vec::new();
        for (service, name) in project
            .services
            .iter()
            .filter_map(|(name, it)| Some((name, it.image.as_ref()?)))
        {
            if !ids.contains_key(name) {
                ids.insert(name, self.engine.image_id(name).await.ok());
            }
            images.push(Image {
                service: service.clone(),
                name: name.clone(),
                id: ids[name].clone(),
            });
        }
        images
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        let (unit, file) = (&self.unit, self.file.display());
        let mut problems = Vec::from_iter(lock(&self.file_error).iter().map(|why| Problem {
            what: format!("unit {unit} cannot be started on this node: {why}"),
            advice: format!("Check that `docker compose --file {file} config` works here."),
        }));
        if let Some(project) = self.project() {
            let services = Vec::from_iter(project.services.keys().map(String::as_str)).join(", ");
            let names = self.non_critical.get();
            problems.extend(
                names
                    .iter()
                    .filter(|name| !project.services.contains_key(*name))
                    .map(|name| Problem {
                        what: format!("non_critical of unit {unit} names {name:?}, which is not a service in {file}"),
                        advice: format!("Correct or remove the name. The services are {services}."),
                    }),
            );
        }
        problems
    }

    async fn resolve(&self) -> Result<Arc<Project>> {
        let resolved = self.cli.resolve(&self.non_critical.get()).await;
        *lock(&self.file_error) = resolved.as_ref().err().map(Error::sentence);
        let project = Arc::new(resolved?);
        *lock(&self.project) = Some(project.clone());
        Ok(project)
    }

    fn project(&self) -> Option<Arc<Project>> {
        lock(&self.project).clone()
    }

    fn known_project(&self) -> Result<Arc<Project>> {
        self.project().ok_or_else(|| {
            let unread = || format!("{} has not been read yet", self.file.display());
            Error::Unhealthy {
                what: lock(&self.file_error).clone().unwrap_or_else(unread),
            }
        })
    }

    /// Lists the containers of the project. Their labels identify them even if the file cannot be read.
    async fn containers(&self) -> Result<Vec<Container>> {
        let mut containers = self.engine.list().await?;
        let name = self.project_name.clone().or_else(|| Some(self.project()?.name.clone()));
        let mut projects = BTreeSet::from_iter(name.clone());
        if self.project_name.is_none() {
            let is_from_file = |it: &&Container| it.files.iter().any(|file| Path::new(file) == self.file);
            projects.extend(containers.iter().filter(is_from_file).map(|it| it.project.clone()));
        }
        containers.retain(|container| projects.contains(&container.project));
        for container in containers.iter_mut().filter(|it| Some(&it.project) != name.as_ref()) {
            container.service = None;
        }
        Ok(containers)
    }

    /// Corrects Docker's view of containers that a signal has stopped or a hold has frozen.
    async fn examine(&self, containers: &mut [Container]) {
        let is_up = |it: &&mut Container| matches!(it.state, State::Running | State::Starting | State::Unhealthy);
        let examined = containers.iter_mut().filter(is_up).map(|container| async {
            // Without the details, Docker's own word stands.
            let process = self.details(&container.id).await.ok().and_then(|it| it.process);
            if process.is_some_and(process::is_stopped) {
                container.state = State::Suspended;
            } else if container.state == State::Unhealthy && self.has_recovered_from_hold(&container.id).await {
                container.state = State::Running;
            }
        });
        join_all(examined.collect::<Vec<_>>()).await;
    }

    /// The details of a running container. Docker is asked only if the container is new or has been restarted.
    async fn details(&self, id: &str) -> Result<Details> {
        let known = lock(&self.details).get(id).cloned();
        match known.filter(|it| it.process.is_some_and(|pid| process::is_in_container(pid, id))) {
            Some(details) => Ok(details),
            None => self.take_over(id).await,
        }
    }

    /// Inspects a container and removes its restart policy. Docker would otherwise start it on a standby that reboots.
    async fn take_over(&self, id: &str) -> Result<Details> {
        let mut details = self.engine.inspect(id).await?;
        details.process = details.process.filter(|pid| process::is_in_container(*pid, id));
        lock(&self.details).insert(id.to_owned(), details.clone());
        if details.has_restart_policy {
            self.engine.remove_restart_policy(id).await?;
        }
        Ok(details)
    }
}

/// The image that a service would start from.
pub(crate) struct Image {
    pub service: String,
    pub name: String,
    /// `None` if Docker does not answer, and `Some(None)` if this node has no such image.
    pub id: Option<Option<String>>,
}
