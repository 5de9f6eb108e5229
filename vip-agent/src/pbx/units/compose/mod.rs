//! A unit that is a Docker Compose project.
//!
//! The Compose program resolves the file and creates containers (`create`). They are started and stopped through the
//! Docker Engine API (`launch`, `halt`), and watched and killed through their cgroups too (`roster`).
//! Docker's `events` keep the list of containers current, and tell `requests` from crashes.
//! The agent owns the restart policy: it sets Docker's policy to "no" on every container of the project.

mod cli;
mod container;
mod conversion;
mod create;
mod engine;
mod events;
mod halt;
mod health;
mod hold;
mod images;
mod launch;
mod problems;
mod process;
mod project;
mod requests;
mod resolve;
mod roster;
mod saved;
mod versions;
mod volumes;

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use holdfast_config::{Unit, UnitControl};
use tokio::task::JoinSet;
use tracing::{info, warn};

use self::cli::Cli;
use self::container::{Container, State};
use self::engine::{Details, Engine, unless_gone};
pub(crate) use self::launch::Mode;
use self::launch::{Launches, Stage};
use self::project::{Condition, Project};
use self::requests::Requests;
use self::roster::Roster;
use super::setting::Setting;
use super::{Binds, ClusterView, Environment, UnitContext, lock};
use crate::clock::BootMs;
use crate::core::{Check, Intervention, Seen, ServiceSeen};
use crate::error::{Error, Result};

pub(crate) struct Compose {
    unit: String,
    /// The file, the project's name and the socket, which never change.
    config: holdfast_config::Compose,
    settings: Setting<Unit>,
    cli: Cli,
    engine: Arc<Engine>,
    roster: Mutex<Roster>,
    cluster: Arc<ClusterView>,
    /// The directory for the files that override the compose file.
    run: PathBuf,
    binds: Arc<Binds>,
    /// Every service that has been seen. Its position is its id.
    service_ids: Mutex<Vec<String>>,
    /// What `project` was resolved from, and when.
    resolved: Mutex<Option<(resolve::Inputs, BootMs)>>,
    /// The latest version of the file that could be resolved.
    project: Mutex<Option<Arc<Project>>>,
    /// That version as Compose has printed it.
    resolved_text: Mutex<String>,
    /// The version that the containers were started from.
    started: tokio::sync::watch::Sender<Option<Project>>,
    /// Why the latest attempt to resolve the file failed.
    file_error: Mutex<Option<String>>,
    /// The latest inspection of each container, by id.
    details: Mutex<HashMap<String, Details>>,
    /// The one-shot services that have completed since the start. A prune removes their containers.
    completed: tokio::sync::watch::Sender<Option<BTreeSet<String>>>,
    /// The volumes that do not lead to the device that the file names.
    wrong_volumes: Mutex<Vec<String>>,
    launches: Launches,
    /// Held while a start prepares the containers.
    starting: tokio::sync::Mutex<()>,
    /// Held while Compose creates containers.
    creating: tokio::sync::Mutex<()>,
    /// Set when a standby has failed to create the containers.
    prepare_after: Mutex<Option<BootMs>>,
    requests: Mutex<Requests>,
    conversion: Mutex<conversion::Conversion>,
    /// The last check has found a container that runs another version of a recorded image.
    runs_other_image: AtomicBool,
    /// Gets each stop and start that somebody else has asked for, with its service.
    news: Mutex<Option<tokio::sync::mpsc::UnboundedSender<(String, Intervention)>>>,
    own_checks: health::OwnChecks,
    /// The task that follows Docker's events.
    follower: Mutex<JoinSet<()>>,
}

impl Compose {
    pub(crate) fn new(
        unit: &Unit,
        config: &holdfast_config::Compose,
        environment: Environment,
        context: &UnitContext,
    ) -> Arc<Self> {
        let engine = Arc::new(Engine::new(config.docker_socket.as_deref()));
        let this = Arc::new(Self {
            unit: unit.name.clone(),
            config: config.clone(),
            settings: Setting::new(unit.clone()),
            cli: Cli::new(config, environment, engine.socket()),
            engine,
            project: Mutex::default(),
            started: saved::open(context.run.join(format!("{}.project", unit.name))),
            file_error: Mutex::default(),
            details: Mutex::default(),
            completed: saved::open(context.run.join(format!("{}.completed", unit.name))),
            wrong_volumes: Mutex::default(),
            launches: Launches::default(),
            roster: Mutex::new(Roster::open(context.run.join(format!("{}.containers", unit.name)))),
            cluster: context.cluster.clone(),
            run: context.run.clone(),
            binds: context.binds.clone(),
            resolved_text: Mutex::default(),
            service_ids: Mutex::default(),
            resolved: Mutex::default(),
            starting: tokio::sync::Mutex::default(),
            creating: tokio::sync::Mutex::default(),
            prepare_after: Mutex::default(),
            requests: Mutex::default(),
            conversion: Mutex::default(),
            runs_other_image: AtomicBool::new(true),
            news: Mutex::default(),
            own_checks: health::OwnChecks::default(),
            follower: Mutex::default(),
        });
        lock(&this.follower).spawn(events::follow(Arc::downgrade(&this), this.engine.clone()));
        this
    }

    pub(crate) fn reconfigure(&self, unit: &Unit) {
        self.settings.set(unit.clone());
    }

    fn start_timeout(&self) -> Duration {
        self.settings.get().start_timeout
    }

    fn non_critical(&self) -> Vec<String> {
        match &self.settings.get().control {
            UnitControl::Compose(config) => config.non_critical.clone(),
            _ => Vec::new(),
        }
    }

    pub(crate) fn file(&self) -> &Path {
        &self.config.file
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
                .fresh_containers()
                .await?
                .iter()
                .any(|it| it.state.runs() || it.state == State::Vanished)
        {
            self.kill().await?;
            self.release(|_| true).await?;
        }
        self.started.send_replace(Some(Project::clone(&project)));
        self.completed.send_replace(None);
        lock(&self.requests).clear();
        let names = self.without_stopped(&project, project.services.keys().cloned().collect());
        let critical = Vec::from_iter(project.names(true).into_iter().filter(|name| names.contains(*name)));
        self.create(&project, &critical, Mode::Start).await?;
        self.launch(&project, names, Mode::Start);
        Ok(())
    }

    /// Leaves out the services that somebody has stopped, and those that would wait for them.
    fn without_stopped(&self, project: &Project, mut names: BTreeSet<String>) -> BTreeSet<String> {
        let is_stopped = |name: &String| self.cluster.is_stopped(&self.unit, name);
        names.retain(|name| !is_stopped(name) && !project.critical_dependencies(name).into_iter().any(is_stopped));
        names
    }

    pub(crate) fn restart_service(self: &Arc<Self>, id: u16, mode: Mode) -> Result<()> {
        let project = self.supervised()?;
        let name = lock(&self.service_ids).get(usize::from(id)).cloned();
        // The service may have been removed from the file since the check.
        if let Some(name) = name.filter(|name| project.services.contains_key(name)) {
            let mut names = match mode {
                Mode::Restart => self.without_stopped(&project, project.restarted_with(&name)),
                _ => BTreeSet::new(),
            };
            names.insert(name);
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
        Ok(self.survey(true).await?.iter().any(|it| it.state.runs()) || is_starting)
    }

    /// The state of the unit and of its services. The unit's probes are not considered.
    pub(crate) async fn check(&self) -> Result<Check> {
        if self.starting.try_lock().is_err() {
            return Ok(Seen::Unhealthy("its containers are being created".into()).into());
        }
        // A service that is started or restarted during the check must not be judged by its state in between.
        let before = self.launches.stages();
        let mut containers = self.survey(false).await?;
        self.await_exits(&containers).await;
        self.follow_file(&containers);
        self.find_suspended(&mut containers).await;
        if self.engine.outage().is_none() {
            // After an error, the next check tries again.
            let _ = self.learn_images(&containers, None).await;
        }
        // A launch runs the health check that other services wait for.
        let project = self.supervised();
        let is_launch_checking = |name: &String, is_starting: bool| match before.get(name) {
            Some(Stage::Waiting) => true,
            Some(Stage::Ready) => is_starting,
            Some(_) => project
                .as_ref()
                .is_ok_and(|it| it.condition_on(name) == Some(Condition::Healthy)),
            None => false,
        };
        let unchecked = |it: &&mut Container| {
            it.service
                .as_ref()
                .is_some_and(|name| !is_launch_checking(name, it.state == State::Starting))
        };
        let slow = self.check_health(containers.iter_mut().filter(unchecked)).await;
        let stages = self.launches.stages();
        let is_waiting = |name: &String| {
            [&before, &stages]
                .iter()
                .any(|all| all.get(name) == Some(&Stage::Waiting))
        };
        let runs = containers.iter().any(|it| it.state.runs()) || stages.keys().any(is_waiting);
        let project = match project {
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
            let has_completed = service.one_shot && self.has_completed(name, &containers);
            let fault = container::fault(&project, &containers, name).filter(|_| !is_starting && !has_completed);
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
                is_slow: slow.contains(name),
                intervention: None,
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

    fn has_completed(&self, name: &str, containers: &[Container]) -> bool {
        let states = container::of_service(containers, name).map(|it| it.state);
        let known = states.filter(|it| *it != State::Exited(None));
        let is_done = known.map(|it| it == State::Exited(Some(0))).min();
        self.completed.send_if_modified(|names| match is_done {
            Some(true) => names.get_or_insert_default().insert(name.to_owned()),
            Some(false) => names.get_or_insert_default().remove(name),
            None => false,
        });
        self.completed
            .borrow()
            .as_ref()
            .is_some_and(|names| names.contains(name))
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
            // An event tells when somebody changes the policy.
            if !lock(&self.requests).without_policy.contains(&container.id)
                && let Err(error) = unless_gone(self.take_over(&container.id).await.map(drop))
            {
                warn!(unit = self.unit, "{}", error.sentence());
                return;
            }
        }
    }

    fn project(&self) -> Option<Arc<Project>> {
        lock(&self.project).clone()
    }

    fn known_project(&self) -> Result<Arc<Project>> {
        self.project().ok_or_else(|| {
            let unread = || format!("{} has not been read yet", self.file().display());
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

    /// Returns the containers of the project as of Docker's last event.
    async fn containers(&self) -> Result<Vec<Container>> {
        let containers = self.select(self.engine.recent_list().await?);
        Ok(lock(&self.roster).update(containers))
    }

    /// Asks Docker, because fencing must not miss a container whose event is still on its way.
    async fn fresh_containers(&self) -> Result<Vec<Container>> {
        let containers = self.select(self.engine.list().await?);
        Ok(lock(&self.roster).update(containers))
    }

    /// Keeps the containers of the project. Their labels identify them even if the file cannot be read.
    fn select(&self, mut containers: Vec<Container>) -> Vec<Container> {
        let started = self
            .started
            .borrow()
            .as_ref()
            .filter(|_| !self.cluster.is_standby())
            .map(|it| it.name.clone());
        let name = self
            .config
            .project
            .clone()
            .or(started)
            .or_else(|| Some(self.project()?.name.clone()));
        let mut projects = BTreeSet::from_iter(name.clone());
        if self.config.project.is_none() {
            let is_from_file = |it: &&Container| it.files.iter().any(|file| Path::new(file) == self.file());
            projects.extend(containers.iter().filter(is_from_file).map(|it| it.project.clone()));
        }
        containers.retain(|container| projects.contains(&container.project));
        // Compose 1 labels a container with the paths as they were typed.
        let is_own_file = |file: &String| Path::new(file).file_name() == self.file().file_name();
        for container in &mut containers {
            let is_from_file = container.files.is_empty() || container.files.iter().any(is_own_file);
            container
                .service
                .take_if(|_| !is_from_file || Some(&container.project) != name.as_ref());
        }
        containers
    }

    /// Returns the containers, and asks the kernel if Docker does not answer.
    async fn survey(&self, is_fresh: bool) -> Result<Vec<Container>> {
        let listed = if is_fresh {
            self.fresh_containers().await
        } else {
            self.containers().await
        };
        listed.or_else(|error| lock(&self.roster).without_docker().ok_or(error))
    }

    /// Corrects Docker's view of containers that a signal has stopped.
    async fn find_suspended(&self, containers: &mut [Container]) {
        let is_up = |it: &&mut Container| matches!(it.state, State::Running | State::Starting | State::Unhealthy);
        let examined = containers.iter_mut().filter(is_up).map(|container| async {
            // Without the details, Docker's own word stands.
            let process = self.details(&container.id).await.ok().and_then(|it| it.process);
            if process.is_some_and(process::is_stopped) {
                container.state = State::Suspended;
            }
        });
        join_all(examined.collect::<Vec<_>>()).await;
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
        } else if self.engine.has_events() {
            lock(&self.requests).without_policy.insert(id.to_owned());
        }
        Ok(details)
    }
}
