//! `holdfast config timers`: changes how long the cluster waits for a silent node, on all nodes.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use holdfast_cluster::commands::cluster;
use holdfast_cluster::terminal::output::say;
use holdfast_cluster::terminal::question;
use holdfast_config::{defaults, edit, text};

use super::{Apply, status_for_change};

/// Show or change how long the active node may be silent before it is replaced. A change interrupts calls once
///
/// A shorter time replaces a dead node sooner. A longer one tolerates the pauses of a virtual machine, as during its
/// backup. The command applies the timers to all nodes, and then does what `holdfast cluster restart` does.
#[derive(Args)]
#[command(after_help = "\
Examples:
  holdfast config timers
  holdfast config timers 8s")]
pub struct SetTimers {
    /// From 1s to 9s. Use 1s for physical servers and 8s for virtual machines, or 3s there if the PBX restores its calls
    #[arg(value_name = "DURATION", value_parser = parse_election_timeout)]
    timeout: Option<Duration>,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
    /// This node's configuration
    #[arg(long, value_name = "FILE", default_value = defaults::CONFIG_FILE)]
    config: PathBuf,
}

/// Accepts 1 to 9 seconds, which is the range for which the other timers are derived.
fn parse_election_timeout(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(9);
    let timeout = humantime::parse_duration(text)
        .ok()
        .filter(|timeout| allowed.contains(timeout));
    timeout.ok_or_else(|| "expected a duration from 1s to 9s, such as 3s".to_owned())
}

impl SetTimers {
    pub fn run(self) -> Result<()> {
        let config = holdfast_config::load(&self.config)?;
        let present = humantime::format_duration(config.timers.election_timeout());
        let Some(timeout) = self.timeout else {
            return Ok(say(&format!(
                "The active node is replaced when it has been silent for {present}."
            ))?);
        };
        status_for_change(&config)?;
        let timers = config.timers.with_election_timeout(timeout);
        if timers == config.timers {
            return Ok(say("The cluster has these timers already. Nothing was changed.")?);
        }
        let text = edit::with_timers(&config.file, &text::read(&config.file)?, &timers)?;
        // The new timers need a restart of all nodes, so check that this is possible before any file is changed.
        cluster::ensure_restart_can_begin(&config)?;
        say(&format!(
            "The active node will be replaced when it has been silent for {} instead of {present}.",
            humantime::format_duration(timeout)
        ))?;
        ensure!(
            self.yes || question::confirm("All nodes restart, which interrupts calls once. Continue?")?,
            "the change was not confirmed. Nothing was changed"
        );
        ensure!(Apply::for_command(&config, text)?, "the timers are not in effect");
        cluster::restart_outdated(&config)
            .context("all nodes have the new timers in their files, but the restart is not done")
    }
}
