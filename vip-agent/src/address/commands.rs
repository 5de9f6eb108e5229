//! Runs the `acquire`, `check` and `release` commands of `[vip]`, which move the VIP through an API. They run one at a
//! time on the agent's main runtime, so that they cannot delay the thread that renews the VIP.

use holdfast_config::{Config, VipCommands};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tracing::{info, warn};
use vip_agent_core::{Event, VipCommand};

use crate::pbx::probes::run;
use crate::pbx::units::Environment;

pub(crate) struct CommandRunner {
    commands: VipCommands,
    environment: Environment,
    runtime: Handle,
    events: mpsc::UnboundedSender<Event>,
    running: Option<JoinHandle<()>>,
}

impl CommandRunner {
    /// Must be called inside the runtime on which the commands are to run.
    pub(crate) fn new(config: &Config, events: mpsc::UnboundedSender<Event>) -> Self {
        Self {
            commands: config.vip.as_ref().map(|vip| vip.commands.clone()).unwrap_or_default(),
            environment: Environment::of_node(config),
            runtime: Handle::current(),
            events,
            running: None,
        }
    }

    /// Kills the command that still runs, and starts this one. A command that is not configured succeeds at once.
    pub(crate) fn begin(&mut self, job: u64, command: VipCommand) {
        let words = match command {
            VipCommand::Acquire => self.commands.acquire.clone(),
            VipCommand::Release => self.commands.release.clone(),
            VipCommand::Check => self.commands.check.clone(),
        };
        let environment = self.environment.clone().with("HOLDFAST_VIP_ACTION", command.name());
        let earlier = self.running.take();
        let events = self.events.clone();
        let within = self.commands.timeout;
        if let Some(earlier) = &earlier {
            earlier.abort();
        }
        self.running = Some(self.runtime.spawn(async move {
            if let Some(earlier) = earlier {
                // Wait until the aborted task has ended. Its processes have been killed by then.
                let _ = earlier.await;
            }
            let mut error = None;
            if !words.is_empty() {
                error = run(&words, &environment, within)
                    .await
                    .err()
                    .map(|error| error.sentence());
                match &error {
                    Some(error) => warn!("the VIP's {} command failed: {error}", command.name()),
                    None if command == VipCommand::Check => {}
                    None => info!("the VIP's {} command succeeded", command.name()),
                }
            }
            // A send fails only when the agent is exiting.
            let _ = events.send(Event::VipCommand { job, error });
        }));
    }
}
