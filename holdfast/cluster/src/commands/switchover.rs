//! `holdfast switchover`: asks for a planned change of the active node and shows its steps.

use clap::Args;
use holdfast_proto::control::SwitchoverRequest;

use crate::client::idle::Interrupts;
use crate::client::{Daemon, block_on};
use crate::commands::idle::WhenIdle;
use crate::commands::outcome::WaitForPbx;
use crate::error::Result;
use crate::terminal::output::say;
use crate::terminal::target::Target;

#[derive(Args)]
pub struct Switchover {
    /// The node that becomes active [default: the best standby]
    node: Option<String>,
    /// The same as NODE
    #[arg(long, value_name = "NODE", conflicts_with = "node")]
    to: Option<String>,
    /// Switch over even if the standby has a worse grade; see `holdfast why`
    #[arg(long)]
    force: bool,
    /// Has no effect, because the command does not ask
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    idle: WhenIdle,
    #[command(flatten)]
    wait: WaitForPbx,
    #[command(flatten)]
    target: Target,
}

impl Switchover {
    pub fn run(self) -> Result<()> {
        block_on(async {
            let to = self.node.or(self.to);
            let command = format!("switchover {}", to.as_deref().unwrap_or_default());
            let interrupts = to.as_deref().map_or(Interrupts::Active, Interrupts::ActiveFor);
            self.idle.wait(&self.target, command.trim_end(), interrupts).await?;
            let request = SwitchoverRequest {
                to: to.unwrap_or_default(),
                force: self.force,
            };
            let socket = self.target.resolve()?;
            let daemon = Daemon::connect(socket.clone()).await?;
            let active = daemon.switch_over(request, &say).await?;
            self.wait.on(&socket, &active).await
        })
    }
}
