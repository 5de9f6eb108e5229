//! Checks whether a standby could really take over. The active node publishes the accounts and ports that the PBX
//! depends on, and each standby compares its own with them.

mod accounts;
mod parity;
mod proof;
mod recheck;

use std::sync::Arc;
use std::time::Duration;

use holdfast_config::UnitControl;
use holdfast_health::catalog::Problem;
use holdfast_health::status::requirements::{Ports, taken_ports};
use holdfast_health::status::serving::units_are_healthy;
use holdfast_proto::control::{NodeStatus, Role};
pub(crate) use parity::{awaits_ports, missing_ports, watch_parity};
pub(crate) use proof::record_healthy_runs;
pub(crate) use recheck::Recheck;

use crate::agent::AgentLink;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::peers::Peers;
use holdfast_cluster::node::sync::blocking;

const EVERY: Duration = Duration::from_secs(5);

pub(crate) async fn follow(local: Arc<LocalNode>, peers: Arc<Peers>, agent: Arc<AgentLink>) {
    // While no node is active, the requirements of the last active node still apply.
    let mut last_active: Option<NodeStatus> = None;
    // While the PBX is stopped, the ports that it used when it was last healthy still apply.
    let mut last_healthy: Option<NodeStatus> = None;
    let mut owners = accounts::Owners::default();
    loop {
        tokio::time::sleep(EVERY).await;
        if local.is_active() {
            (last_active, last_healthy) = (None, None);
            let (store, uses_names) = (local.handle.store().clone(), uses_host_accounts(&local));
            let find_accounts = move || (if uses_names { owners.named(&store) } else { Vec::new() }, owners);
            let accounts;
            (accounts, owners) = blocking(find_accounts).await.unwrap_or_default();
            agent.set_readiness(accounts, Vec::new());
        } else if !local.config.never_serves() {
            let active = local.active().and_then(|name| peers.last_status(&name));
            last_active = active.filter(|status| status.role() == Role::Active).or(last_active);
            let Some(active) = last_active.clone() else { continue };
            if active.agent.as_ref().is_some_and(units_are_healthy) {
                last_healthy = Some(active.clone());
            }
            let mut differences = last_healthy
                .as_ref()
                .and_then(|healthy| ports(&local, &agent, healthy))
                .unwrap_or_default();
            differences.extend(
                blocking(move || accounts::differences(&active))
                    .await
                    .unwrap_or_default(),
            );
            agent.set_readiness(Vec::new(), differences);
        }
    }
}

/// Returns true if a critical unit runs outside a container. A container has its own users, so the host's accounts do
/// not matter to it.
fn uses_host_accounts(local: &LocalNode) -> bool {
    let current = local.live.current();
    let mut units = current.file().units.iter();
    units.any(|unit| unit.critical && !matches!(unit.control, UnitControl::Compose(_)))
}

fn ports(local: &LocalNode, agent: &AgentLink, active: &NodeStatus) -> Option<Vec<Problem>> {
    let theirs = Ports(
        local.live.current().node(&active.name)?.address,
        &active.agent.as_ref()?.listeners,
    );
    Some(taken_ports(
        Ports(local.node().address, &agent.state().report.as_ref()?.listeners),
        theirs,
    ))
}
