//! `--when-idle`: a command waits until the PBX has no calls. Nothing is stored, so ending the command cancels it.

use std::time::Duration;

use clap::Args;
use holdfast_daemon::report::view::Cluster;
use holdfast_daemon::words::count;

use crate::error::{Error, Result};
use crate::local::{Daemon, Target};
use crate::output::say;

const POLL: Duration = Duration::from_millis(500);

#[derive(Args, Default)]
pub struct WhenIdle {
    /// First wait until the units' `calls_command` reports no calls
    #[arg(long)]
    pub(crate) when_idle: bool,
    /// With --when-idle: give up after this long, such as 30m, and change nothing [default: no limit]
    #[arg(long, value_name = "DURATION", requires = "when_idle", value_parser = parse_deadline)]
    deadline: Option<Duration>,
}

fn parse_deadline(text: &str) -> std::result::Result<Duration, &'static str> {
    crate::outcome::parse_timeout(text)
        .ok()
        .filter(|deadline| !deadline.is_zero())
        .ok_or("expected a duration, such as 90s, 30m or 8h")
}

/// The node whose PBX a command interrupts.
#[derive(Clone, Copy)]
pub(crate) enum Interrupts<'a> {
    /// This is the node that is active at first. If another takes over meanwhile, the command is cancelled.
    Active,
    /// Like `Active`, for a switchover to this node.
    ActiveFor(&'a str),
    /// There is nothing to wait for while this node is a standby.
    Node(&'a str),
}

impl WhenIdle {
    pub(crate) async fn wait(&self, target: &Target, interrupts: Interrupts<'_>) -> Result<()> {
        if !self.when_idle {
            return Ok(());
        }
        let daemon = Daemon::connect(target.resolve()?).await?;
        let mut shown = String::new();
        let waited = tokio::time::timeout(
            self.deadline.unwrap_or(Duration::MAX),
            poll(&daemon, interrupts, &mut shown),
        )
        .await;
        waited.unwrap_or_else(|_| Err(cancelled(format!("the deadline has passed ({shown})"))))
    }
}

fn cancelled(why: impl Into<String>) -> Error {
    Error::NotIdle { why: why.into() }
}

async fn poll(daemon: &Daemon, interrupts: Interrupts<'_>, shown: &mut String) -> Result<()> {
    let mut first = None;
    loop {
        let status = daemon.cluster().await?;
        let cluster = Cluster::of(&status);
        match (cluster.active().map(|node| node.name), interrupts) {
            (_, Interrupts::ActiveFor(to)) if cluster.nodes.iter().all(|node| node.name != to) => {
                return Err(cancelled(format!(
                    "there is no node {to:?}; `holdfast status` lists the nodes"
                )));
            }
            (Some(active), Interrupts::ActiveFor(to)) if active == to && first.is_none() => return Ok(()),
            (Some(active), Interrupts::Node(node)) if active != node => return Ok(()),
            (Some(active), _) if first.get_or_insert_with(|| active.to_owned()) != active => {
                return Err(cancelled(format!("{active} has taken over meanwhile")));
            }
            _ => {}
        }
        let state = match cluster.active().and_then(|node| node.agent()).map(|agent| &agent.calls) {
            None => "the number of calls is unknown, because no active node reports it".to_owned(),
            Some(None) => {
                return Err(cancelled(
                    "--when-idle needs a unit with a `calls_command`; see docs/units.md",
                ));
            }
            Some(Some(calls)) => match calls.count {
                Some(0) => return say("There are no calls."),
                Some(number) => format!("{} in progress", count(number, "call")),
                None => format!("the number of calls is unknown, because {}", calls.unknown_because),
            },
        };
        if state != *shown {
            say(&format!("Waiting: {state}."))?;
            *shown = state;
        }
        tokio::time::sleep(POLL).await;
    }
}
