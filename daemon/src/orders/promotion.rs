//! Reads the orders from a quorum before a newly active node starts its units. It may have missed `holdfast pbx stop`.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use holdfast_proto::control::NodeStatusRequest;
use holdfast_replicator::roles::Role;
use tokio::time::{sleep, timeout};

use crate::peers::{Control, Peers};
use crate::shared::Shared;

/// A firewall that blocks only the control port must not keep the PBX down. By then the replication stream has told
/// whether a peer knows of a newer stop, and only that prolongs the wait.
const WAIT_MAX: Duration = Duration::from_secs(3);
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(50);

pub(crate) async fn confirm_at_promotion(shared: Arc<Shared>, peers: Arc<Peers>) {
    let mut views = shared.handle.view();
    loop {
        let role = views.take().role;
        if matches!(role, Role::Promoting { .. } | Role::Active { .. }) && !shared.orders.is_confirmed_in(role.term()) {
            // An order is stored on two nodes, so this node or any one peer has it.
            let mut reads = FuturesUnordered::from_iter(peers.clients().into_iter().map(|peer| read(&shared, peer)));
            while timeout(WAIT_MAX, reads.next()).await.is_err() && has_missed_stop(&shared) {}
            shared.orders.confirm_in(role.term());
        }
        if !views.changed().await {
            return;
        }
    }
}

fn has_missed_stop(shared: &Shared) -> bool {
    let known = super::revision(&shared.orders.current(), super::STOP);
    shared
        .view()
        .peers
        .values()
        .any(|peer| peer.up && peer.stop_order > known)
}

async fn read(shared: &Shared, mut peer: Control) {
    loop {
        if let Ok(Ok(answer)) = timeout(ANSWER_WITHIN, peer.get_node_status(NodeStatusRequest {})).await
            && let status = answer.get_ref()
            && status.copy.is_none()
            && !shared.is_of_another_history(status)
        {
            return status.orders.iter().for_each(|theirs| shared.orders.merge(theirs));
        }
        sleep(RETRY).await;
    }
}
