//! `holdfast cluster restart`, and the summary of the cluster that other commands print when they end.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow};
use clap::Subcommand;
use holdfast_config::{Config, defaults};
use holdfast_health::status::view::Cluster;
use holdfast_proto::control::ClusterStatus;
use holdfast_system::escape::printable;

use crate::client::block_on;
use crate::client::nodes::Nodes;
use crate::commands::idle::WhenIdle;
use crate::commands::outcome::parse_timeout;
use crate::procedure::restart::{NAME, Restart};
use crate::procedure::{Context, Ended, Flags};
use crate::terminal::output::say;

#[derive(Subcommand)]
pub enum Command {
    /// Put a new package or configuration into effect on all nodes. This interrupts calls once
    ///
    /// The command restarts the standbys one at a time, switches over and restarts the last node. It skips nodes that
    /// already run what is installed, so it can be repeated. It stops at the first failure, and restarts a node only
    /// while both others are up.
    #[command(
        after_help = "Examples:\n  holdfast cluster restart\n  holdfast cluster restart --when-idle --deadline 8h"
    )]
    Restart {
        /// Also restart the nodes on which nothing has changed
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        idle: WhenIdle,
        /// Fail if a node is not ready after this long
        #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_timeout)]
        timeout: Duration,
        /// Only check whether the restart can begin, and show its steps
        #[arg(long)]
        dry_run: bool,
        /// This node's configuration
        #[arg(long, value_name = "FILE", default_value = defaults::CONFIG_FILE)]
        config: PathBuf,
    },
}

impl Command {
    pub fn run(self) -> Result<()> {
        let Self::Restart {
            all,
            idle,
            timeout,
            dry_run,
            config,
        } = self;
        let restart = Restart {
            all,
            when_idle: idle.when_idle,
            deadline: idle.deadline,
            timeout,
        };
        run(&restart, &holdfast_config::load(&config)?, dry_run)
    }
}

const WITHOUT_OPTIONS: Restart = Restart {
    all: false,
    when_idle: false,
    deadline: None,
    timeout: Duration::from_secs(600),
};

/// Does what `holdfast cluster restart` does without options.
pub fn restart_outdated(config: &Config) -> Result<()> {
    run(&WITHOUT_OPTIONS, config, false)
}

/// Fails if a restart of all nodes could not begin. This is a silent dry run, so it prints and changes nothing.
pub fn ensure_restart_can_begin(config: &Config) -> Result<()> {
    let flags = Flags {
        dry_run: true,
        yes: false,
    };
    let restart = Restart {
        all: true,
        ..WITHOUT_OPTIONS
    };
    let mut context = Context::new(&config.file, &config.socket, flags)?;
    context.is_quiet = true;
    restart.run(&context)?;
    Ok(())
}

fn run(restart: &Restart, config: &Config, dry_run: bool) -> Result<()> {
    let flags = Flags { dry_run, yes: false };
    let ended = restart.run(&Context::new(&config.file, &config.socket, flags)?.undo_on_interrupt(NAME));
    let advice = "See `holdfast status`, then run `holdfast cluster restart` again.";
    if ended.map_err(|error| anyhow!("{error:#}\n{advice}"))? == Ended::Done {
        say("Every node runs its installed package and configuration.")?;
        block_on(summarize(config))?;
    }
    Ok(())
}

/// Prints each node's version, the problems and the verdict.
pub async fn summarize(config: &Config) -> Result<()> {
    let status = Nodes(config).status(config.this).await?;
    for node in Cluster::of(&status).nodes {
        say(&printable(&format!("  {}  {}", node.name, node.version())))?;
    }
    show_verdict(&status)
}

/// Prints the problems and the verdict.
pub fn show_verdict(status: &ClusterStatus) -> Result<()> {
    let assessment = holdfast_health::status::assess(status);
    for problem in &assessment.problems {
        say(&format!("[{}] {}", problem.id(), problem.summary))?;
    }
    Ok(say(&holdfast_health::status::headline(status, &assessment))?)
}
