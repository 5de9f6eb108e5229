//! The requests to the Docker Engine API. Each one has a deadline.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bollard::errors::Error as ApiError;
use bollard::exec::StartExecOptions;
use bollard::models::{ContainerSummary, ContainerUpdateBody, ExecConfig, RestartPolicy, RestartPolicyNameEnum};
use bollard::query_parameters::{ListContainersOptions, StopContainerOptions};
use bollard::{API_DEFAULT_VERSION, Docker};
use rustix::process::Pid;

use super::container::{Container, State};
use super::lock;
use crate::error::{Error, Result};

const DEFAULT_SOCKET: &str = "/var/run/docker.sock";
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// The client's own timeout is set beyond every deadline that is used here.
const CLIENT_TIMEOUT_S: u64 = 2 * 3600;
const EXEC_POLL: Duration = Duration::from_millis(50);
const PROJECT_LABEL: &str = "com.docker.compose.project";
const NOT_FOUND: u16 = 404;
const CONFLICT: u16 = 409;

pub(super) struct Engine {
    /// The error is a `DOCKER_HOST` that names no Unix socket.
    socket: std::result::Result<PathBuf, String>,
    client: Mutex<Option<Docker>>,
    /// Each unanswered request to start a container holds a clone.
    starts: Arc<()>,
}

/// What Docker tells only about a single container.
#[derive(Debug, Clone)]
pub(super) struct Details {
    pub process: Option<Pid>,
    pub has_restart_policy: bool,
    /// The command of the container's health check. It is empty if there is none.
    pub health_check: Vec<String>,
    /// The service's `stop_grace_period`.
    pub stop_within: Option<Duration>,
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
        }
    }

    pub(super) fn socket(&self) -> Option<&Path> {
        self.socket.as_deref().ok()
    }

    /// Lists the containers of all compose projects, running or not.
    pub(super) async fn list(&self) -> Result<Vec<Container>> {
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
        Ok(Details {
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
    /// and `is_starting` is true until it has been answered.
    pub(super) async fn start(&self, id: &str, within: Duration) -> Result<()> {
        let (docker, id, pending) = (self.client().await?, id.to_owned(), self.starts.clone());
        let request = tokio::spawn(async move {
            let _pending = pending;
            ask("starting a container", within, docker.start_container(&id, None)).await
        });
        request.await.map_err(|error| Error::Io {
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
        unless_gone(ask("stopping a container", grace + ANSWER_WITHIN, request).await)
    }

    pub(super) async fn kill(&self, id: &str) -> Result<()> {
        let docker = self.client().await?;
        unless_gone(ask("killing a container", ANSWER_WITHIN, docker.kill_container(id, None)).await)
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
        ask(DOING, ANSWER_WITHIN, docker.start_exec(&exec, Some(detached))).await?;
        loop {
            tokio::time::sleep(EXEC_POLL).await;
            let state = ask(DOING, ANSWER_WITHIN, docker.inspect_exec(&exec)).await?;
            if let (Some(false), Some(code)) = (state.running, state.exit_code) {
                return Ok(code == 0);
            }
        }
    }

    /// The id of the image that has this name, or `None` if this node has no such image.
    pub(super) async fn image_id(&self, name: &str) -> Result<Option<String>> {
        let docker = self.client().await?;
        match ask("inspecting an image", ANSWER_WITHIN, docker.inspect_image(name)).await {
            Ok(image) => Ok(image.id),
            Err(error) if status_of(&error) == Some(NOT_FOUND) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn client(&self) -> Result<Docker> {
        if let Some(docker) = &*lock(&self.client) {
            return Ok(docker.clone());
        }
        let socket = self
            .socket
            .as_ref()
            .map_err(|host| Error::DockerHost { host: host.clone() })?;
        let connect = async {
            let docker = Docker::connect_with_unix(&socket.to_string_lossy(), CLIENT_TIMEOUT_S, API_DEFAULT_VERSION)?;
            docker.negotiate_version().await
        };
        let docker = ask("connecting", ANSWER_WITHIN, connect).await?;
        Ok(lock(&self.client).insert(docker).clone())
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

fn container(summary: ContainerSummary) -> Option<Container> {
    let mut labels = summary.labels?;
    let is_one_off = labels.get("com.docker.compose.oneoff").is_some_and(|it| it == "True");
    let files = labels.remove("com.docker.compose.project.config_files");
    Some(Container {
        id: summary.id?,
        project: labels.remove(PROJECT_LABEL)?,
        service: labels.remove("com.docker.compose.service").filter(|_| !is_one_off),
        files: files
            .iter()
            .flat_map(|list| list.split(','))
            .map(str::to_owned)
            .collect(),
        state: State::parse(summary.state?.as_ref(), &summary.status.unwrap_or_default()),
    })
}
