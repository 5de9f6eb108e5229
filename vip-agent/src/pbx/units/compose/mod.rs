//! A unit that is a Docker Compose project.
//!
//! The state machine in `owner` makes all decisions, without I/O. One task, the `driver`, makes its calls to Docker's
//! `engine` and to the `host`. This module has the handle through which the unit's runner commands that task. Fencing
//! does not wait for the task: the handle itself kills or freezes the containers through their cgroups.

mod calls;
mod cgroups;
mod container;
mod conversion;
mod driver;
mod engine;
mod host;
mod kind;
mod owner;
mod pins;
mod process;
mod project;
mod requests;
mod saved;
#[cfg(test)]
mod simulation;

use std::path::PathBuf;
use std::sync::Arc;

use holdfast_config::Unit;
use holdfast_proto::control::Listener;
use tokio::sync::{mpsc, oneshot, watch};
use vip_agent_core::{Check, Goal, Intervention, ServiceSeen};

use self::container::Container;
use self::driver::{Driver, Message, Published};
use self::engine::Engine;
use self::host::{Host, Server};
use self::owner::{Command, Reply};
use super::{ClusterView, Environment, UnitContext};
use crate::error::{Error, Result};
use crate::pbx::software::Surveyed;

/// The handle of a Compose unit. The unit's task ends when this is dropped.
pub(crate) struct Compose {
    host: Arc<dyn Host>,
    messages: mpsc::UnboundedSender<Message>,
    published: watch::Receiver<Published>,
    cluster: Arc<ClusterView>,
}

impl Compose {
    /// Must be called inside a runtime.
    pub(crate) fn new(
        unit: &Unit,
        config: &holdfast_config::Compose,
        environment: Environment,
        context: &UnitContext,
    ) -> Self {
        let engine = Engine::new(config);
        let host = Server::new(&unit.name, config, environment, &context.run);
        let (this, driver) = Driver::new(unit, config, context, engine, Arc::new(host));
        tokio::spawn(driver.run());
        this
    }

    fn send(&self, message: Message) {
        // Sending fails if the task has ended, which `ask` reports for the next command.
        let _ = self.messages.send(message);
    }

    /// Sends a command to the task, and waits for its reply.
    async fn ask(&self, command: Command) -> Result<Reply> {
        let (reply, replied) = oneshot::channel();
        self.send(Message::Command(command, reply));
        let reply = replied
            .await
            .unwrap_or_else(|_| Err("its supervision has ended. Restart vip-agent".to_owned()));
        reply.map_err(Error::unhealthy)
    }

    /// Reports each stop and start of a service that somebody else asks for, before any reply that shows its effect.
    pub(crate) fn report_interventions(&self, report: impl Fn(String, Intervention) + Send + 'static) {
        self.send(Message::Subscribe(Box::new(report)));
    }

    /// Returns why Docker is dead or hung. One that is merely slow is no error, and only delays the replies.
    pub(crate) fn engine_error(&self) -> Option<String> {
        self.published.borrow().outage.clone()
    }

    /// Kills every container of the project at once, and then waits for those that Docker is still starting.
    pub(crate) async fn kill(&self) -> Result<()> {
        self.host.kill(&self.containers());
        self.ask(Command::Kill).await.map(drop)
    }

    /// Gives `freeze` the containers' cgroups at once, and again when Docker has completed the starts under way.
    pub(crate) async fn freeze(&self, freeze: impl Fn(Option<Vec<PathBuf>>) -> Result<()>) -> Result<()> {
        freeze(self.cgroups())?;
        self.ask(Command::Settle).await?;
        freeze(self.cgroups())
    }

    /// Returns the cgroups that have processes, or `None` if there is none or a container has no cgroup v2 of its own.
    pub(crate) fn cgroups(&self) -> Option<Vec<PathBuf>> {
        self.host.cgroups(&self.containers())
    }

    fn containers(&self) -> Vec<String> {
        self.published.borrow().containers.clone()
    }

    pub(crate) async fn check(&self) -> Result<Check> {
        match self.ask(Command::Check).await? {
            Reply::Check(check) => Ok(check),
            _ => unreachable!("a check is answered with its result"),
        }
    }

    /// Adds to each service the stop or start that somebody else has requested.
    pub(crate) async fn add_interventions(&self, services: &mut [ServiceSeen]) {
        if !services.is_empty()
            && let Ok(Reply::Interventions(mut found)) = self.ask(Command::Interventions).await
        {
            for service in services {
                service.intervention = found.remove(&service.name);
            }
        }
    }

    /// Returns true if the PBX should be stopped, but a stop would interrupt a vendor's script.
    pub(crate) async fn is_script_at_work(&self) -> bool {
        // Only a stop can wait for a script. A hold or a kill must not even wait for the task's answer.
        self.cluster.role_state().goal == Goal::Stop
            && matches!(self.ask(Command::IsScriptAtWork).await, Ok(Reply::IsScriptAtWork(true)))
    }

    /// Returns the ports of the host that the containers publish. There are none while Docker cannot list containers.
    pub(crate) async fn published_ports(&self) -> Vec<Listener> {
        let containers = self.list().await.unwrap_or_default();
        containers
            .iter()
            .flat_map(|container| container.ports.clone())
            .collect()
    }

    async fn list(&self) -> Result<Arc<[Container]>> {
        match self.ask(Command::List).await? {
            Reply::Containers(containers) => Ok(containers),
            _ => unreachable!("a list is answered with the containers"),
        }
    }

    /// Reads the file again, prepares a standby's containers, and returns what this node would start.
    pub(crate) async fn survey(&self) -> Surveyed {
        match self.ask(Command::Survey).await {
            Ok(Reply::Survey(found)) => found,
            _ => Surveyed::default(),
        }
    }
}
