//! A simulated server: a fake engine, the kernel's view of its containers, its compose file and the Compose program.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use holdfast_fake_docker::{Clock, Container, Docker, Refusal, sleep_until};
use parking_lot::Mutex;
use serde_json::{Value, json};
use vip_agent_core::{BootMs, Now, UnixMs};

use crate::pbx::units::compose::calls::{Answer, Call, Failure, Files, Processes, Up};
use crate::pbx::units::compose::host::Host;
use crate::pbx::units::compose::owner::{Handover, Settings};
use crate::pbx::units::compose::project::Project;

pub(super) const FILE: &str = "/opt/pbx/main.yml";
/// In the order of their start. The last one is not critical.
pub(super) const SERVICES: [&str; 3] = ["database", "calls", "voicemail"];
const TEXT: &str = "
name: pbx
services:
  database: {image: 'db:14', container_name: database}
  calls: {image: 'pbx:22', container_name: calls, depends_on: {database: {condition: service_healthy}}}
  voicemail: {image: 'pbx:22', container_name: voicemail, depends_on: [calls]}
";

pub(super) struct Machine {
    pub docker: Arc<Docker>,
    pub socket: PathBuf,
    pub clock: Clock,
    /// The release whose script has written the compose file.
    pub file: Mutex<String>,
    pub handover: Mutex<Handover>,
}

impl Machine {
    pub(super) fn change(&self, is_chosen: impl Fn(&String) -> bool, change: impl Fn(&mut Container)) {
        self.docker
            .state()
            .containers
            .iter_mut()
            .filter(|container| container.has_processes && is_chosen(&container.id))
            .for_each(change);
    }

    /// Takes as long as a list of the containers.
    pub(super) async fn list(&self) {
        let takes_ms = self.docker.state().list_takes_ms;
        self.docker.sleep(takes_ms).await;
    }

    /// Replaces a service's container as Compose does. `overrides` is the agent's entry for that service, or null.
    pub(super) async fn create(&self, file: &str, service: &str, overrides: &Value) -> Result<(), Refusal> {
        let mut labels = overrides["labels"].clone();
        for (key, value) in [
            ("project", "pbx"),
            ("service", service),
            ("project.config_files", file),
            ("config-hash", "1"),
        ] {
            labels[format!("com.docker.compose.{key}")] = json!(value);
        }
        let is_database = service == SERVICES[0];
        let config = json!({
            "Image": overrides["image"].as_str().unwrap_or(if is_database { "db:14" } else { "pbx:22" }),
            "Labels": labels,
            "Healthcheck": is_database.then(|| json!({"Test": ["CMD", "check"]})),
            "HostConfig": {"RestartPolicy": {"Name": overrides["restart"].as_str().unwrap_or("always")}},
        });
        self.docker.sleep(150).await;
        self.docker.containerd_ready().await?;
        let _ = self.docker.stop(service, 10_000).await;
        let mut state = self.docker.state();
        // The old container stays if the new one cannot be created.
        if state.image(config["Image"].as_str().unwrap())?.is_unpacked {
            let _ = state.remove(service);
        }
        state.create(service, config).map(drop)
    }

    async fn up(&self, up: Up) -> Result<(), Refusal> {
        let overrides: Value = serde_json::from_str(&up.overrides).unwrap();
        self.list().await;
        for service in &up.services {
            self.create(FILE, service, &overrides["services"][service]).await?;
        }
        Ok(())
    }
}

impl Host for Machine {
    fn now(&self) -> Now {
        let ms = *self.clock.borrow();
        Now {
            boot: BootMs(ms),
            unix: UnixMs(ms),
        }
    }

    fn sleep_until(&self, at: BootMs) -> BoxFuture<'static, ()> {
        sleep_until(self.clock.clone(), at.0).boxed()
    }

    fn read_cgroups(&self, containers: &[(String, Option<i32>)]) -> BTreeMap<String, Processes> {
        let mut state = self.docker.state();
        let mut is_alive = |id: &str| state.container(id).is_ok_and(|container| container.has_processes);
        containers
            .iter()
            .map(|(id, _)| {
                (
                    id.clone(),
                    if is_alive(id) {
                        Processes::Alive
                    } else {
                        Processes::Ended
                    },
                )
            })
            .collect()
    }

    fn kill(&self, containers: &[String]) {
        self.change(
            |id| containers.contains(id),
            |container| (container.has_processes, container.is_frozen) = (false, false),
        );
    }

    fn cgroups(&self, containers: &[String]) -> Option<Vec<PathBuf>> {
        let mut state = self.docker.state();
        let alive = containers
            .iter()
            .filter(|id| state.container(id).is_ok_and(|container| container.has_processes));
        Some(Vec::from_iter(alive.map(PathBuf::from))).filter(|all| !all.is_empty())
    }

    fn inherited(&self) -> Handover {
        self.handover.lock().clone()
    }

    fn hand_over(&self, handover: &Handover) {
        self.docker.state().traffic += 1;
        self.handover.lock().clone_from(handover);
    }

    fn call(self: Arc<Self>, call: Call, _: Arc<Settings>) -> BoxFuture<'static, Result<Answer, Failure>> {
        Box::pin(async move {
            Ok(match call {
                Call::IsShuttingDown => Answer::Flag(Some(false)),
                Call::ReadFiles => Answer::Files(Files {
                    paths: vec![FILE.into()],
                    digest: self.file.lock().clone(),
                    ..Files::default()
                }),
                Call::Resolve(_) => {
                    self.docker.sleep(150).await;
                    Answer::Project((Project::parse(TEXT, "pbx")?.into(), TEXT.into()))
                }
                Call::Review(_) => Answer::Remarks(holdfast_config::compose::Remarks::default()),
                Call::Up(up) => Answer::Done(
                    self.up(up)
                        .await
                        .map_err(|refusal| format!("Compose has failed: {refusal:?}"))?,
                ),
                Call::Exists(_) | Call::Docker(_) | Call::ReadCgroups(_) => unreachable!(),
            })
        })
    }
}
