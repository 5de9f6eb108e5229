//! The vendor's script, which knows nothing of Holdfast. An error ends it, and nothing is restored.

use std::sync::Arc;

use holdfast_fake_docker::Refusal;
use parking_lot::Mutex;
use serde_json::Value;

use super::machine::{FILE, Machine, SERVICES};

const INIT_FILE: &str = "/opt/pbx/init.yml";
const INIT_SERVICES: [&str; 2] = ["database", "initdt"];
pub(super) const HALF_CONVERTED: &str = "half";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Stop,
    /// The operator works on the stopped PBX.
    Wait,
    Start,
    Down,
    Pull,
    BeginConversion,
    Convert,
    EndConversion,
    Up,
}

pub(super) const STOP: &[Step] = &[Step::Stop, Step::Wait];
pub(super) const RESTART: &[Step] = &[Step::Stop, Step::Start];
pub(super) const RECREATE: &[Step] = &[Step::Down, Step::Up];
pub(super) const UPGRADE: &[Step] = &[
    Step::Down,
    Step::Pull,
    Step::BeginConversion,
    Step::Convert,
    Step::EndConversion,
    Step::Up,
];

/// The replicated data.
pub(super) struct Data {
    pub version: String,
    /// The node whose writes succeed.
    pub writer: Option<usize>,
}

#[derive(Clone)]
pub(super) struct Vendor {
    pub node: usize,
    pub machine: Arc<Machine>,
    pub data: Arc<Mutex<Data>>,
    pub release: String,
}

impl Vendor {
    pub(super) async fn play(self, steps: &'static [Step]) -> Result<(), Refusal> {
        let docker = &self.machine.docker;
        for step in steps {
            println!("{} vendor: {step:?}", *self.machine.clock.borrow());
            // Each command of Compose begins with a list of the containers.
            self.machine.list().await;
            match step {
                Step::Stop | Step::Down => self.stop(&SERVICES, *step == Step::Down).await?,
                Step::Wait => docker.sleep(8000).await,
                Step::Start => self.start(&SERVICES).await?,
                Step::Pull => {
                    docker.sleep(2000).await;
                    docker.state().load("pbx:22", &self.release, true);
                }
                Step::BeginConversion => self.up(INIT_FILE, &INIT_SERVICES).await?,
                Step::Convert => self.convert().await?,
                Step::EndConversion => self.stop(&INIT_SERVICES, true).await?,
                Step::Up => {
                    self.machine.file.lock().clone_from(&self.release);
                    self.up(FILE, &SERVICES).await?;
                }
            }
        }
        Ok(())
    }

    pub(super) async fn remove_converter(self) -> Result<(), Refusal> {
        let is_left = |name: &&str| {
            self.machine
                .docker
                .state()
                .container(name)
                .is_ok_and(|container| container.config.to_string().contains(INIT_FILE))
        };
        self.stop(&Vec::from_iter(INIT_SERVICES.into_iter().filter(is_left)), true)
            .await
    }

    async fn stop(&self, services: &[&str], removes: bool) -> Result<(), Refusal> {
        for name in services.iter().rev() {
            self.machine.docker.ready().await?;
            // Compose passes over a container that is stopped or gone.
            let _ = self.machine.docker.stop(name, 10_000).await;
            self.machine.docker.ready().await?;
            let _ = removes.then(|| self.machine.docker.state().remove(name));
        }
        Ok(())
    }

    async fn up(&self, file: &str, services: &[&str]) -> Result<(), Refusal> {
        for name in services {
            self.machine.create(file, name, &Value::Null).await?;
        }
        self.start(services).await
    }

    /// The others wait for the database's health check, which Docker runs after three seconds.
    async fn start(&self, services: &[&str]) -> Result<(), Refusal> {
        for name in services {
            self.machine.docker.containerd_ready().await?;
            if self
                .machine
                .docker
                .state()
                .start(name)
                .is_err_and(|refusal| refusal != Refusal::Unchanged)
            {
                return Err(Refusal::NotFound);
            }
            self.work(name, if *name == SERVICES[0] { 3000 } else { 100 }).await?;
        }
        Ok(())
    }

    /// Lets a container work for this long. It waits while it is frozen or cannot write, and fails if it is killed.
    async fn work(&self, name: &str, ms: u64) -> Result<(), Refusal> {
        let mut left = ms / 50;
        while left > 0 {
            self.machine.docker.sleep(50).await;
            let mut state = self.machine.docker.state();
            let is_frozen = Some(state.container(name)?)
                .filter(|container| container.has_processes)
                .ok_or(Refusal::Failed)?
                .is_frozen;
            left -= u64::from(!is_frozen && !state.is_paused() && self.data.lock().writer == Some(self.node));
        }
        Ok(())
    }

    async fn convert(&self) -> Result<(), Refusal> {
        let docker = &self.machine.docker;
        let name = INIT_SERVICES[1];
        docker.containerd_ready().await?;
        docker
            .state()
            .emit(name, "exec_start: convert", &[("execID", "vendor")]);
        for version in [HALF_CONVERTED, &self.release] {
            self.work(name, 700).await?;
            version.clone_into(&mut self.data.lock().version);
        }
        docker
            .state()
            .emit(name, "exec_die", &[("execID", "vendor"), ("exitCode", "0")]);
        Ok(())
    }
}
