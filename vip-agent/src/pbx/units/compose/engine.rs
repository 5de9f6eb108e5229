//! Makes a Compose unit's requests to the Docker Engine API. The state machine in `owner` sets their deadlines.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use std::time::Duration;

use bollard::errors::Error as ApiError;
use bollard::exec::StartExecOptions;
use bollard::models::{
    ContainerCreateBody, ContainerInspectResponse, ContainerSummary, ContainerUpdateBody, ExecConfig, ImageInspect,
    PortSummary, PortSummaryTypeEnum, RestartPolicy, RestartPolicyNameEnum,
};
use bollard::query_parameters::{
    CreateContainerOptions, EventsOptions, InspectImageOptions, ListContainersOptions, ListImagesOptions,
    ListVolumesOptions, RemoveContainerOptions, RemoveImageOptions, RemoveVolumeOptions, StopContainerOptions,
    TagImageOptions,
};
use bollard::{API_DEFAULT_VERSION, Docker};
use futures::{Stream, TryStreamExt as _, future};
use holdfast_health::status::parity::OpenFiles;
use holdfast_proto::control::Listener;
use holdfast_system::docker::ImageContent;
use tokio::sync::mpsc;
use tracing::info;

use super::calls::{Answer, Cause, Details, Event, Failure, Image, Request};
use super::container::{Container, IMAGE_LABEL, PROJECT_LABEL, State};
use crate::error::Error;
use crate::pbx::units::setting::Setting;
use crate::pbx::units::systemd::{self, Systemd};

/// systemd starts Docker when somebody connects to one of these.
const ACTIVATING_SOCKETS: [&str; 2] = ["/run/docker.sock", "/var/run/docker.sock"];
/// The client's own timeout is set beyond every deadline of the owner's.
const CLIENT_TIMEOUT_S: u64 = 2 * 3600;
const NOT_FOUND: u16 = 404;
const CONFLICT: u16 = 409;

type Api<T> = Result<T, ApiError>;

pub(super) struct Engine {
    /// Docker's socket, or `None` if `DOCKER_HOST` names no Unix socket.
    socket: Option<PathBuf>,
    /// The service that a connection would start.
    service: Option<Systemd>,
    client: Setting<Option<Docker>>,
}

impl Engine {
    pub(super) fn new(config: &holdfast_config::Compose) -> Self {
        let socket = holdfast_config::preflight::docker_socket(config);
        let is_activating = ACTIVATING_SOCKETS
            .iter()
            .any(|path| socket.as_deref() == Some(Path::new(path)));
        Self {
            socket,
            service: (is_activating && systemd::is_booted()).then(|| Systemd::new("docker.service")),
            client: Setting::new(None),
        }
    }

    /// Makes one request. For `Request::Follow`, it sends each of Docker's events to `events`.
    pub(super) async fn request(
        self: Arc<Self>,
        request: Request,
        events: mpsc::UnboundedSender<Event>,
    ) -> Result<Answer, Failure> {
        let host = || {
            Error::DockerHost {
                host: std::env::var("DOCKER_HOST").unwrap_or_default(),
            }
            .sentence()
        };
        let socket = self.socket.as_ref().ok_or_else(host)?;
        let doing = request.doing();
        // A connection would make systemd start Docker again.
        if let Some(service) = &self.service
            && service.is_stopped_on_purpose().await
        {
            return Err("somebody has stopped docker.service".to_owned().into());
        }
        // A replay follows each gap in the events. Docker may have come back as another version, so the API version is
        // negotiated again.
        let known = Option::clone(&self.client.get()).filter(|_| !matches!(request, Request::Replay(..)));
        let answer = async {
            let docker = match known {
                Some(docker) => docker,
                None => {
                    let docker =
                        Docker::connect_with_unix(&socket.to_string_lossy(), CLIENT_TIMEOUT_S, API_DEFAULT_VERSION)?;
                    docker
                        .negotiate_version()
                        .await
                        .inspect(|docker| self.client.set(Some(docker.clone())))?
                }
            };
            perform(&docker, request, &events).await
        };
        answer.await.map_err(|source| Failure {
            cause: status_of(&source).map_or(Cause::Other, |_| Cause::Refused),
            why: Error::Docker {
                doing,
                source: source.into(),
            }
            .sentence(),
        })
    }
}

async fn perform(docker: &Docker, request: Request, sink: &mpsc::UnboundedSender<Event>) -> Api<Answer> {
    Ok(match request {
        Request::List => Answer::Containers(
            list(docker, "label", PROJECT_LABEL)
                .await?
                .into_iter()
                .filter_map(container)
                .collect(),
        ),
        Request::Replay(from, until) => Answer::Events(events(docker, from, Some(until)).try_collect().await?),
        Request::Follow(from) => Answer::Done(
            events(docker, from, None)
                .try_for_each(|event| {
                    drop(sink.send(event));
                    future::ok(())
                })
                .await?,
        ),
        Request::Version => {
            let parts = docker.version().await?.components.unwrap_or_default();
            let has = |name: &str| parts.iter().any(|part| part.name == name);
            // Only Docker calls itself "Engine". Other engines need no containerd.
            Answer::Flag(has("Engine").then(|| has("containerd")))
        }
        Request::Inspect(id) => Answer::Details(details(docker.inspect_container(&id, None).await?).into()),
        Request::RemoveRestartPolicy(id) => {
            let restart_policy = Some(RestartPolicy {
                name: Some(RestartPolicyNameEnum::NO),
                maximum_retry_count: None,
            });
            let update = ContainerUpdateBody {
                restart_policy,
                ..Default::default()
            };
            unless_gone(docker.update_container(&id, update).await)?
        }
        Request::Start(id) => Answer::Done(docker.start_container(&id, None).await.map(drop)?),
        Request::Stop(id, grace) => {
            let options = StopContainerOptions {
                t: grace.as_secs().try_into().ok(),
                signal: None,
            };
            unless_gone(docker.stop_container(&id, Some(options)).await.map(drop))?
        }
        Request::Kill(id) => unless_gone(docker.kill_container(&id, None).await)?,
        Request::Remove(id) => remove(docker, &id, false)
            .await
            .inspect(|_| info!("removed the container {id:.12}"))?,
        Request::Exec(id, command) => Answer::Id(exec(docker, &id, command).await?),
        Request::ExecResult(id) => {
            let state = docker.inspect_exec(&id).await?;
            Answer::Flag(
                state
                    .exit_code
                    .filter(|_| state.running == Some(false))
                    .map(|code| code == 0),
            )
        }
        Request::Image(name) => match docker.inspect_image(&name, None::<InspectImageOptions>).await {
            Err(error) if status_of(&error) == Some(NOT_FOUND) => Answer::Image(None),
            // Docker before 29.1.2 describes an image whose pull has skipped a layer as empty. Nothing can be told
            // about it.
            Err(ApiError::JsonDataError { .. }) => Answer::Image(None),
            found => Answer::Image(Some(image(found?))),
        },
        Request::HasNetwork(name) => match docker.inspect_network(&name, None).await {
            Err(error) if status_of(&error) == Some(NOT_FOUND) => Answer::Flag(Some(false)),
            found => found.map(|_| Answer::Flag(Some(true)))?,
        },
        Request::Images => {
            let all = docker
                .list_images(Some(ListImagesOptions {
                    all: true,
                    ..Default::default()
                }))
                .await?;
            Answer::Images(all.into_iter().map(|image| (image.id, image.repo_tags)).collect())
        }
        Request::Tag(id, name) => {
            info!("giving the name {name} to the image that belongs to the data");
            let options = TagImageOptions {
                repo: Some(name),
                tag: None,
            };
            Answer::Done(docker.tag_image(&id, Some(options)).await?)
        }
        Request::RemoveImage(id, names) => Answer::Done(remove_image(docker, &id, &names).await?),
        Request::TryImage(id) => try_image(docker, id).await?,
        Request::Volumes => {
            let all = docker
                .list_volumes(None::<ListVolumesOptions>)
                .await?
                .volumes
                .into_iter()
                .flatten();
            Answer::Volumes(
                all.map(|mut volume| (volume.name, volume.options.remove("device")))
                    .collect(),
            )
        }
        Request::RemoveVolume(name) => {
            info!("replacing the volume {name}, whose device has changed");
            unless_gone(docker.remove_volume(&name, None::<RemoveVolumeOptions>).await)?
        }
    })
}

fn filters(pairs: &[(&str, &str)]) -> HashMap<String, Vec<String>> {
    pairs
        .iter()
        .map(|&(key, value)| (key.to_owned(), vec![value.to_owned()]))
        .collect()
}

async fn list(docker: &Docker, key: &str, value: &str) -> Api<Vec<ContainerSummary>> {
    docker
        .list_containers(Some(ListContainersOptions {
            all: true,
            filters: Some(filters(&[(key, value)])),
            ..Default::default()
        }))
        .await
}

fn events(docker: &Docker, from_ms: u64, until_ms: Option<u64>) -> impl Stream<Item = Api<Event>> {
    let time = |ms: u64| format!("{}.{:03}000000", ms / 1000, ms % 1000);
    let options = EventsOptions {
        since: Some(time(from_ms)),
        until: until_ms.map(time),
        filters: Some(filters(&[("type", "container"), ("label", PROJECT_LABEL)])),
    };
    docker.events(Some(options)).map_ok(|message| {
        let actor = message.actor.unwrap_or_default();
        Event {
            action: message.action.unwrap_or_default(),
            id: actor.id.unwrap_or_default(),
            attributes: actor.attributes.unwrap_or_default(),
        }
    })
}

async fn exec(docker: &Docker, container: &str, command: Vec<String>) -> Api<String> {
    let config = ExecConfig {
        cmd: Some(command),
        ..Default::default()
    };
    let id = docker.create_exec(container, config).await?.id;
    let options = StartExecOptions {
        detach: true,
        ..Default::default()
    };
    docker.start_exec(&id, Some(options)).await?;
    Ok(id)
}

async fn remove(docker: &Docker, container: &str, with_volumes: bool) -> Api<Answer> {
    let options = RemoveContainerOptions {
        force: true,
        v: with_volumes,
        link: false,
    };
    unless_gone(docker.remove_container(container, Some(options)).await)
}

/// Removes an image by its names, unless a container uses it. That is checked first, because Docker itself would remove
/// all but the last name of an image that is in use.
async fn remove_image(docker: &Docker, id: &str, names: &[String]) -> Api<()> {
    if list(docker, "ancestor", id).await?.is_empty() {
        for name in names {
            // Somebody may have moved the name meanwhile.
            if docker
                .inspect_image(name, None::<InspectImageOptions>)
                .await?
                .id
                .as_deref()
                == Some(id)
            {
                info!("removing the old image {name}");
                docker.remove_image(name, None::<RemoveImageOptions>, None).await?;
            }
        }
    }
    Ok(())
}

/// Checks that an image is usable, by creating a container from it and removing that again.
async fn try_image(docker: &Docker, id: String) -> Api<Answer> {
    let name = format!("holdfast-trial-{:.12}", id.trim_start_matches("sha256:"));
    remove(docker, &name, true).await?;
    let options = CreateContainerOptions {
        name: Some(name.clone()),
        ..Default::default()
    };
    let body = ContainerCreateBody {
        image: Some(id),
        cmd: Some(vec!["never-started".to_owned()]),
        network_disabled: Some(true),
        ..Default::default()
    };
    docker.create_container(Some(options), body).await?;
    remove(docker, &name, true).await
}

fn status_of(error: &ApiError) -> Option<u16> {
    match error {
        ApiError::DockerResponseServerError { status_code, .. } => Some(*status_code),
        _ => None,
    }
}

/// Accepts the answer that the container no longer exists or no longer runs.
fn unless_gone(answer: Api<()>) -> Api<Answer> {
    match answer {
        Err(error) if matches!(status_of(&error), Some(NOT_FOUND | CONFLICT)) => Ok(Answer::Done(())),
        answer => answer.map(Answer::Done),
    }
}

fn details(found: ContainerInspectResponse) -> Details {
    let host = found.host_config.unwrap_or_default();
    let policy = host.restart_policy.and_then(|policy| policy.name);
    // Docker adds its present `default-ulimits` to the container's own, and writes "unlimited" as -1.
    let mut limits = host.ulimits.into_iter().flatten();
    let open_files = limits
        .find(|limit| limit.name.as_deref() == Some("nofile"))
        .map(|limit| {
            let [soft, hard] =
                [limit.soft, limit.hard].map(|number| number.unwrap_or(0).try_into().unwrap_or(u64::MAX));
            OpenFiles::new(soft, hard)
        });
    let config = found.config.unwrap_or_default();
    let test = config.healthcheck.and_then(|check| check.test).unwrap_or_default();
    let shell = config.shell.unwrap_or_else(|| vec!["/bin/sh".into(), "-c".into()]);
    let is_generated = |name: &String| name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let mounts = found.mounts.into_iter().flatten();
    Details {
        open_files,
        anonymous_volumes: mounts
            .filter_map(|mount| mount.name.filter(is_generated).and(mount.destination))
            .collect(),
        image_name: config
            .labels
            .and_then(|mut labels| labels.remove(IMAGE_LABEL))
            .or(config.image)
            .unwrap_or_default(),
        process: found
            .state
            .and_then(|state| state.pid?.try_into().ok())
            .filter(|pid| *pid > 0),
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
    }
}

/// Converts the inspection of an image. The hash of its content is stored and compared between releases, so its input
/// must not change.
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
        ..Container::labelled(summary.id?, summary.labels?)?
    })
}
