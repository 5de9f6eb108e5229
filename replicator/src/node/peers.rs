//! Handles the handshakes, connections and messages of the peers. It ignores a peer whose store is not the known one
//! (see `history::store_ids`), or whose data conflicts with this node's (see `history::store_state`).
//!
//! A *withdrawn* node has left the cluster until its next start (see `Node::withdraw`).

use super::history::relation::Report;
use super::history::{span, store_ids};
use super::status::view::PeerView;
use super::{Handshake, Node, PeerEvent};
use crate::id::NodeId;
use crate::raft::wire::PeerMessage;
use holdfast_proto::stream::NodeState;
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;
use holdfast_storage::store::ancestry::Ancestry;

impl<D: Disk, M: Meta> Node<D, M> {
    pub(super) fn on_peer(&mut self, peer: NodeId, event: PeerEvent) {
        match event {
            PeerEvent::Handshake(handshake) => self.on_handshake(peer, handshake),
            PeerEvent::Connected => {
                tracing::info!(peer = self.name(peer), "connected");
                self.core.reached(peer.0);
                let view = self.peer_view(peer);
                view.up = true;
                view.connections += 1;
                view.down = None;
                self.update_bootstrap();
            }
            PeerEvent::Disconnected { why } => self.on_disconnected(peer, why),
            PeerEvent::Message(message) => self.on_message(peer, message),
        }
    }

    pub(super) fn peer_view(&mut self, peer: NodeId) -> &mut PeerView {
        self.peers.entry(peer.0).or_default()
    }

    /// Records what a peer reports about itself when a connection opens, and checks its store id.
    fn on_handshake(&mut self, peer: NodeId, handshake: Handshake) {
        let store_id = handshake.store_id.as_str();
        let joined = handshake.joined.0;
        if handshake.history != 0 {
            self.core.data_elsewhere = true;
            self.shared.lineage.record_peer_with_data(&self.name(peer));
        }
        self.core.on_handshake(peer.0, handshake.timing, joined);
        // A leader has every committed entry, so a known store whose resync ended beyond its log comes from another
        // history or fork. Its index is forgotten before the check below, so that any resynced store may replace it.
        let is_ahead = |(id, joined)| id == peer.0 && joined > self.core.last();
        if self.core.is_leader() && self.store_ids.joined().any(is_ahead) {
            self.store_ids.discount(peer.0);
        }
        let is_known = self.store_ids.accepts(peer.0, store_id, joined);
        if !is_known {
            tracing::error!(
                peer = self.name(peer),
                store_id,
                "this peer has a different store than before; it is ignored until it has been resynced"
            );
        }
        let view = self.peer_view(peer);
        view.succeeds = handshake.succeeds.into();
        view.has_handshake = true;
        view.has_data = handshake.history != 0 || handshake.tip.is_some();
        self.shared.lineage.hear_store(&Report {
            id: peer.0,
            store: store_ids::fingerprint(store_id),
            history: handshake.history,
            ancestry: Ancestry(handshake.tip.iter().map(span::decode).collect()),
            ..Report::default()
        });
    }

    /// Records a lost or failed connection. Only the first failure in a series is logged, and its time is kept.
    fn on_disconnected(&mut self, peer: NodeId, why: String) {
        let name = self.name(peer);
        let now_ms = self.now.boot_ms;
        let view = self.peer_view(peer);
        match &mut view.down {
            Some((known, _)) if !view.up => *known = why,
            _ => {
                tracing::warn!(peer = name, why, "not connected");
                view.down = Some((why, now_ms));
            }
        }
        view.up = false;
        self.core.lost(peer.0);
    }

    /// Passes a peer's message on, unless the peer is ignored.
    fn on_message(&mut self, from: NodeId, message: PeerMessage) {
        let state = match &message {
            PeerMessage::State(state) => Some(state),
            _ => None,
        };

        // Drop the messages of a peer with other data. Its state is examined before the relation, because the state can
        // reveal a conflict or end one.
        if self.withdrawn
            || self.drill_drops(from.0, &message)
            || state.is_some_and(|state| self.check_peer_history(from, state))
            || self.shared.lineage.relation(from.0).is_conflict()
            || self.contradicts_resync(&message)
        {
            return;
        }

        // Drop the messages of a peer with an unknown store. An empty node may first accept that store.
        if let Some(state) = state {
            self.accept_store_while_empty(from, state);
        }
        if !self.store_ids.is_heard(from.0) {
            return;
        }

        // Only a peer that has passed both checks is trusted about the third node.
        if let Some(state) = state {
            self.learn_third_store(from, state);
        }
        match message {
            PeerMessage::CheckPart(part) => self.checks.on_peer_result(from, part),
            PeerMessage::Raft(raft) if self.core.proves_fork(&raft) => self.note_fork(from, None),
            message => {
                self.is_sync_requested |= matches!(message, PeerMessage::SyncNow(_));
                self.core.message(from.0, message, self.now.boot_ms);
            }
        }
    }

    /// Compares the store that a peer knows for the third node with the one that this node knows.
    fn learn_third_store(&mut self, from: NodeId, state: &NodeState) {
        if self.core.is_leader() {
            return;
        }
        let fingerprint = state.third_store;
        // Take the leader's word if this node has never met the third node, or has met only a different store.
        if state.leader == from.0 {
            if let Some(third) = self.core.third(from.0) {
                self.store_ids.told(third, fingerprint);
            }
            if let Some(peer) = self.store_ids.disputed(from.0, fingerprint).map(NodeId) {
                tracing::error!(
                    peer = self.name(peer),
                    by = self.name(from),
                    "the leader knows this peer with a different store; it is ignored until it has been resynced"
                );
            }
        }
        // The current leader can confirm any store that the third node has shown here.
        if self.is_from_current_leader(from, state)
            && let Some(third) = self.core.third(from.0)
            && self.store_ids.accept_leaders_store(third, fingerprint)
        {
            tracing::warn!(
                peer = self.name(NodeId(third)),
                by = self.name(from),
                "the leader replicates to this peer's store; the peer is no longer ignored"
            );
        }
        // Any peer can confirm a store, unless it comes from an earlier resync than the known one.
        if let Some(peer) = self.store_ids.vouched(from.0, fingerprint).map(NodeId) {
            tracing::warn!(
                peer = self.name(peer),
                by = self.name(from),
                "the third node confirms this peer's new store; the peer is no longer ignored"
            );
        }
    }

    /// Returns true if this node follows the sender, and has no entry that the sender lacked when it sent this state. A
    /// deposed leader or a delayed state may name a store that has been replaced since.
    fn is_from_current_leader(&self, from: NodeId, state: &NodeState) -> bool {
        let is_followed = self.core.leader() == Some(from.0) && self.core.has_live_leader(self.now.boot_ms);
        is_followed && state.leader == from.0 && state.last_index >= self.core.last()
    }
}
