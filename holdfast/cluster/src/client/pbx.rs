//! Judges from the cluster's status whether the PBX works, could start again or has stopped. The procedures and the
//! `holdfast pbx` commands share these functions.
//!
//! A *critical* unit is one whose failure can cause a failover. A *survey* is vip-agent's periodic check of the
//! installed software. Several functions return an `outcome::State`, which tells a waiting command how to go on:
//! - `Good` is the wanted state, which must last for a moment.
//! - `Settled` means that there is nothing to wait for. `State::MET` is `Settled` without a text.
//! - `Starting` means progress of any kind, even towards a stop.
//! - `Stalled` means "not yet". `State::once(condition, why)` is `MET` if the condition holds, and otherwise `Stalled`.
//! - `Failed` ends the wait with an error.

use std::path::Path;
use std::time::Duration;

use holdfast_config::Config;
use holdfast_health::catalog::{Finding, Findings, Kind, Problem};
use holdfast_health::status::Key;
use holdfast_health::status::agent_report::{findings_of, problems_of_unit};
use holdfast_health::status::serving::units_are_healthy;
use holdfast_health::status::view::Cluster;
use holdfast_proto::UnitState;
use holdfast_proto::control::{AgentReport, ClusterStatus};
use holdfast_system::clock::Stopwatch;

use crate::client::Daemon;
use crate::client::nodes::Nodes;
use crate::client::outcome::{POLL, STALLED_FOR, Show, State, Waiter, service};
use crate::error::{Error, Result};

/// The findings of the active node that do not harm a running PBX, but would keep it from starting again.
const PREVENTS_START: [Finding; 4] = [
    Finding::OtherVersion,
    Finding::ImageMissing,
    Finding::ProgramMissing,
    Finding::EngineDown,
];

/// The longest wait for a new check of the software, which vip-agent makes every five seconds. If a check hangs, the
/// last result is used.
const SURVEYED_WITHIN: Duration = Duration::from_secs(15);
/// The longest wait for the nodes to start and catch up. After that, the status is returned even if a node is not
/// ready.
const SETTLED_WITHIN: Duration = Duration::from_secs(30);

/// Returns the report of the active node's vip-agent.
fn agent<'a>(cluster: &'a Cluster<'_>) -> Option<&'a AgentReport> {
    cluster.active()?.agent()
}

/// Returns true if the active node's agent reports no unhealthy critical unit, or if the cluster has neither a VIP nor
/// units.
pub fn has_healthy_units(cluster: &Cluster<'_>) -> bool {
    !cluster.status.needs_agent || agent(cluster).is_some_and(units_are_healthy)
}

/// Returns the status once the active node has checked its software again, so that it shows an update that has only
/// just ended. If there are no units, or a critical one is unhealthy, it returns the first status at once.
pub(crate) async fn surveyed_status(daemon: &Daemon) -> Result<ClusterStatus> {
    let began = Stopwatch::start();
    let mut asked_unix_ms = None;
    loop {
        let status = daemon.cluster().await?;
        let is_stale = Cluster::of(&status).active().is_some_and(|node| {
            // A check is stale if it began before this function first saw the active node's status, by that node's
            // clock. The range starts at 1, because 0 means that the time of the check is unknown.
            let earlier = 1..*asked_unix_ms.get_or_insert(node.status.unix_ms);
            (node.agent()).is_some_and(|agent| {
                !agent.units.is_empty() && units_are_healthy(agent) && earlier.contains(&agent.surveyed_unix_ms)
            })
        });
        if !is_stale || began.elapsed() >= SURVEYED_WITHIN {
            return Ok(status);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Returns the status once no node is still starting or catching up, as a node does after a command has restarted it.
pub async fn settled_status(config: &Config) -> anyhow::Result<ClusterStatus> {
    let began = Stopwatch::start();
    loop {
        let status = Nodes(config).status(config.this).await?;
        let is_arriving = Cluster::of(&status).nodes.iter().any(|node| {
            let findings = Findings::from_bits(node.status.findings.unwrap_or(0));
            node.reachable && (findings.contains(Finding::Starting) || findings.contains(Finding::CatchingUp))
        });
        if !is_arriving || began.elapsed() >= SETTLED_WITHIN {
            return Ok(status);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Returns why a healthy unit would not start again after a stop.
pub(crate) fn obstacle_to_start_of(cluster: &Cluster<'_>, unit: &str) -> Option<String> {
    let node = cluster.active()?.name;
    let agent = agent(cluster)?;
    let mut units = agent.units.iter();
    if !units.any(|status| status.name == unit && status.state() == UnitState::Healthy) {
        return None;
    }
    let prevents_start = |problem: &Problem| PREVENTS_START.iter().any(|finding| problem.kind == finding.kind());
    let why = problems_of_unit(agent, unit).find(prevents_start)?.summary;
    Some(format!(
        "unit {unit} could not start again on {node}: {why}; see `holdfast status`"
    ))
}

/// Returns why a working PBX would not start again after a stop.
pub fn obstacle_to_start(cluster: &Cluster<'_>) -> Option<String> {
    let node = cluster.active()?.name;
    let agent = agent(cluster).filter(|agent| units_are_healthy(agent))?;
    let findings = findings_of(agent);
    let finding = PREVENTS_START.into_iter().find(|finding| findings.contains(*finding))?;
    let problem = Problem::find(&agent.notices, finding.kind());
    let why = problem.as_ref().map_or(finding.clause(), |problem| &problem.summary);
    Some(format!(
        "the PBX could not start again on {node}: {why}; see `holdfast status`"
    ))
}

/// Judges whether a command has succeeded: the PBX serves, unless an operator keeps it stopped or there is none.
///
/// Unlike `service`, this does not give up when the PBX fails on one node, because it may yet serve on another. If the
/// unfinished upgrade of a critical unit keeps the PBX down, that is given as the reason.
pub fn serves(cluster: &Cluster<'_>) -> State {
    let unfinished_upgrade = |agent: &AgentReport| {
        let critical = agent.units.iter().filter(|unit| !unit.non_critical);
        critical
            .flat_map(|unit| problems_of_unit(agent, &unit.name))
            .find(|problem| problem.kind == Kind::UpgradeUnfinished)
    };
    let upgrade = agent(cluster)
        .filter(|agent| !units_are_healthy(agent) && cluster.in_force(Key::Stop).is_none())
        .and_then(unfinished_upgrade);
    match (upgrade, service(cluster)) {
        (Some(upgrade), _) => State::Stalled(format!("the PBX does not start: {}", upgrade.summary)),
        (None, State::Failed(why)) => State::Stalled(why),
        (None, state) => state,
    }
}

/// Judges whether all units of the active node have stopped.
pub fn has_stopped(cluster: &Cluster<'_>) -> State {
    let Some(node) = cluster.active() else {
        return State::Stalled("no node is active".to_owned());
    };
    match node.agent() {
        Some(agent) if agent.units.iter().any(|unit| unit.state() == UnitState::Stopping) => {
            State::Starting(format!("{}: {}", node.name, agent.phase))
        }
        Some(agent) => State::once(is_stopped(agent), format!("the PBX still runs on {}", node.name)),
        None => State::once(
            !cluster.status.needs_agent,
            format!("vip-agent is not running on {}", node.name),
        ),
    }
}

fn is_stopped(agent: &AgentReport) -> bool {
    agent.units.iter().all(|unit| unit.state() == UnitState::Stopped)
}

/// Waits for the effect of an operator's order, and then prints `done`.
async fn wait(socket: &Path, show: Show<'_>, done: &str, judge: impl Fn(&Cluster<'_>) -> State) -> Result<()> {
    let mut has_units = true;
    let waited = Waiter::for_start(STALLED_FOR).run(socket, show, |cluster| {
        has_units = cluster.status.needs_agent && agent(cluster).is_none_or(|agent| !agent.units.is_empty());
        if has_units { judge(cluster) } else { State::MET }
    });
    match waited.await {
        Ok(()) if has_units => show(done),
        Ok(()) => show("The command is recorded, but the configuration has no [[unit]]."),
        Err(Error::NotReached { why }) => Err(Error::NotCarriedOut { why }),
        Err(error) => Err(error),
    }
}

/// Waits until the PBX serves. `restart` is the revision of the restart order that must be carried out first, or 0
/// after a plain start.
pub(crate) async fn wait_until_running(socket: &Path, restart: u64, show: Show<'_>, done: &str) -> Result<()> {
    let judge = |cluster: &Cluster<'_>| match (agent(cluster), serves(cluster)) {
        // The agent has not carried out the restart yet, so a PBX that serves is still the old one.
        (Some(agent), _) if agent.restart_revision < restart => match has_stopped(cluster) {
            State::Settled(_) => State::Stalled("the PBX has not been restarted".to_owned()),
            stopping => stopping,
        },
        // `serves` does not give up on a failed PBX, but this wait does once the agent reports the failure.
        (Some(agent), State::Stalled(why)) if agent.pbx_failed => State::Failed(why),
        // The operator has asked for a running PBX, so one that is kept stopped does not count as success.
        (_, State::Settled(why)) => State::Stalled(why),
        (_, state) => state,
    };
    wait(socket, show, done, judge).await
}

pub(crate) async fn wait_until_stopped(socket: &Path, show: Show<'_>, done: &str) -> Result<()> {
    let judge = |cluster: &Cluster<'_>| {
        // A stop while the PBX is frozen for lack of a quorum (a *hold*) leaves no node active.
        let mut answering = cluster.nodes.iter().filter(|node| node.reachable);
        match cluster.status.active.is_empty() && answering.all(|node| node.agent().is_some_and(is_stopped)) {
            true => State::MET,
            false => has_stopped(cluster),
        }
    };
    wait(socket, show, done, judge).await
}
