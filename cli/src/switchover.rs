//! `holdfast switchover`: asks for a planned change of the active node and shows its steps.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use holdfast_proto::control::SwitchoverRequest;

use crate::error::Result;
use crate::idle::{Interrupts, WhenIdle};
use crate::local::{Daemon, Target, block_on};
use crate::outcome::{Show, WaitForPbx};
use crate::output::say;

/// One step may be the graceful stop of the PBX. The agent enforces each unit's own timeout.
const STEP_WITHIN: Duration = Duration::from_secs(1200);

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
            self.idle
                .wait(
                    &self.target,
                    command.trim_end(),
                    to.as_deref().map_or(Interrupts::Active, Interrupts::ActiveFor),
                )
                .await?;
            let request = SwitchoverRequest {
                to: to.unwrap_or_default(),
                force: self.force,
            };
            switch(&self.target.resolve()?, request, &self.wait, say).await
        })
    }
}

pub(crate) async fn switch(socket: &Path, request: SwitchoverRequest, wait: &WaitForPbx, show: Show) -> Result<()> {
    let daemon = Daemon::connect(socket.to_owned()).await?;
    // The first answer may wait for the first step.
    let mut events = daemon.answer(STEP_WITHIN, daemon.client().switchover(request)).await?;
    loop {
        let event = daemon.next(STEP_WITHIN, &mut events).await?;
        if !event.step.is_empty() {
            show(&event.step)?;
        }
        if event.done {
            return wait.on(socket, &event.active, show).await;
        }
    }
}
