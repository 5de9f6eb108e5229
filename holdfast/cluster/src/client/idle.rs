//! `--when-idle`: makes a command wait until the PBX has no calls.
//!
//! Meanwhile the command is in the *register*, the values that the nodes share outside the log, so that the status
//! shows it. Ending the command cancels the wait, and so does any later order about the PBX.

use std::path::Path;
use std::time::Duration;

use holdfast_health::status::view::Cluster;
use holdfast_health::status::words::count;
use holdfast_health::status::{Key, orders};
use holdfast_proto::control::waiting_orders_client::WaitingOrdersClient;
use holdfast_proto::control::{Order, WaitingOrder};
use holdfast_system::escape::printable;
use tonic::Streaming;

use crate::client::Daemon;
use crate::client::outcome::Show;
use crate::error::{Error, Result};

const POLL: Duration = Duration::from_millis(500);
const ANNOUNCE_WITHIN: Duration = Duration::from_secs(10);

/// The node whose PBX a command interrupts.
#[derive(Clone, Copy)]
pub enum Interrupts<'a> {
    /// The node that is active when the wait begins. If another takes over meanwhile, the command is cancelled.
    Active,
    /// Like `Active`, for a switchover to this node.
    ActiveFor(&'a str),
    /// This node. There is nothing to wait for while it is a standby.
    Node(&'a str),
}

/// Waits until the PBX has no calls. `command` is shown in status, without the program's name.
pub async fn wait(
    socket: &Path,
    command: &str,
    interrupts: Interrupts<'_>,
    deadline: Option<Duration>,
    say: Show<'_>,
) -> Result<()> {
    let daemon = Daemon::connect(socket.to_owned()).await?;
    let mut shown = String::new();
    let polled = poll(&daemon, command, interrupts, &mut shown, say);
    let waited = tokio::time::timeout(deadline.unwrap_or(Duration::MAX), polled).await;
    waited.unwrap_or_else(|_| Err(cancelled(format!("the deadline has passed ({shown})"))))
}

fn cancelled(why: impl Into<String>) -> Error {
    Error::NotIdle { why: why.into() }
}

/// Puts the command into the register until the returned stream is dropped. Also returns its revision there.
async fn announce(daemon: &Daemon, command: &str) -> Result<(u64, Streaming<Order>)> {
    let mut client = WaitingOrdersClient::new(daemon.channel());
    let command = command.to_owned();
    let mut stream = daemon
        .answer(ANNOUNCE_WITHIN, client.announce(WaitingOrder { command }))
        .await?;
    let order = daemon.next(ANNOUNCE_WITHIN, &mut stream).await?;
    Ok((order.revision, stream))
}

/// Polls the status until there are no calls. `shown` is the last reason for waiting that was shown.
async fn poll(
    daemon: &Daemon,
    command: &str,
    interrupts: Interrupts<'_>,
    shown: &mut String,
    say: Show<'_>,
) -> Result<()> {
    let mut first_active = None;
    let mut announced = None;
    let mut revision = None;
    loop {
        let status = daemon.cluster().await?;
        let cluster = Cluster::of(&status);

        // End the wait if the command would not interrupt the PBX, or if another node has taken over.
        match (cluster.active().map(|node| node.name), interrupts) {
            (_, Interrupts::ActiveFor(to)) if cluster.nodes.iter().all(|node| node.name != to) => {
                return Err(cancelled(format!(
                    "there is no node {to:?}; `holdfast status` lists the nodes"
                )));
            }
            (Some(active), Interrupts::ActiveFor(to)) if active == to && first_active.is_none() => return Ok(()),
            (Some(active), Interrupts::Node(node)) if active != node => return Ok(()),
            (Some(active), _) if first_active.get_or_insert_with(|| active.to_owned()) != active => {
                return Err(cancelled(format!("{active} has taken over meanwhile")));
            }
            _ => {}
        }

        // Only the orders after `revision` cancel the wait. That is the revision of the command's own announcement, or
        // else the latest one when the wait began.
        let latest = cluster.orders.by_key.values().map(|order| order.revision).max();
        if let Some((key, order)) = orders::cancelled_by(&cluster.orders, *revision.get_or_insert(latest.unwrap_or(0)))
        {
            let what = if Key::parse(key) == Some(Key::Waiting) {
                "--when-idle"
            } else {
                key
            };
            let why = format!("a later order ({what}), given on {}, has cancelled it", order.node);
            return Err(cancelled(printable(&why)));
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

        // The command is announced only once it really has to wait.
        if shown.is_empty() {
            announced = Some(announce(daemon, command).await?);
        }
        revision = announced.as_ref().map(|(revision, _)| *revision).or(revision);
        if state != *shown {
            say(&format!("Waiting: {state}."))?;
            *shown = state;
        }
        tokio::time::sleep(POLL).await;
    }
}
