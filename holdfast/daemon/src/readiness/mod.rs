//! Keeps "could take over" true: the active node publishes what the PBX depends on, and each standby compares itself.

mod accounts;
mod proof;

use std::sync::Arc;
use std::time::Duration;

use holdfast_config::UnitControl;
use holdfast_proto::control::{NodeStatus, Notice, Role};
use holdfast_status::requirements::{Ports, taken_ports};
pub(crate) use proof::record_healthy_runs;

use crate::agent::AgentLink;
use crate::local::LocalNode;
use crate::peers::Peers;
use crate::sync::blocking;

const EVERY: Duration = Duration::from_secs(5);

pub(crate) async fn follow(local: Arc<LocalNode>, peers: Arc<Peers>, agent: Arc<AgentLink>) {
    // What the last active node needed still holds while there is none.
    let mut last_active: Option<NodeStatus> = None;
    // So do the ports of the last healthy PBX while it is stopped.
    let mut last_healthy: Option<NodeStatus> = None;
    let mut owners = accounts::Owners::default();
    loop {
        tokio::time::sleep(EVERY).await;
        if local.is_active() {
            (last_active, last_healthy) = (None, None);
            let (store, uses_names) = (local.handle.store().clone(), uses_host_accounts(&local));
            let look = move || (if uses_names { owners.named(&store) } else { Vec::new() }, owners);
            let accounts;
            (accounts, owners) = blocking(look).await.unwrap_or_default();
            agent.set_readiness(accounts, Vec::new());
        } else if !local.config.never_serves() {
            let active = local.active().and_then(|name| peers.heard(&name));
            last_active = active.filter(|status| status.role() == Role::Active).or(last_active);
            let Some(active) = last_active.clone() else { continue };
            if active.agent.iter().any(|agent| {
                agent
                    .units
                    .iter()
                    .all(|unit| unit.non_critical || unit.state == "healthy")
            }) {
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

/// A container has its own users, whatever their ids mean on the host.
fn uses_host_accounts(local: &LocalNode) -> bool {
    let current = local.live.now();
    let mut units = current.edited.as_ref().unwrap_or(&current.config).units.iter();
    units.any(|unit| unit.critical && !matches!(unit.control, UnitControl::Compose(_)))
}

fn ports(local: &LocalNode, agent: &AgentLink, active: &NodeStatus) -> Option<Vec<Notice>> {
    let theirs = Ports(
        local.live.now().node(&active.name)?.address,
        &active.agent.as_ref()?.listeners,
    );
    Some(taken_ports(
        Ports(local.node().address, &agent.state().agent.as_ref()?.listeners),
        theirs,
    ))
}
