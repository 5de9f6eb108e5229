//! The arguments with which a command first waits until the PBX has no calls.

use std::time::Duration;

use clap::Args;

use crate::client::idle::{self, Interrupts};
use crate::error::Result;
use crate::terminal::interruption;
use crate::terminal::output::say;
use crate::terminal::target::Target;

#[derive(Args, Default)]
pub struct WhenIdle {
    /// First wait until the units' `calls_command` reports no calls
    #[arg(long)]
    pub(crate) when_idle: bool,
    /// With --when-idle: give up after this long, such as 30m, and change nothing [default: no limit]
    #[arg(long, value_name = "DURATION", requires = "when_idle", value_parser = parse_deadline)]
    pub(crate) deadline: Option<Duration>,
}

fn parse_deadline(text: &str) -> std::result::Result<Duration, &'static str> {
    crate::commands::outcome::parse_timeout(text)
        .ok()
        .filter(|deadline| !deadline.is_zero())
        .ok_or("expected a duration, such as 90s, 30m or 8h")
}

impl WhenIdle {
    /// Call this before a command interrupts calls. It waits for their end if the operator has asked for that, and
    /// otherwise warns an operator at a terminal. `command` is shown in status, without the program's name.
    pub async fn wait(&self, target: &Target, command: &str, interrupts: Interrupts<'_>) -> Result<()> {
        let socket = target.resolve()?;
        if self.when_idle {
            return idle::wait(&socket, command, interrupts, self.deadline, &say).await;
        }
        interruption::warn(&socket, interrupts).await;
        Ok(())
    }
}
