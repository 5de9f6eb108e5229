//! The arguments that say how long a command waits for its outcome.

use std::path::Path;
use std::time::Duration;

use clap::Args;

use crate::client::outcome::wait_for_takeover;
use crate::error::Result;
use crate::terminal::output::say;

/// Parses a duration such as `90s` or `8h`. A plain number means seconds.
pub fn parse_timeout(text: &str) -> std::result::Result<Duration, &'static str> {
    let parsed = text
        .parse()
        .map(Duration::from_secs)
        .or_else(|_| humantime::parse_duration(text));
    parsed.map_err(|_| "expected a duration, such as 90s, 30m or 8h")
}

// The arguments of the commands that move the PBX.
#[derive(Args, Default)]
pub struct WaitForPbx {
    /// Return when the role has moved, without waiting for the PBX to become healthy
    #[arg(long)]
    no_wait: bool,
    /// Fail if the PBX is still starting after this long [default: 20m]
    #[arg(long, value_name = "DURATION", conflicts_with = "no_wait", value_parser = parse_timeout)]
    timeout: Option<Duration>,
}

impl WaitForPbx {
    /// Returns how long the operator wants to wait.
    pub(crate) fn limit_or(&self, default: Duration) -> Duration {
        match self.no_wait {
            true => Duration::ZERO,
            false => self.timeout.unwrap_or(default),
        }
    }

    /// Waits for the PBX on a node that has just taken over, unless `--no-wait` was given. It then prints the node's
    /// name, which scripts take from the last line.
    pub async fn on(&self, socket: &Path, node: &str) -> Result<()> {
        if !self.no_wait {
            wait_for_takeover(socket, node, self.timeout, &say).await?;
        }
        say(&format!("{node} is active."))
    }
}
