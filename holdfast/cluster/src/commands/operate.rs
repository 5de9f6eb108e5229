//! The commands that give orders: `pbx`, `maintenance`, `node drain`, `node undrain` and `clear`.
//!
//! An *order* is an operator's instruction that the nodes store under a `Key`, and that stays in force on all of them.
//! A command gives the order to its own daemon, and most then watch the status until vip-agent has carried it out.

mod absence;
mod local_files;
mod restart_part;
mod sync;
mod versions;
pub mod vip;

use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use holdfast_health::catalog::{Kind, Problem};
use holdfast_health::placement::{Reason, place};
use holdfast_health::status::Key;
use holdfast_health::status::view::Cluster;
use holdfast_proto::control::{AgentReport, ClusterStatus, NodeStatus, OrderRequest, Orders, Role};
use holdfast_system::escape::printable;

use crate::client::idle::Interrupts;
use crate::client::outcome::{State, Waiter};
use crate::client::pbx::{
    has_healthy_units, obstacle_to_start, surveyed_status, wait_until_running, wait_until_stopped,
};
use crate::client::{self, Daemon, block_on};
use crate::commands::idle::WhenIdle;
use crate::commands::outcome::WaitForPbx;
use crate::error::{Error, Result};
use crate::procedure::upgrade;
use crate::terminal::interruption;
use crate::terminal::output::say;
use crate::terminal::target::Target;

/// How long a drain waits for a switchover that makes no progress. A node waits up to 30 s between two attempts to hand
/// the role over.
const DRAIN_STALL_MAX: Duration = Duration::from_secs(40);

#[derive(Subcommand)]
pub enum Pbx {
    /// Stop the PBX and keep it stopped; the mount and the VIP stay. This ends all calls
    #[command(after_help = "Example:\n  holdfast pbx stop")]
    Stop(Target),
    /// Start the PBX after `holdfast pbx stop` or a stop through systemd or Docker, and wait until it is healthy
    #[command(after_help = "Example:\n  holdfast pbx start")]
    Start(Target),
    /// Stop and start the PBX, which interrupts all calls, or only one of its units or services
    #[command(
        after_help = "Examples:\n  holdfast pbx restart\n  holdfast pbx restart gateway\n  holdfast pbx restart --when-idle --deadline 8h"
    )]
    Restart {
        /// A unit, a compose service, or UNIT/SERVICE [default: all units]
        name: Option<String>,
        #[command(flatten)]
        idle: WhenIdle,
        #[command(flatten)]
        target: Target,
    },
    /// Name the version that the data has, after an unfinished upgrade or before a change of the database's version
    ///
    /// Without VERSION, it lists the versions that can be named. Status prints the command where one is needed.
    #[command(after_help = "Examples:\n  holdfast pbx accept\n  holdfast pbx accept 22.3")]
    Accept(versions::Accept),
    /// Copy the PBX's local files that differ from this node to the others, after showing the differences
    ///
    /// Each node keeps the files that are replaced, in the directory `replaced` next to its configuration.
    #[command(after_help = "Example:\n  holdfast pbx sync")]
    Sync(sync::SyncFiles),
    /// Show the files that were changed in a node's local directories, where the PBX does not see them, and copy or dismiss them
    ///
    /// This node keeps the files that a copy replaces, in the directory `replaced` next to its configuration.
    #[command(
        after_help = "Examples:\n  holdfast pbx local\n  holdfast pbx local --copy /usr/share/asterisk/sounds\n  holdfast pbx local --dismiss --node n2"
    )]
    Local(local_files::Local),
}

#[derive(Subcommand)]
pub enum Maintenance {
    /// Watch and report the PBX, but neither restart nor move it. Losing the active node still causes a failover
    #[command(after_help = "Example:\n  holdfast maintenance on")]
    On(Target),
    /// Supervise the PBX again, and start what is not running
    #[command(after_help = "Example:\n  holdfast maintenance off")]
    Off(Target),
}

#[derive(Args)]
pub struct Drain {
    /// The name of the node
    node: String,
    #[command(flatten)]
    target: Target,
}

impl Pbx {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Accept(accept) => block_on(accept.run())?,
            Self::Sync(sync) => block_on(sync.run(&sync.target.load_config()?))?,
            Self::Local(local) => block_on(local.run(&local.target.load_config()?))?,
            Self::Stop(target) => block_on(stop(&target))?,
            Self::Start(target) => block_on(start(&target))?,
            Self::Restart { name, idle, target } => match name {
                Some(name) => block_on(restart_part::run(&target, &name, &idle))?,
                None => {
                    block_on(idle.wait(&target, "pbx restart", Interrupts::Active))?;
                    restart(&target)?;
                }
            },
        }
        Ok(())
    }
}

async fn stop(target: &Target) -> Result<()> {
    interruption::warn(&target.resolve()?, Interrupts::Active).await;
    let (_, stored) = give(target, &[(Key::Stop, true)]).await?;
    let done = match Key::Stop.in_force(&stored) {
        Some(_) => "The PBX is stopped. It stays stopped until `holdfast pbx start`.",
        None => {
            "The PBX is stopped on this node only, because there is no quorum. Another node may run it. If this node \
             becomes active again instead, it stays stopped until `holdfast pbx start`."
        }
    };
    wait_until_stopped(&target.resolve()?, &say, done).await
}

async fn start(target: &Target) -> Result<()> {
    give(target, &[(Key::Stop, false)]).await?;
    wait_until_running(&target.resolve()?, 0, &say, "The PBX is running.").await
}

/// Returns the report of the active node's vip-agent, if that node is reachable.
fn active_agent(status: &ClusterStatus) -> Option<&AgentReport> {
    reachable(status)
        .find(|node| node.name == status.active)?
        .agent
        .as_ref()
}

/// Fails if the PBX could not start again after a stop, because an upgrade is unfinished or a required image is
/// missing. A `prefix` such as `UNIT/` or `UNIT/SERVICE/` limits the check to that part, and an empty one checks
/// everything.
pub(crate) fn check_images(status: &ClusterStatus, prefix: &str) -> Result<()> {
    let agent = active_agent(status);
    let is_unfinished = |problem: &Problem| {
        problem.kind == Kind::UpgradeUnfinished
            && (prefix.is_empty() || prefix.starts_with(&format!("{}/", problem.subject)))
    };
    if let Some(problem) = agent
        .iter()
        .flat_map(|agent| &agent.notices)
        .map(Problem::from)
        .find(is_unfinished)
    {
        let why = format!("{}. Name it with `holdfast pbx accept`", printable(&problem.summary));
        return Err(Error::NotRestarted { why });
    }
    let missing = agent
        .iter()
        .flat_map(|agent| &agent.software)
        .find(|item| item.required && item.digest == "missing" && item.key.starts_with(prefix));
    if let Some(image) = missing {
        let why = format!("{} lacks {}; load it first", status.active, image.name);
        return Err(Error::NotRestarted { why });
    }
    Ok(())
}

/// Restarts the whole PBX, and waits until it runs.
fn restart(target: &Target) -> Result<()> {
    const DONE: &str = "The PBX was restarted and is running.";
    let socket = target.resolve()?;
    // Before anything is stopped, check on a fresh status that the PBX can start again.
    let status = block_on(async { surveyed_status(&Daemon::connect(socket.clone()).await?).await })?;
    check_images(&status, "")?;
    let edits = versions::edits(&status)?;
    if let Some(why) = obstacle_to_start(&Cluster::of(&status)) {
        return Err(Error::NotRestarted { why: printable(&why) });
    }
    // If a compose file names another image, restarting a PBX that was not stopped is an upgrade, which runs as a
    // procedure.
    if !edits.is_empty() && Cluster::of(&status).in_force(Key::Stop).is_none() {
        versions::upgrade(target, edits).map_err(|error| Error::Failed {
            why: format!("{error:#}"),
        })?;
        let status = block_on(client::status(&socket))?;
        return match Cluster::of(&status) {
            cluster if has_healthy_units(&cluster) => say(DONE),
            // Somebody has stopped the PBX meanwhile, and the procedure has reported that.
            cluster if cluster.in_force(Key::Stop).is_some() => Ok(()),
            // Only an operator's order starts what was stopped through systemd or Docker.
            _ => block_on(start(target)),
        };
    }
    block_on(async {
        for edit in edits {
            upgrade::accept(&Daemon::connect(socket.clone()).await?, edit, false).await?;
        }
        let (_, given) = give(target, &[(Key::Stop, false), (Key::Restart, true)]).await?;
        wait_until_running(&socket, Key::Restart.revision(&given), &say, DONE).await
    })
}

impl Maintenance {
    pub fn run(self) -> Result<()> {
        let (target, on, done) = match self {
            Self::On(target) => (
                target,
                true,
                "Maintenance is on: the PBX is neither restarted nor moved. End it with `holdfast maintenance off`.",
            ),
            Self::Off(target) => (target, false, "Maintenance is off: the PBX is supervised again."),
        };
        block_on(give(&target, &[(Key::Maintenance, on)]))?;
        say(done)
    }
}

impl Drain {
    /// Waits for an idle PBX if `idle` asks for that, and gives the drain order. It then waits for the switchover if the
    /// node is active, and fails if the node must not be stopped yet.
    pub fn drain_when(self, idle: &WhenIdle, wait: &WaitForPbx) -> Result<()> {
        let node = &self.node;
        block_on(idle.wait(&self.target, &format!("node drain {node}"), Interrupts::Node(node)))?;
        let socket = self.target.resolve()?;
        block_on(async {
            // Find the active node before the order too, because the switchover may be over by the time the order is
            // confirmed.
            let before = client::status(&socket).await?;
            let (daemon, _) = give(&self.target, &[(Key::Drain(node), true)]).await?;
            if before.active != *node && daemon.cluster().await?.active != *node {
                return Ok(());
            }
            let successor = wait_for_switchover(&socket, node).await?;
            wait.on(&socket, &successor).await.map_err(|error| match error {
                Error::NotReached { why } => Error::NotReached {
                    why: format!("{why}. {node} stays drained until `holdfast node undrain {node}`"),
                },
                other => other,
            })
        })?;
        say(&format!(
            "{node} is drained. It keeps replicating, but does not become active until `holdfast node undrain {node}`."
        ))?;
        let limit = wait.limit_or(absence::CATCH_UP_WITHIN);
        block_on(absence::wait_until_dispensable(&socket, node, limit))
    }

    pub fn undrain(self) -> Result<()> {
        block_on(give(&self.target, &[(Key::Drain(&self.node), false)]))?;
        say(&format!("{} is not drained and may become active.", self.node))
    }
}

pub fn clear(target: &Target) -> Result<()> {
    let status = target.status()?;
    block_on(give(target, &[(Key::Clear, true)]))?;
    // Clearing accepts these problems for good. Name them, because the operator may have run the command for another
    // reason.
    for problem in holdfast_health::status::assess(&status).problems {
        let is_accepted = match problem.kind {
            Kind::PortMissing | Kind::ServerDiffers | Kind::VipRoutesDiffer => true,
            Kind::SoftwareDiffers => {
                problem.subject == holdfast_health::status::software::DIFFERING_FILES
                    || problem.node.as_ref() == Some(&status.active)
            }
            _ => false,
        };
        if is_accepted {
            say(&format!("Accepted: {}.", problem.summary))?;
        }
    }
    say("Past failures and events are cleared. A problem that still exists is reported again.")
}

/// Turns each order in `set` on or off. Returns the connection to the daemon, and the orders that are stored
/// afterwards.
pub async fn give(target: &Target, set: &[(Key<'_>, bool)]) -> Result<(Daemon, Orders)> {
    let daemon = Daemon::connect(target.resolve()?).await?;
    let request = OrderRequest {
        set: set.iter().map(|(key, on)| (key.to_string(), *on)).collect(),
        ..OrderRequest::default()
    };
    let answer = daemon.give(request).await?;
    let stored = answer.orders.unwrap_or_default();
    // A stop without a quorum applies only to this node, so the others will not receive it later.
    let is_local = set == [(Key::Stop, true)] && Key::Stop.in_force(&stored).is_none();
    for node in answer.not_stored.iter().filter(|_| !is_local) {
        say(&format!(
            "One node will receive this command when it is reachable again ({node})."
        ))?;
    }
    Ok((daemon, stored))
}

fn reachable(cluster: &ClusterStatus) -> impl Iterator<Item = &NodeStatus> {
    let views = cluster.nodes.iter().filter(|view| view.reachable);
    views.filter_map(|view| view.status.as_ref())
}

/// Waits until another node has taken over from the drained `node`, and returns its name.
async fn wait_for_switchover(socket: &Path, node: &str) -> Result<String> {
    say(&format!("{node} is active, so the PBX moves to a standby."))?;
    let stays = format!("no standby has taken over, and {node} stays active until one can");
    let mut active = String::new();
    let judge = |cluster: &Cluster<'_>| {
        active.clone_from(&cluster.status.active);
        let mut nodes = reachable(cluster.status);
        match cluster.placement().map(|facts| place(&facts).reason) {
            _ if !active.is_empty() && active != node => State::Settled(String::new()),
            _ if reachable(cluster.status).any(|peer| peer.role() == Role::Handover) => {
                State::Starting(format!("{node} is handing over"))
            }
            _ if active.is_empty() => State::Stalled("no node is active".to_owned()),
            Some(Reason::AwaitsUpdate(_)) => State::Starting("a package update is running on a standby".to_owned()),
            Some(Reason::AwaitsProcedure) => State::Starting("a procedure keeps the PBX down".to_owned()),
            Some(Reason::DrainWaits) => State::Failed(stays.clone()),
            None if !nodes.any(|peer| peer.could_take_over) => State::Failed(stays.clone()),
            _ => State::Stalled(format!("{node} is still active")),
        }
    };
    match Waiter::for_move(DRAIN_STALL_MAX).run(socket, &say, judge).await {
        Err(Error::NotReached { .. }) => Err(Error::NotCarriedOut { why: stays }),
        waited => waited.map(|()| active),
    }
}
