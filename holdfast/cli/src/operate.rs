//! The commands that give standing orders: `pbx`, `maintenance`, `node drain`, `node undrain` and `clear`.

mod restart_part;
mod sync;
mod versions;
pub(crate) mod vip;

use clap::{Args, Subcommand};
use holdfast_admin::outcome::{POLL, is_healthy};
use holdfast_daemon::report::Kind;
use holdfast_daemon::report::internal::{Key, UnitState};
use holdfast_daemon::report::view::Cluster;
use holdfast_placement::{Reason, place};
use holdfast_proto::control::{AgentReport, ClusterStatus, NodeStatus, Notice, OrderRequest, Orders, Role};

use crate::error::{Error, Result};
use crate::escape::printable;
use crate::idle::{Interrupts, WhenIdle};
use crate::interruption;
use crate::local::{Daemon, Target, block_on};
use crate::outcome::WaitForPbx;
use crate::output::say;

/// A command gives up waiting when nothing has been under way for this many polls in a row.
const IDLE_POLLS_MAX: u32 = 50;
/// A node waits up to 30 s between two attempts to give the role away.
const DRAIN_IDLE_POLLS_MAX: u32 = 200;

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
        name = "restart",
        after_help = "Examples:\n  holdfast pbx restart\n  holdfast pbx restart gateway\n  holdfast pbx restart --when-idle --deadline 8h"
    )]
    RestartWhen {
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
    /// Copy the files that the units compare from this node to the others, after showing the differences
    ///
    /// Each node keeps the files that are replaced, in the directory `replaced` next to its configuration.
    #[command(after_help = "Example:\n  holdfast pbx sync")]
    Sync(sync::SyncFiles),
    #[doc(hidden)]
    #[command(skip)]
    Restart(Target),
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
    pub fn run(self) -> Result<()> {
        block_on(async {
            match self {
                Self::Accept(accept) => accept.run().await,
                Self::Sync(sync) => sync.run().await.map_err(|error| Error::Failed {
                    why: format!("{error:#}"),
                }),
                Self::Stop(target) => {
                    interruption::warn(&target.resolve()?, Interrupts::Active).await;
                    let (daemon, given) = give(&target, &[(Key::Stop, true)]).await?;
                    let done = if Key::Stop.in_force(&given).is_some() {
                        "The PBX is stopped. It stays stopped until `holdfast pbx start`."
                    } else {
                        "The PBX is stopped on this node only, because there is no quorum. Another node may run it. If \
                         this node becomes active again instead, it stays stopped until `holdfast pbx start`."
                    };
                    wait_for_pbx(&daemon, done, |agent| {
                        agent.units.iter().all(|unit| unit.state() == UnitState::Stopped)
                    })
                    .await
                }
                Self::Start(target) => {
                    let (daemon, _) = give(&target, &[(Key::Stop, false)]).await?;
                    wait_for_pbx(&daemon, "The PBX is running.", is_healthy).await
                }
                Self::RestartWhen {
                    name: Some(name),
                    idle,
                    target,
                } => restart_part::run(&target, &name, &idle).await,
                Self::RestartWhen {
                    name: None,
                    idle,
                    target,
                } => {
                    idle.wait(&target, "pbx restart", Interrupts::Active).await?;
                    restart(&target).await
                }
                Self::Restart(target) => restart(&target).await,
            }
        })
    }
}

fn active_agent(status: &ClusterStatus) -> Option<&AgentReport> {
    reachable(status)
        .find(|node| node.name == status.active)?
        .agent
        .as_ref()
}

/// Refuses to stop what could not start again. `prefix` selects a unit's items.
pub(crate) fn check_images(status: &ClusterStatus, prefix: &str) -> Result<()> {
    let agent = active_agent(status);
    let is_unfinished = |it: &&Notice| {
        it.id == Kind::UpgradeUnfinished && (prefix.is_empty() || prefix.starts_with(&format!("{}/", it.subject)))
    };
    if let Some(notice) = agent.iter().flat_map(|agent| &agent.notices).find(is_unfinished) {
        let why = format!("{}. Name it with `holdfast pbx accept`", printable(&notice.what));
        return Err(Error::NotRestarted { why });
    }
    let missing = agent
        .iter()
        .flat_map(|agent| &agent.software)
        .find(|item| item.required && item.digest == "missing" && item.key.starts_with(prefix));
    missing.map_or(Ok(()), |image| {
        Err(Error::NotRestarted {
            why: format!("{} lacks {}; load it first", status.active, image.name),
        })
    })
}

async fn restart(target: &Target) -> Result<()> {
    let status = Daemon::connect(target.resolve()?).await?.cluster().await?;
    check_images(&status, "")?;
    versions::accept_edits(target, &status).await?;
    let (daemon, given) = give(target, &[(Key::Stop, false), (Key::Restart, true)]).await?;
    let revision = Key::Restart.revision(&given);
    let is_done = |agent: &AgentReport| agent.restart_revision >= revision && is_healthy(agent);
    wait_for_pbx(&daemon, "The PBX was restarted and is running.", is_done).await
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
    pub(crate) fn drain_when(self, idle: &WhenIdle, wait: &WaitForPbx) -> Result<()> {
        let command = format!("node drain {}", self.node);
        block_on(idle.wait(&self.target, &command, Interrupts::Node(&self.node)))?;
        self.drain_and(wait)
    }

    pub fn drain(self) -> Result<()> {
        self.drain_and(&WaitForPbx::default())
    }

    fn drain_and(self, wait: &WaitForPbx) -> Result<()> {
        let (node, socket) = (&self.node, self.target.resolve()?);
        block_on(async {
            // The role may have moved by the time the order is confirmed.
            let before = Daemon::connect(socket.clone()).await?.cluster().await?;
            let (daemon, _) = give(&self.target, &[(Key::Drain(node), true)]).await?;
            if before.active != *node && daemon.cluster().await?.active != *node {
                return Ok(());
            }
            let successor = wait_for_switchover(&daemon, node).await?;
            wait.on(&socket, &successor).await.map_err(|error| match error {
                Error::NotReached { why } => Error::NotReached {
                    why: format!("{why}. {node} stays drained until `holdfast node undrain {node}`"),
                },
                other => other,
            })
        })?;
        say(&format!(
            "{node} is drained. It keeps replicating, but does not become active until `holdfast node undrain {node}`."
        ))
    }

    pub fn undrain(self) -> Result<()> {
        block_on(give(&self.target, &[(Key::Drain(&self.node), false)]))?;
        say(&format!("{} is not drained and may become active.", self.node))
    }
}

pub fn clear(target: &Target) -> Result<()> {
    block_on(give(target, &[(Key::Clear, true)]))?;
    say("Past failures and events are cleared. A problem that still exists is reported again.")
}

pub(crate) async fn give(target: &Target, set: &[(Key<'_>, bool)]) -> Result<(Daemon, Orders)> {
    let daemon = Daemon::connect(target.resolve()?).await?;
    let request = OrderRequest {
        set: set.iter().map(|(key, on)| (key.to_string(), *on)).collect(),
        of_procedure: false,
    };
    let answer = daemon.give(request).await?;
    let stored = answer.orders.unwrap_or_default();
    // A stop without a quorum stays on its node.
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

/// Prints what the active node's agent does until `is_done`. The agent's own timeouts bound the wait.
async fn wait_for_pbx(daemon: &Daemon, done: &str, is_done: impl Fn(&AgentReport) -> bool) -> Result<()> {
    let (mut idle_polls, mut shown) = (0, String::new());
    loop {
        let cluster = daemon.cluster().await?;
        let active = reachable(&cluster).find(|node| node.name == cluster.active);
        let agent = active.and_then(|node| node.agent.as_ref());
        let units = agent.map_or(&[][..], |agent| &agent.units);
        if !cluster.needs_agent || agent.is_some_and(|agent| agent.units.is_empty()) {
            return say("The command is recorded, but the configuration has no [[unit]].");
        }
        // A stop during a hold leaves no node active.
        let is_done_everywhere = reachable(&cluster).all(|node| node.agent.as_ref().is_some_and(&is_done));
        if agent.is_some_and(&is_done) || (cluster.active.is_empty() && is_done_everywhere) {
            return say(done);
        }
        let is_busy = units.iter().any(|unit| unit.state().is_starting_or_stopping());
        idle_polls = if is_busy { 0 } else { idle_polls + 1 };
        let phase = match agent {
            Some(agent) => format!("{}: {}", cluster.active, agent.phase),
            None if active.is_some() => format!("vip-agent is not running on {}", cluster.active),
            None => "no node is active".to_owned(),
        };
        if idle_polls > IDLE_POLLS_MAX || agent.is_some_and(|agent| agent.pbx_failed || is_stuck(agent)) {
            return Err(Error::NotCarriedOut { why: phase });
        }
        if is_busy && phase != shown {
            say(&phase)?;
            shown = phase;
        }
        tokio::time::sleep(POLL).await;
    }
}

/// A unit that cannot be killed, or that starts during maintenance, has no timeout in the agent.
fn is_stuck(agent: &AgentReport) -> bool {
    const LONGEST_MS: u64 = 20 * 60 * 1000;
    let now_ms = holdfast_replicator::runtime::clock::unix_ms();
    let mut busy = agent.units.iter().filter(|unit| unit.state().is_starting_or_stopping());
    busy.any(|unit| now_ms.saturating_sub(unit.since_unix_ms) > LONGEST_MS)
}

/// Returns the node that takes over.
async fn wait_for_switchover(daemon: &Daemon, node: &str) -> Result<String> {
    let mut status = daemon.cluster().await?;
    say(&format!("{node} is active, so the PBX moves to a standby."))?;
    let (mut idle_polls, mut has_told) = (0, false);
    while status.active == node || status.active.is_empty() {
        let is_moving = reachable(&status).any(|node| node.role() == Role::Handover);
        let reason = Cluster::of(&status).placement().map(|facts| place(&facts).reason);
        let awaits_update = !is_moving && matches!(reason, Some(Reason::AwaitsUpdate(_)));
        if awaits_update && !std::mem::replace(&mut has_told, true) {
            say("Waiting: a package update is running on a standby")?;
        }
        let is_moving = is_moving || awaits_update;
        let has_successor = match reason {
            _ if status.active.is_empty() => true,
            Some(reason) => reason != Reason::DrainWaits,
            None => reachable(&status).any(|node| node.could_take_over),
        };
        idle_polls += u32::from(!is_moving);
        if idle_polls > DRAIN_IDLE_POLLS_MAX || !(is_moving || has_successor) {
            let why = format!("no standby has taken over, and {node} stays active until one can");
            return Err(Error::NotCarriedOut { why });
        }
        tokio::time::sleep(POLL).await;
        status = daemon.cluster().await?;
    }
    Ok(status.active)
}
