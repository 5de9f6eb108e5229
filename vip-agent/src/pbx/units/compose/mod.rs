//! A unit that is a Docker Compose project.
//!
//! The Compose program resolves the file and creates containers (`create`). They are started and stopped through the
//! Docker Engine API (`launch`, `halt`), and watched and killed through their cgroups too (`roster`).
//! The agent owns the restart policy: it sets Docker's policy to "no" on every container of the project.

mod cli;
mod container;
mod create;
mod engine;
mod halt;
mod hold;
mod images;
mod launch;
mod process;
mod project;
mod resolve;
mod roster;
mod saved;

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use holdfast_config::Unit;
use tracing::{info, warn};

use self::cli::Cli;
use self::container::{Container, State};
use self::engine::{Details, Engine, unless_gone};
pub(crate) use self::launch::Mode;
use self::launch::{Launches, Stage};
use self::project::Project;
use self::roster::Roster;
use super::setting::Setting;
use super::{ClusterView, Environment, Places, Problem, lock};
use crate::clock::BootMs;
use crate::core::{Check, Seen, ServiceSeen};
use crate::error::{Error, Result};

pub(crate) struct Compose {
    unit: String,
    file: PathBuf,
    /// The configured name of the project.
    project_name: Option<String>,
    non_critical: Setting<Vec<String>>,
    start_timeout: Setting<Duration>,
    cli: Cli,
    engine: Arc<Engine>,
    roster: Mutex<Roster>,
    cluster: Arc<ClusterView>,
    /// The directory for the files that override the compose file.
    run: PathBuf,
    /// The services that the unit's probes name.
    probed: Setting<Vec<String>>,
    /// Every service that has been seen. Its position is its id.
    service_ids: Mutex<Vec<String>>,
    /// What `project` was resolved from, and when.
    resolved: Mutex<Option<(resolve::Inputs, BootMs)>>,
    /// The latest version of the file that could be resolved.
    project: Mutex<Option<Arc<Project>>>,
    /// The version that the containers were started from.
    started: tokio::sync::watch::Sender<Option<Project>>,
    /// Why the latest attempt to resolve the file failed.
    file_error: Mutex<Option<String>>,
    /// The latest inspection of each container, by id.
    details: Mutex<HashMap<String, Details>>,
    launches: Launches,
    /// Held while a start prepares the containers.
    starting: tokio::sync::Mutex<()>,
    /// Held while Compose creates containers.
    creating: tokio::sync::Mutex<()>,
    /// Set when a standby has failed to create the containers.
    prepare_after: Mutex<Option<BootMs>>,
    /// When the last hold ended.
    thawed: Mutex<Option<BootMs>>,
}

impl Compose {
    pub(crate) fn new(
        unit: &Unit,
        config: &holdfast_config::Compose,
        environment: Environment,
        places: &Places,
    ) -> Self {
        let engine = Arc::new(Engine::new(config.docker_socket.as_deref()));
        Self {
            unit: unit.name.clone(),
            file: config.file.clone(),
            project_name: config.project.clone(),
            non_critical: Setting::new(config.non_critical.clone()),
            start_timeout: Setting::new(unit.start_timeout),
            cli: Cli::new(config, environment, engine.socket()),
            engine,
            project: Mutex::default(),
            started: saved::open(places.run.join(format!("{}.project", unit.name))),
            file_error: Mutex::default(),
            details: Mutex::default(),
            launches: Launches::default(),
            roster: Mutex::new(Roster::open(places.run.join(format!("{}.containers", unit.name)))),
            cluster: places.cluster.clone(),
            run: places.run.clone(),
            probed: Setting::new(unit.probe_services.values().cloned().collect()),
            service_ids: Mutex::default(),
            resolved: Mutex::default(),
            starting: tokio::sync::Mutex::default(),
            creating: tokio::sync::Mutex::default(),
            prepare_after: Mutex::default(),
            thawed: Mutex::default(),
        }
    }

    pub(crate) fn reconfigure(&self, unit: &Unit, config: &holdfast_config::Compose) {
        self.non_critical.set(config.non_critical.clone());
        self.start_timeout.set(unit.start_timeout);
        self.probed.set(unit.probe_services.values().cloned().collect());
    }

    fn start_timeout(&self) -> Duration {
        *self.start_timeout.get()
    }

    pub(crate) fn file(&self) -> &Path {
        &self.file
    }

    pub(crate) fn engine_error(&self) -> Option<String> {
        self.engine.outage()
    }

    /// Begins to start the whole project. The checks show how each service fares.
    pub(crate) async fn start(self: &Arc<Self>) -> Result<()> {
        let _starting = self.starting.lock().await;
        let project = self.project_for_start().await?;
        // Docker mounts a volume once for all its users. One surviving container would hand the dead mount of an earlier
        // role to every container that starts after it.
        self.launches.cancel();
        if self.engine.is_starting()
            || self
                .containers()
                .await?
                .iter()
                .any(|it| it.state.runs() || it.state == State::Vanished)
        {
            self.kill().await?;
            self.release(|_| true).await?;
        }
        self.started.send_replace(Some(Project::clone(&project)));
        self.create(&project, &project.names(true), Mode::Start).await?;
        self.launch(&project, project.services.keys().cloned().collect(), Mode::Start);
        Ok(())
    }

    pub(crate) fn restart_service(self: &Arc<Self>, id: u16, mode: Mode) -> Result<()> {
        let project = self.supervised()?;
        let name = lock(&self.service_ids).get(usize::from(id)).cloned();
        // The service may have been removed from the file since the check.
        if let Some(name) = name.filter(|name| project.services.contains_key(name)) {
            let names = if mode == Mode::Restart {
                project.restarted_with(&name)
            } else {
                [name].into()
            };
            info!(unit = self.unit, "restarting the services {names:?}");
            self.launch(&project, names, mode);
        }
        Ok(())
    }

    fn service_id(&self, name: &String) -> u16 {
        let mut names = lock(&self.service_ids);
        let position = names.iter().position(|known| known == name).unwrap_or_else(|| {
            names.push(name.clone());
            names.len() - 1
        });
        position.try_into().unwrap_or(u16::MAX)
    }

    /// Whether any container of the project runs or is about to.
    pub(crate) async fn runs(&self) -> Result<bool> {
        let is_starting = self.engine.is_starting();
        Ok(self.survey().await?.iter().any(|it| it.state.runs()) || is_starting)
    }

    /// The state of the unit and of its services. The unit's probes are not considered.
    pub(crate) async fn check(&self) -> Result<Check> {
        if self.starting.try_lock().is_err() {
            return Ok(Seen::Unhealthy("its containers are being created".into()).into());
        }
        // A service that is started or restarted during the check must not be judged by its state in between.
        let before = self.launches.stages();
        let mut containers = self.survey().await?;
        self.follow_file(&containers);
        self.examine(&mut containers).await;
        let stages = self.launches.stages();
        let is_waiting = |name: &String| {
            [&before, &stages]
                .iter()
                .any(|all| all.get(name) == Some(&Stage::Waiting))
        };
        let runs = containers.iter().any(|it| it.state.runs()) || stages.keys().any(is_waiting);
        let project = match self.supervised() {
            Err(_) if !runs => return Ok(Seen::NotRunning.into()),
            known => known?,
        };
        let services = project.services.iter().map(|(name, service)| {
            let has = |state| container::of_service(&containers, name).any(|it| it.state == state);
            // A database that recovers may need longer than Docker's health check allows, so the start timeout decides.
            let is_awaited = stages.get(name) == Some(&Stage::NotReady)
                || (stages.get(name) == Some(&Stage::Started) && project.condition_on(name).is_some());
            let is_starting = is_waiting(name)
                || (is_awaited && has(State::Unhealthy))
                || (has(State::Starting) && stages.get(name) != Some(&Stage::Ready));
            let fault = container::fault(&project, &containers, name).filter(|_| !is_starting);
            ServiceSeen {
                id: self.service_id(name),
                name: name.clone(),
                fault: fault.map(|why| {
                    if let Some(Stage::Refused(refusal)) = stages.get(name) {
                        refusal.clone()
                    } else {
                        why
                    }
                }),
                is_starting,
                critical: service.critical,
                depends_on: project
                    .critical_dependencies(name)
                    .into_iter()
                    .map(|other| self.service_id(other))
                    .collect(),
            }
        });
        let seen = if runs { Seen::Healthy } else { Seen::NotRunning };
        Ok(Check {
            services: services.collect(),
            ..seen.into()
        })
    }

    /// Removes the restart policy from every container of the project, running or not.
    pub(crate) async fn patrol(&self) {
        // The unit's own checks report a Docker that does not answer.
        let Ok(containers) = self.containers().await else {
            return;
        };
        self.engine.check_runtime().await;
        lock(&self.details).retain(|id, _| containers.iter().any(|container| container.id == *id));
        for container in containers {
            if let Err(error) = unless_gone(self.take_over(&container.id).await.map(drop)) {
                warn!(unit = self.unit, "{}", error.sentence());
                return;
            }
        }
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        let (unit, file) = (&self.unit, self.file.display());
        let mut problems = Vec::from_iter(lock(&self.file_error).iter().map(|why| Problem {
            what: format!("unit {unit} cannot be started on this node: {why}"),
            advice: format!("Check that `docker compose --file {file} config` works here."),
        }));
        if let Some(project) = self.project() {
            if self.cluster.is_active()
                && self
                    .supervised()
                    .is_ok_and(|old| old.services.keys().ne(project.services.keys()))
            {
                problems.push(Problem {
                    what: format!("{file} has other services than unit {unit} was started with"),
                    advice: "Run `holdfast pbx restart` when there are no calls.".to_owned(),
                });
            }
            let services = Vec::from_iter(project.services.keys().map(String::as_str)).join(", ");
            for (key, names) in [
                ("non_critical", self.non_critical.get()),
                ("a probe", self.probed.get()),
            ] {
                problems.extend(
                    names
                        .iter()
                        .filter(|name| !project.services.contains_key(*name))
                        .map(|name| Problem {
                            what: format!("{key} of unit {unit} names {name:?}, which is not a service in {file}"),
                            advice: format!("Correct or remove the name. The services are {services}."),
                        }),
                );
            }
        }
        problems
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

    /// Returns none while Docker does not answer.
    pub(crate) async fn published_ports(&self) -> Vec<holdfast_proto::control::Listener> {
        self.containers()
            .await
            .into_iter()
            .flatten()
            .flat_map(|container| container.ports)
            .collect()
    }

    /// Lists the containers of the project. Their labels identify them even if the file cannot be read.
    async fn containers(&self) -> Result<Vec<Container>> {
        let mut containers = self.engine.list().await?;
        let started = self
            .started
            .borrow()
            .as_ref()
            .filter(|_| !self.cluster.is_standby())
            .map(|it| it.name.clone());
        let name = self
            .project_name
            .clone()
            .or(started)
            .or_else(|| Some(self.project()?.name.clone()));
        let mut projects = BTreeSet::from_iter(name.clone());
        if self.project_name.is_none() {
            let is_from_file = |it: &&Container| it.files.iter().any(|file| Path::new(file) == self.file);
            projects.extend(containers.iter().filter(is_from_file).map(|it| it.project.clone()));
        }
        containers.retain(|container| projects.contains(&container.project));
        for container in containers.iter_mut().filter(|it| Some(&it.project) != name.as_ref()) {
            container.service = None;
        }
        Ok(lock(&self.roster).update(containers))
    }

    /// Like `containers`, but asks the kernel if Docker does not answer.
    async fn survey(&self) -> Result<Vec<Container>> {
        self.containers()
            .await
            .or_else(|error| lock(&self.roster).without_docker().ok_or(error))
    }

    /// Corrects Docker's view of containers that a signal has stopped or a hold has frozen, and records their images.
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
        if let Some(project) = self.supervised().ok().filter(|_| self.engine.outage().is_none()) {
            // After an error, the next check tries again.
            let _ = self.learn_images(&project, containers).await;
        }
    }

    /// The details of a running container. Docker is asked only if the container is new or has been restarted.
    async fn details(&self, id: &str) -> Result<Details> {
        let known = lock(&self.details).get(id).cloned();
        match known.filter(|it| it.process.is_some_and(|pid| process::is_in_container(pid, id))) {
            Some(details) => Ok(details),
            None => match self.engine.outage() {
                Some(what) => Err(Error::Unhealthy { what }),
                None => self.take_over(id).await,
            },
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
