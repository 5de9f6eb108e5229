//! The requests to the Docker Engine API. Each one has a deadline.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bollard::errors::Error as ApiError;
use bollard::exec::StartExecOptions;
use bollard::models::{
    ContainerSummary, ContainerUpdateBody, EventMessage, ExecConfig, ImageInspect, RestartPolicy, RestartPolicyNameEnum,
};
use bollard::models::{PortSummary, PortSummaryTypeEnum};
use bollard::query_parameters::{
    EventsOptions, ListContainersOptions, ListImagesOptions, ListVolumesOptions, RemoveContainerOptions,
    RemoveVolumeOptions, StopContainerOptions, TagImageOptions,
};
use bollard::{API_DEFAULT_VERSION, Docker};
use futures::Stream;
use holdfast_proto::control::Listener;
use holdfast_system::docker::ImageContent;
use rustix::process::Pid;
use tokio::sync::{broadcast, watch};

use super::container::{Container, State};
use super::lock;
use crate::clock::{self, BootMs};
use crate::error::{Error, Result};

const DEFAULT_SOCKET: &str = "/var/run/docker.sock";
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Docker lists its containers from memory, so it counts as down if that takes longer.
const LIST_WITHIN: Duration = Duration::from_secs(3);
/// A list is awaited only this long while Docker is down, so that a hung Docker delays no failover.
const LIST_WHILE_DOWN_WITHIN: Duration = Duration::from_millis(100);
pub(super) const DEFINITION_LABEL: &str = "holdfast.definition";
/// The image as the compose file names it, because the container may have been created from an id.
pub(super) const IMAGE_LABEL: &str = "holdfast.image";
/// The client's own timeout is set beyond every deadline that is used here.
const CLIENT_TIMEOUT_S: u64 = 2 * 3600;
/// The list is read again after this long even without an event, because a hung Docker sends none.
const LIST_KEPT_FOR: Duration = Duration::from_secs(2);
/// How often a command is asked about, in case the event about its end does not come.
const EXEC_POLL: Duration = Duration::from_secs(1);
const EXEC_POLL_WITHOUT_EVENTS: Duration = Duration::from_millis(50);
const PROJECT_LABEL: &str = "com.docker.compose.project";
const NOT_FOUND: u16 = 404;
const CONFLICT: u16 = 409;

pub(super) struct Engine {
    /// The error is a `DOCKER_HOST` that names no Unix socket.
    socket: std::result::Result<PathBuf, String>,
    client: Mutex<Option<Docker>>,
    /// Each unanswered request to start a container holds a clone.
    starts: Arc<()>,
    /// Why the latest attempt to list the containers failed.
    outage: Mutex<Option<String>>,
    /// How often in a row containerd has not answered.
    runtime_misses: Mutex<u32>,
    /// By id.
    images: Mutex<HashMap<String, Image>>,
    has_events: AtomicBool,
    /// Counts the events, and this agent's own changes.
    changes: watch::Sender<u64>,
    /// The last list, with the count of changes and the time at which it was asked for.
    listed: Mutex<Option<(u64, BootMs, Vec<Container>)>>,
    /// The id of each command that has ended in a container, and whether it succeeded.
    execs: broadcast::Sender<(String, bool)>,
}

#[derive(Debug, Clone)]
pub(crate) struct Image {
    pub id: String,
    /// A hash of its layers and settings. Unlike the id, it is the same in both of Docker's image stores.
    pub content: String,
    /// What its labels call its version, if anything.
    pub version: String,
}

/// What Docker tells only about a single container.
#[derive(Debug, Clone)]
pub(super) struct Details {
    pub process: Option<Pid>,
    pub has_restart_policy: bool,
    pub image_name: String,
    /// The paths at which it has a volume without a name, as for a `VOLUME` of its image.
    pub anonymous_volumes: Vec<String>,
    /// The command of the container's health check. It is empty if there is none.
    pub health_check: Vec<String>,
    /// The service's `stop_grace_period`.
    pub stop_within: Option<Duration>,
    pub stop_signal: i32,
}

impl Engine {
    pub(super) fn new(socket: Option<&Path>) -> Self {
        let host = std::env::var("DOCKER_HOST").ok().filter(|host| !host.is_empty());
        Self {
            socket: match (socket, host) {
                (Some(socket), _) => Ok(socket.to_owned()),
                (None, Some(host)) => host.strip_prefix("unix://").map(PathBuf::from).ok_or(host),
                (None, None) => Ok(DEFAULT_SOCKET.into()),
            },
            client: Mutex::default(),
            starts: Arc::default(),
            outage: Mutex::default(),
            runtime_misses: Mutex::default(),
            images: Mutex::default(),
            has_events: AtomicBool::new(false),
            changes: watch::Sender::new(0),
            listed: Mutex::default(),
            execs: broadcast::Sender::new(64),
        }
    }

    pub(super) fn socket(&self) -> Option<&Path> {
        self.socket.as_deref().ok()
    }

    pub(super) fn outage(&self) -> Option<String> {
        let lacks_runtime = *lock(&self.runtime_misses) >= 2;
        lock(&self.outage)
            .clone()
            .or_else(|| lacks_runtime.then(|| "Docker gets no answer from containerd".to_owned()))
    }

    /// Returns the events about the containers of all compose projects from now on.
    pub(super) async fn events(
        &self,
    ) -> Result<impl Stream<Item = std::result::Result<EventMessage, ApiError>> + use<>> {
        let (docker, now_ms) = (self.connect().await?, clock::now().unix.0);
        let filter = |key: &str, value: &str| (key.to_owned(), vec![value.to_owned()]);
        let options = EventsOptions {
            // The request is sent later, so Docker repeats what happens until then.
            since: Some(format!("{}.{:03}000000", now_ms / 1000, now_ms % 1000)),
            filters: Some([filter("type", "container"), filter("label", PROJECT_LABEL)].into()),
            ..EventsOptions::default()
        };
        self.note_change();
        self.has_events.store(true, Ordering::Relaxed);
        Ok(docker.events(Some(options)))
    }

    pub(super) fn end_events(&self) {
        self.has_events.store(false, Ordering::Relaxed);
    }

    pub(super) fn has_events(&self) -> bool {
        self.has_events.load(Ordering::Relaxed)
    }

    pub(super) fn note_change(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub(super) fn hear_exec(&self, id: &str, has_succeeded: bool) {
        // Nobody waits for Docker's own health checks.
        let _ = self.execs.send((id.to_owned(), has_succeeded));
    }

    /// An engine that shuts down closes its socket before it stops its containers.
    pub(super) async fn accepts_connections(&self) -> bool {
        matches!(tokio::time::timeout(LIST_WITHIN, self.connect()).await, Ok(Ok(_)))
    }

    /// Like `list`, but Docker is asked only if something may have changed.
    pub(super) async fn recent_list(self: &Arc<Self>) -> Result<Vec<Container>> {
        let is_current = |(count, at, _): &(u64, BootMs, _)| {
            *count == *self.changes.borrow() && clock::now().boot.since(*at) < LIST_KEPT_FOR
        };
        let listed = lock(&self.listed).clone().filter(is_current);
        match listed.filter(|_| self.has_events() && lock(&self.outage).is_none()) {
            Some((.., containers)) => Ok(containers),
            None => self.list().await,
        }
    }

    /// Lists the containers of all compose projects, running or not.
    pub(super) async fn list(self: &Arc<Self>) -> Result<Vec<Container>> {
        let (engine, is_down) = (self.clone(), lock(&self.outage).is_some());
        // The request outlives the wait for it, so that a late answer still ends the outage.
        let request = tokio::spawn(async move {
            let (count, at) = (*engine.changes.borrow(), clock::now().boot);
            let listed = engine.request_list().await;
            *lock(&engine.listed) = listed.as_ref().ok().map(|containers| (count, at, containers.clone()));
            *lock(&engine.outage) = listed.as_ref().err().map(Error::sentence);
            listed
        });
        let after = if is_down { LIST_WHILE_DOWN_WITHIN } else { LIST_WITHIN };
        if let Ok(Ok(listed)) = tokio::time::timeout(after, request).await {
            return listed;
        }
        let slow = Error::DockerSlow {
            doing: "listing containers",
            after,
        };
        if !is_down {
            *lock(&self.outage) = Some(slow.sentence());
        }
        Err(slow)
    }

    async fn request_list(&self) -> Result<Vec<Container>> {
        let options = ListContainersOptions {
            all: true,
            filters: Some(HashMap::from([("label".to_owned(), vec![PROJECT_LABEL.to_owned()])])),
            ..ListContainersOptions::default()
        };
        let docker = self.client().await?;
        let listed = ask(
            "listing containers",
            ANSWER_WITHIN,
            docker.list_containers(Some(options)),
        )
        .await;
        // Docker may come back as another version.
        let listed = listed.inspect_err(|_| *lock(&self.client) = None)?;
        Ok(listed.into_iter().filter_map(container).collect())
    }

    pub(super) async fn inspect(&self, id: &str) -> Result<Details> {
        let docker = self.client().await?;
        let found = ask(
            "inspecting a container",
            ANSWER_WITHIN,
            docker.inspect_container(id, None),
        )
        .await?;
        let policy = found.host_config.and_then(|host| host.restart_policy?.name);
        let config = found.config.unwrap_or_default();
        let test = config.healthcheck.and_then(|check| check.test).unwrap_or_default();
        let shell = config.shell.unwrap_or_else(|| vec!["/bin/sh".into(), "-c".into()]);
        let is_generated = |name: &String| name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
        let mounts = found.mounts.into_iter().flatten();
        Ok(Details {
            anonymous_volumes: mounts
                .filter_map(|it| it.name.filter(is_generated).and(it.destination))
                .collect(),
            image_name: config
                .labels
                .and_then(|mut labels| labels.remove(IMAGE_LABEL))
                .or(config.image)
                .unwrap_or_default(),
            process: found.state.and_then(|state| Pid::from_raw(state.pid?.try_into().ok()?)),
            has_restart_policy: !matches!(
                policy,
                None | Some(RestartPolicyNameEnum::NO | RestartPolicyNameEnum::EMPTY)
            ),
            health_check: match test.split_first() {
                Some((kind, words)) if kind == "CMD" => words.to_vec(),
                Some((kind, words)) if kind == "CMD-SHELL" => [&shell, words].concat(),
                _ => Vec::new(),
            },
            stop_signal: config
                .stop_signal
                .as_deref()
                .and_then(signal_number)
                .unwrap_or(libc::SIGTERM),
            stop_within: config
                .stop_timeout
                .and_then(|s| Some(Duration::from_secs(s.try_into().ok()?))),
        })
    }

    pub(super) async fn remove_restart_policy(&self, id: &str) -> Result<()> {
        let update = ContainerUpdateBody {
            restart_policy: Some(RestartPolicy {
                name: Some(RestartPolicyNameEnum::NO),
                maximum_retry_count: None,
            }),
            ..ContainerUpdateBody::default()
        };
        let docker = self.client().await?;
        ask(
            "setting a restart policy",
            ANSWER_WITHIN,
            docker.update_container(id, update),
        )
        .await
    }

    /// Docker completes a start even if its client hangs up. The request therefore outlives a caller that is cancelled,
    /// and `is_starting` is true until it has been answered or is overdue. A later start is killed as a stray.
    pub(super) async fn start(&self, id: &str, within: Duration) -> Result<()> {
        let (docker, id, pending) = (self.client().await?, id.to_owned(), self.starts.clone());
        let request = tokio::spawn(async move {
            let mut request = std::pin::pin!(ask("starting a container", within, docker.start_container(&id, None)));
            let early = tokio::time::timeout(ANSWER_WITHIN, &mut request).await;
            drop(pending);
            match early {
                Ok(answer) => answer,
                Err(_) => request.await,
            }
        });
        let answer = request.await;
        self.note_change();
        answer.map_err(|error| Error::Io {
            doing: "starting a container".to_owned(),
            source: error.into(),
        })?
    }

    pub(super) fn is_starting(&self) -> bool {
        Arc::strong_count(&self.starts) > 1
    }

    /// Sends the container's stop signal, and SIGKILL after `grace`.
    pub(super) async fn stop(&self, id: &str, grace: Duration) -> Result<()> {
        let options = StopContainerOptions {
            t: grace.as_secs().try_into().ok(),
            signal: None,
        };
        let docker = self.client().await?;
        let request = docker.stop_container(id, Some(options));
        self.changed(ask("stopping a container", grace + ANSWER_WITHIN, request).await)
    }

    /// The event about a change may come after the answer.
    fn changed(&self, answer: Result<()>) -> Result<()> {
        self.note_change();
        unless_gone(answer)
    }

    pub(super) async fn kill(&self, id: &str) -> Result<()> {
        let docker = self.client().await?;
        self.changed(ask("killing a container", ANSWER_WITHIN, docker.kill_container(id, None)).await)
    }

    /// The container's volumes stay.
    pub(super) async fn remove(&self, id: &str) -> Result<()> {
        let (docker, options) = (
            self.client().await?,
            RemoveContainerOptions {
                force: true,
                ..RemoveContainerOptions::default()
            },
        );
        self.changed(
            ask(
                "removing a container",
                ANSWER_WITHIN,
                docker.remove_container(id, Some(options)),
            )
            .await,
        )
    }

    /// Returns each volume's `device`, by its name.
    pub(super) async fn volume_devices(&self) -> Result<HashMap<String, Option<String>>> {
        let docker = self.client().await?;
        let listed = ask(
            "listing volumes",
            ANSWER_WITHIN,
            docker.list_volumes(None::<ListVolumesOptions>),
        )
        .await?;
        let volumes = listed.volumes.into_iter().flatten();
        Ok(volumes.map(|mut it| (it.name, it.options.remove("device"))).collect())
    }

    /// A volume that is in use stays.
    pub(super) async fn remove_volume(&self, name: &str) -> Result<()> {
        let docker = self.client().await?;
        unless_gone(
            ask(
                "removing a volume",
                ANSWER_WITHIN,
                docker.remove_volume(name, None::<RemoveVolumeOptions>),
            )
            .await,
        )
    }

    /// Docker still lists its containers when containerd is dead, but can no longer tell containerd's version.
    pub(super) async fn check_runtime(&self) {
        let Ok(docker) = self.client().await else { return };
        let version = ask("asking for the version", ANSWER_WITHIN, docker.version()).await;
        let has_answered = version.is_ok_and(|version| {
            let has = |name: &str| version.components.iter().flatten().any(|part| part.name == name);
            // Only Docker calls itself "Engine". Other engines need no containerd.
            has("containerd") || !has("Engine")
        });
        let mut misses = lock(&self.runtime_misses);
        *misses = if has_answered { 0 } else { misses.saturating_add(1) };
    }

    /// Runs a command in a container, and returns whether it exited with 0. The caller sets the deadline.
    pub(super) async fn exec(&self, id: &str, command: &[String]) -> Result<bool> {
        const DOING: &str = "running a health check";
        let docker = self.client().await?;
        let config = ExecConfig {
            cmd: Some(command.to_vec()),
            ..ExecConfig::default()
        };
        let exec = ask(DOING, ANSWER_WITHIN, docker.create_exec(id, config)).await?.id;
        let detached = StartExecOptions {
            detach: true,
            ..StartExecOptions::default()
        };
        let mut ended = self.execs.subscribe();
        ask(DOING, ANSWER_WITHIN, docker.start_exec(&exec, Some(detached))).await?;
        loop {
            let event = async {
                loop {
                    if let Ok((id, has_succeeded)) = ended.recv().await
                        && id == exec
                    {
                        return has_succeeded;
                    }
                }
            };
            let patience = if self.has_events() {
                EXEC_POLL
            } else {
                EXEC_POLL_WITHOUT_EVENTS
            };
            if let Ok(has_succeeded) = tokio::time::timeout(patience, event).await {
                return Ok(has_succeeded);
            }
            let state = ask(DOING, ANSWER_WITHIN, docker.inspect_exec(&exec)).await?;
            if let (Some(false), Some(code)) = (state.running, state.exit_code) {
                return Ok(code == 0);
            }
        }
    }

    /// Docker is asked only once about each id.
    pub(super) async fn image_by_id(&self, id: &str) -> Result<Option<Image>> {
        let known = lock(&self.images).get(id).cloned();
        if known.is_some() {
            Ok(known)
        } else {
            self.image(id).await
        }
    }

    pub(super) async fn tag(&self, id: &str, name: &str) -> Result<()> {
        let options = TagImageOptions {
            repo: Some(name.to_owned()),
            ..TagImageOptions::default()
        };
        let docker = self.client().await?;
        ask("naming an image", ANSWER_WITHIN, docker.tag_image(id, Some(options))).await
    }

    /// Searches all images, including those that have lost their tag.
    pub(super) async fn image_with(&self, content: &str) -> Result<Option<Image>> {
        let options = ListImagesOptions {
            all: true,
            ..ListImagesOptions::default()
        };
        let docker = self.client().await?;
        for listed in ask("listing images", ANSWER_WITHIN, docker.list_images(Some(options))).await? {
            if let Some(image) = self
                .image_by_id(&listed.id)
                .await?
                .filter(|found| found.content == content)
            {
                return Ok(Some(image));
            }
        }
        Ok(None)
    }

    /// Returns `None` if this node has no image with this name or id.
    pub(super) async fn image(&self, name: &str) -> Result<Option<Image>> {
        let docker = self.client().await?;
        match ask("inspecting an image", ANSWER_WITHIN, docker.inspect_image(name)).await {
            Ok(found) => {
                let image = image(found);
                lock(&self.images).insert(image.id.clone(), image.clone());
                Ok(Some(image))
            }
            Err(error) if status_of(&error) == Some(NOT_FOUND) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn client(&self) -> Result<Docker> {
        if let Some(docker) = &*lock(&self.client) {
            return Ok(docker.clone());
        }
        let docker = self.connect().await?;
        Ok(lock(&self.client).insert(docker).clone())
    }

    async fn connect(&self) -> Result<Docker> {
        let socket = self
            .socket
            .as_ref()
            .map_err(|host| Error::DockerHost { host: host.clone() })?;
        let connect = async {
            let docker = Docker::connect_with_unix(&socket.to_string_lossy(), CLIENT_TIMEOUT_S, API_DEFAULT_VERSION)?;
            docker.negotiate_version().await
        };
        ask("connecting", ANSWER_WITHIN, connect).await
    }
}

async fn ask<T>(
    doing: &'static str,
    within: Duration,
    request: impl Future<Output = std::result::Result<T, ApiError>>,
) -> Result<T> {
    match tokio::time::timeout(within, request).await {
        Ok(answer) => answer.map_err(|source| Error::Docker {
            doing,
            source: Box::new(source),
        }),
        Err(_) => Err(Error::DockerSlow { doing, after: within }),
    }
}

fn status_of(error: &Error) -> Option<u16> {
    let Error::Docker { source, .. } = error else {
        return None;
    };
    match **source {
        ApiError::DockerResponseServerError { status_code, .. } => Some(status_code),
        _ => None,
    }
}

/// Accepts the answer that the container no longer exists or no longer runs.
pub(super) fn unless_gone(answer: Result<()>) -> Result<()> {
    match answer {
        Err(error) if matches!(status_of(&error), Some(NOT_FOUND | CONFLICT)) => Ok(()),
        answer => answer,
    }
}

/// Returns true if Docker has answered with an error, as opposed to not answering.
pub(super) fn is_refusal(error: &Error) -> bool {
    status_of(error).is_some()
}

/// The hash is stored and compared between releases, so its input must not change.
fn image(found: ImageInspect) -> Image {
    let config = found.config.unwrap_or_default();
    let content = ImageContent {
        layers: found.root_fs.and_then(|root| root.layers).unwrap_or_default(),
        environment: config.env.unwrap_or_default(),
        entrypoint: config.entrypoint.unwrap_or_default(),
        command: config.cmd.unwrap_or_default(),
        user: config.user.unwrap_or_default(),
        directory: config.working_dir.unwrap_or_default(),
        labels: BTreeMap::from_iter(config.labels.unwrap_or_default()),
    };
    let labels = &content.labels;
    Image {
        id: found.id.unwrap_or_default(),
        content: content.digest(),
        version: (labels
            .get("version")
            .or(labels.get("org.opencontainers.image.version"))
            .cloned())
        .unwrap_or_default(),
    }
}

/// Reads a stop signal as Docker does: a number, or a name with or without `SIG`.
fn signal_number(name: &str) -> Option<i32> {
    let name = name.to_ascii_uppercase();
    Some(match name.trim_start_matches("SIG") {
        "HUP" => libc::SIGHUP,
        "INT" => libc::SIGINT,
        "QUIT" => libc::SIGQUIT,
        "KILL" => libc::SIGKILL,
        "USR1" => libc::SIGUSR1,
        "USR2" => libc::SIGUSR2,
        "TERM" => libc::SIGTERM,
        "WINCH" => libc::SIGWINCH,
        "PWR" => libc::SIGPWR,
        other => match other.strip_prefix("RTMIN+") {
            Some(offset) => libc::SIGRTMIN().checked_add(offset.parse().ok()?)?,
            None => other.parse().ok()?,
        },
    })
}

/// Returns what the labels of a container tell about it.
pub(super) fn labelled(id: String, mut labels: HashMap<String, String>) -> Option<Container> {
    let is_one_off = labels.get("com.docker.compose.oneoff").is_some_and(|it| it == "True");
    let files =
        ["config_files", "environment_file"].map(|key| labels.remove(&format!("com.docker.compose.project.{key}")));
    Some(Container {
        id,
        definition: labels.remove(DEFINITION_LABEL),
        project: labels.remove(PROJECT_LABEL)?,
        service: labels.remove("com.docker.compose.service").filter(|_| !is_one_off),
        files: files
            .iter()
            .flatten()
            .flat_map(|list| list.split_terminator(','))
            .map(str::to_owned)
            .collect(),
        name: String::new(),
        state: State::Created,
        image_id: String::new(),
        ports: Vec::new(),
    })
}

fn container(summary: ContainerSummary) -> Option<Container> {
    let published = |port: PortSummary| {
        Some(Listener {
            udp: port.typ == Some(PortSummaryTypeEnum::UDP),
            address: port.ip?,
            port: port.public_port?.into(),
            of_pbx: true,
        })
    };
    Some(Container {
        ports: summary.ports.into_iter().flatten().filter_map(published).collect(),
        name: summary
            .names
            .iter()
            .flatten()
            .map(|name| name.trim_start_matches('/'))
            .find(|name| !name.contains('/'))
            .unwrap_or_default()
            .to_owned(),
        image_id: summary.image_id.unwrap_or_default(),
        state: State::parse(summary.state?.as_ref(), &summary.status.unwrap_or_default()),
        ..labelled(summary.id?, summary.labels?)?
    })
}
