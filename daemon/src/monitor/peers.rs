//! Pulls the peers' events. A request waits at the peer until there is news, so an event arrives within milliseconds.

use std::time::Duration;

use holdfast_proto::events::events_client::EventsClient;
use holdfast_proto::events::{Cursor, ReadRequest, ReadResponse, Subscription};
use holdfast_replicator::clock::boottime_ms;
use tonic::Code;
use tonic::transport::Channel;

use super::Monitor;

const WAIT_MS: u32 = 1000;
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// What a peer said last. It is kept when the peer becomes unreachable.
#[derive(Debug, Clone, Default)]
pub(crate) struct Peer {
    /// A peer of an older release neither records events nor sends alerts.
    pub(crate) has_events: bool,
    pub(crate) subscriptions: Vec<Subscription>,
}

pub(super) async fn follow(monitor: &Monitor) {
    let current = monitor.live.now();
    let names = current.config.cluster.nodes.iter().map(|node| node.name.as_str());
    let peers = names.filter(|name| *name != monitor.node);
    futures::future::join_all(peers.map(|name| follow_one(monitor, name))).await;
}

async fn follow_one(monitor: &Monitor, name: &str) {
    let mut changes = monitor.live.changes();
    let mut cursor = None;
    loop {
        // The peer's address and the certificates may change.
        let current = changes.borrow_and_update().clone();
        let peer = current.node(name).filter(|peer| !peer.removed);
        match peer.and_then(|peer| crate::peers::channel(&current, peer).ok()) {
            Some(channel) => tokio::select! {
                () = pull(monitor, name, EventsClient::new(channel), &mut cursor) => {}
                _ = changes.changed() => {}
            },
            None => drop(changes.changed().await),
        }
    }
}

async fn pull(monitor: &Monitor, name: &str, mut client: EventsClient<Channel>, cursor: &mut Option<Cursor>) {
    loop {
        let request = ReadRequest {
            after: *cursor,
            wait_ms: WAIT_MS,
        };
        match tokio::time::timeout(ANSWER_WITHIN, client.read(request)).await {
            Ok(Ok(response)) => {
                *cursor = response.get_ref().next;
                take_in(monitor, name, response.into_inner());
                continue;
            }
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                monitor.peers().insert(name.to_owned(), Peer::default());
            }
            // Status reports a peer that does not answer.
            _ => {}
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

fn take_in(monitor: &Monitor, name: &str, response: ReadResponse) {
    if let Some(traffic) = response.traffic {
        if let Some(handover) = response.handover {
            monitor.roles.hear_handover(handover, traffic.at_ms, boottime_ms());
        }
        monitor.traffic.hear(name, traffic);
    }
    let peer = Peer {
        has_events: true,
        subscriptions: response.subscriptions,
    };
    monitor.peers().insert(name.to_owned(), peer);
    if !response.records.is_empty() {
        monitor.merge(response.records);
    }
}
