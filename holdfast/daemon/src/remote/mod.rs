//! The link to a node on another network: the limit on its rate, and whether writes wait for it.
//!
//! 1. A standby *carries the writes* if it answers, and has what this leader had committed a moment ago.
//! 2. `cluster.remote_mbit_s` applies while the other standby carries the writes, and commits and the lease are on
//!    time.
//! 3. Status names the round trip to a distant standby while the other does not carry the writes.
//! 4. The round trip to each peer is measured now and then, so that status can say what the loss of a node would cost.

mod paced;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::cadence::next_turn;
use holdfast_config::Timers;
use holdfast_replicator::node::view::View;
use holdfast_replicator::runtime::net::RateLimit;
use holdfast_setup::server::preflight::network::round_trip;
use holdfast_system::clock::boottime_ms;
use tokio::time::sleep;

pub(crate) use self::paced::Paced;
use holdfast_cluster::node::local::LocalNode;

/// The limit must end well before the lease, which may depend on the heartbeats that it delays.
const LIMIT_EVERY: Duration = Duration::from_millis(50);
/// How long ago "a moment ago" in rule 1 is. The periodic checks for rules 3 and 4 also run at this interval.
const MOMENT: Duration = Duration::from_secs(1);
/// A catch-up lengthens the round trip while it lasts, so an old measurement says little.
const MEASURE_EVERY_MS: u64 = 30_000;

/// Returns true if the standby other than `remote` carries the writes (rule 1). `earlier` is the view of a moment ago.
fn other_carries_writes(remote: u64, view: &View, earlier: &View) -> bool {
    view.peers.iter().any(|(id, peer)| {
        let answers = peer.up && view.at_ms <= peer.heard_ms + MOMENT.as_millis() as u64;
        *id != remote && answers && !peer.strange && peer.stall.is_none() && peer.last_index >= earlier.committed
    })
}

/// Returns true if the rate to the node `remote` may be limited (rule 2).
fn may_limit(remote: u64, view: &View, earlier: &View, timers: &Timers) -> bool {
    // The lease shows a dead standby first, because a peer reports its state only a few times a second.
    let lease_left = Duration::from_millis(view.lease_until_ms.saturating_sub(view.at_ms));
    let is_renewed = !view.role.accepts() || lease_left + 3 * timers.heartbeat_ticks * timers.tick >= timers.lease();
    view.leader.is_some()
        && is_renewed
        && view.committed >= earlier.sequenced
        && other_carries_writes(remote, view, earlier)
}

/// Keeps publishing the rate limit for the peer with priority 0, which is the node that may be on another network.
pub(crate) async fn limit_rate(local: Arc<LocalNode>) {
    let (mut changes, mut views) = (local.live.changes(), VecDeque::new());
    let sender = &local.live.remote.limit;
    let set = |limit| sender.send_if_modified(|published| std::mem::replace(published, limit) != limit);
    loop {
        let current = changes.borrow_and_update().clone();
        let config = &current.config;
        let remote = config.priorities.of_nodes.iter().position(|priority| *priority == 0);
        let remote = remote.filter(|index| *index != config.this);
        // Even an unlimited rate is set, because it limits how much data waits in the kernel ahead of a heartbeat.
        let unlimited = remote.map(|index| RateLimit {
            peer: config.cluster.nodes[index].address,
            bytes_per_s: u32::MAX,
        });
        let Some((remote, mbit_s)) = remote.zip(config.priorities.remote_mbit_s) else {
            set(unlimited);
            // `local` owns the sender.
            let _ = changes.changed().await;
            continue;
        };
        views.push_front(local.view());
        views.truncate(MOMENT.div_duration_f32(LIMIT_EVERY) as usize);
        let limit = RateLimit {
            peer: config.cluster.nodes[remote].address,
            bytes_per_s: mbit_s * 125_000,
        };
        let is_limited = may_limit(remote as u64 + 1, &views[0], &views[views.len() - 1], &config.timers);
        set(if is_limited { Some(limit) } else { unlimited });
        sleep(LIMIT_EVERY).await;
    }
}

/// Records when the log grows, and publishes the standby for which all writes wait, if any (rule 3).
pub(crate) async fn watch_writes(local: Arc<LocalNode>) {
    let remote = &local.live.remote;
    loop {
        let earlier = local.view();
        let written = local.handle.log_bytes_written();
        remote
            .timeline
            .lock()
            .observe(boottime_ms(), earlier.sequenced, written);
        sleep(MOMENT).await;
        let view = local.view();
        let is_awaited = |id: &u64| view.peers[id].up && !other_carries_writes(*id, &view, &earlier);
        let awaited = view.peers.keys().copied().find(is_awaited);
        remote
            .awaited
            .send_replace(awaited.filter(|_| view.role.accepts() && !view.alone));
    }
}

/// Measures the round trip to each connected peer periodically, and at once when writes begin to wait for it (rule 4).
pub(crate) async fn measure_round_trips(local: Arc<LocalNode>) {
    let remote = &local.live.remote;
    // For each connected peer, the time of the last measurement and whether writes waited for that peer.
    let mut measured: BTreeMap<u64, (u64, bool)> = BTreeMap::new();
    loop {
        next_turn(MOMENT).await;
        let (view, current) = (local.view(), local.live.current());
        measured.retain(|id, _| view.peers.get(id).is_some_and(|peer| peer.up));
        for id in view.peers.iter().filter(|(_, peer)| peer.up).map(|(id, _)| *id) {
            let is_awaited = *remote.awaited.borrow() == Some(id);
            let is_due = measured.get(&id).is_none_or(|(at_ms, was_awaited)| {
                view.at_ms >= at_ms + MEASURE_EVERY_MS || (is_awaited && !was_awaited)
            });
            if is_due {
                let peer = &current.config.cluster.nodes[id as usize - 1];
                let time = round_trip(current.own().address, peer.control()).await;
                measured.insert(id, (view.at_ms, is_awaited));
                remote.round_trips.lock().extend(time.map(|time| (id, time)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_replicator::node::view::PeerView;

    use super::*;

    #[test]
    fn the_limit_ends_whenever_the_local_standby_does_not_carry_the_writes() {
        let peer = PeerView {
            up: true,
            heard_ms: 600,
            last_index: 9,
            ..PeerView::default()
        };
        let earlier = View {
            at_ms: 1100,
            leader: Some(1),
            committed: 9,
            sequenced: 10,
            ..View::default()
        };
        let holds = |committed, local| {
            let view = View {
                committed,
                peers: [(2, local), (3, peer.clone())].into(),
                ..earlier.clone()
            };
            may_limit(3, &view, &earlier, &Timers::default())
        };
        assert!(holds(10, peer.clone()) && !holds(9, peer.clone()));
        let silent = PeerView {
            heard_ms: 50,
            ..peer.clone()
        };
        let behind = PeerView {
            last_index: 8,
            ..peer.clone()
        };
        assert!(!holds(10, silent) && !holds(10, behind));
    }
}
