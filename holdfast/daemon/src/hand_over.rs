//! Ends the active role before the daemon stops. The PBX needs its files to stop gracefully, so the mount ends last.

use std::time::Duration;

use holdfast_cluster::node::local::LocalNode;
use holdfast_replicator::node::role::Role;

use crate::agent::AgentLink;
use crate::{STOP_WITHIN, notify};

/// How long this may take, in addition to stopping the PBX's units.
const WITHIN: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Switches over, so that a planned restart costs about a second instead of a failover. A switchover that is already in
/// progress is allowed to finish. If no standby takes the role, the PBX is stopped in the same way.
pub(crate) async fn leave_role(local: &LocalNode, agent: &AgentLink) {
    let is_leaving = || {
        let view = local.view();
        matches!(view.role, Role::HandOver { .. }) || view.handover.is_some()
    };
    if !local.is_active() && !is_leaving() {
        return;
    }
    let within = agent.units_stop_timeout() + WITHIN;
    notify::send(notify::State::ExtendTimeoutUsec(
        (within + STOP_WITHIN).as_micros().try_into().unwrap_or(u32::MAX),
    ));
    let left = async {
        while is_leaving() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        // An earlier switchover may have moved the role to another node, or may have left this node active.
        if !local.is_active() {
            return;
        }
        match local.handle.switch_over(None, true).await {
            Ok(to) => tracing::info!(to, "handed the active role over"),
            Err(why) => {
                tracing::warn!(why = why.to_string(), "stopping without a switchover");
                agent.release();
                while local.view().role.accepts() && agent.is_in_role() {
                    tokio::time::sleep(LOOK_EVERY).await;
                }
            }
        }
    };
    if tokio::time::timeout(within, left).await.is_err() {
        tracing::warn!("the PBX has not stopped or moved in time; stopping anyway");
    }
}
