//! Keeps this node within one history of the file system (docs/internals/adr/0044-one-history.md). It connects the node
//! to `Lineage`, which has the state.
//!
//! - The node reports its *store state*: its stage after a forced recovery, its newest entries and whether it serves.
//! - It *stands down*, which means that it leaves the cluster, when another history has superseded its own.
//! - It ignores a peer whose store conflicts with its own, for example after a fork (see `relation`).

use super::lineage::Update;
use super::relation::{Own, Relation, Report};
use super::service::Moment;
use super::{span, unshared};
use crate::id::NodeId;
use crate::node::Node;
use crate::node::role::Role;
use crate::raft::fingerprints;
use crate::raft::wire::PeerMessage;
use holdfast_proto::history::{EntryHash, Span, Stage, Standing as StoreState};
use holdfast_proto::stream::NodeState;
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;
use holdfast_storage::store::ancestry::{self, Ancestry};
use holdfast_storage::types::{LogIndex, Term};
use std::sync::atomic::Ordering;

/// A lone node first gives its peers this long to answer, which covers one handshake that times out and the next.
const HANDSHAKE_WAIT_MS: u64 = 2_500;
/// A change to a file takes at least this much of the log.
const CHANGE_BYTES_MIN: u64 = 128;

/// What the node has last read about its own store. Other threads change the originals at any time.
#[derive(Clone, Copy, Default)]
pub(in crate::node) struct OwnStore {
    /// Identifies the file system. It is zero if there is none yet.
    pub(in crate::node) history: u64,
    pub(in crate::node) stage: Stage,
    /// The newest entries whose changes the store has.
    pub(in crate::node) tip: Option<Span>,
}

impl<D: Disk, M: Meta> Node<D, M> {
    /// Passes this node's current state to the core and to `Lineage`, which report it to the peers. The node calls this
    /// at its start and at each tick.
    pub(in crate::node) fn update_store_state(&mut self) {
        let now_ms = self.now.boot_ms;
        // The stage follows from the recovery mark and the record of `holdfast recover --alone`.
        let stage = match (
            self.shared.is_recovering(),
            self.shared.names_survivor.load(Ordering::Relaxed),
        ) {
            (false, false) => Stage::Quorum,
            (true, false) => Stage::Waiting,
            (true, true) => Stage::Alone,
            (false, true) => Stage::Joining,
        };
        let serves = !matches!(self.role, Role::None | Role::Lost { .. });
        self.serving_since_ms = serves.then(|| self.serving_since_ms.unwrap_or(now_ms));
        let history = self.shared.lineage.history();
        let tip = self.shared.store.ancestry_tip().map(span::encode);
        self.own_store = OwnStore { history, stage, tip };
        self.advertise();

        let lineage = &self.shared.lineage;
        let core = &mut self.core;
        let quorum_since_term = core.quorum_since_term(now_ms);
        let quorum_start = self.shared.store.first_entry_since(Term(quorum_since_term));
        // A store without a checkpoint knows no history until redo, but its peers must not take it for empty.
        let unapplied = (history == 0 && core.last() > 0).then(Span::default);
        let store_state = StoreState {
            stage: stage.into(),
            tip: tip.or(unapplied),
            served_ms: self.serving_since_ms.map_or(0, |since_ms| now_ms - since_ms + 1),
            quorum_since_term,
            quorum_start: quorum_start.map(span::encode),
            quorum_serves: !self.withdrawn && core.has_live_leader(now_ms) && quorum_start.is_some(),
            known_joined: self.store_ids.joined().collect(),
            ..StoreState::default()
        };
        let serves = !self.withdrawn && core.has_live_leader(now_ms);
        let logged = &core.fingerprints.ancestry;
        let own = Own {
            id: self.config.id.0,
            history,
            stage,
            is_alone: core.reports_alone(),
            leader: core.leader().filter(|_| serves).unwrap_or(0),
            logged: logged.clone(),
            committed: committed(logged, core.committed(), self.shared.store.awaited_spans()),
            ..Own::default()
        };
        let heard_ms = if core.is_leader() { now_ms } else { core.leader_heard_ms };
        lineage.update(Update {
            own,
            store_state,
            now: Moment {
                boot_ms: now_ms,
                unix_ms: unshared::unix_ms(self.now.wall),
            },
            served_ago_ms: serves.then(|| now_ms.saturating_sub(heard_ms)),
        });
        // This comes after `update`, in which a lone node judges its peers.
        core.has_rival = lineage.has_rival() || now_ms < self.started_ms + HANDSHAKE_WAIT_MS;
    }

    /// Forgets the hashes of old entries at which no peer's log can end, because no comparison needs them. An absent
    /// peer cannot have received more than one log of entries without reaching a new section of the term.
    pub(in crate::node) fn trim_hashes(&self) {
        let (log, count) = (&self.shared.log, self.shared.log_bytes / CHANGE_BYTES_MIN);
        if log.is_whole() {
            let (log_start, stored) = (LogIndex(log.first_index().0 - 1), self.core.stored_by_peers());
            self.shared.store.hashes.trim(log_start, stored, count);
        }
    }

    /// Withdraws this node if another history has superseded its store.
    pub(in crate::node) fn stand_down_if_obsolete(&mut self) {
        if let Some(peer) = self.shared.lineage.outlived() {
            self.withdraw(format!("{peer} has continued without this node's data"));
        }
    }

    /// Updates the relation with the peer that sent this state. Returns true if the state proves a fork.
    pub(in crate::node) fn check_peer_history(&mut self, from: NodeId, state: &NodeState) -> bool {
        let (lineage, own) = (&self.shared.lineage, self.own_store.history);
        let is_same = own != 0 && state.history == own;
        // Whatever stage a peer reports, it elects another leader only after the quorum has returned.
        let has_quorum = state.stage() == Stage::Quorum || ![0, self.config.id.0].contains(&state.leader);
        // This node is alone, but the peer has seen the quorum return. This store is therefore a restored copy.
        if is_same && has_quorum && self.core.is_alone() && self.shared.is_recovering() {
            lineage.is_outlived_by(&self.name(from));
        }
        lineage.hear_report(&Report::of_state(from.0, state));
        // A store without a checkpoint knows no history until redo.
        let hash = state.hash.filter(|_| is_same || own == 0 || state.history == 0);
        let differing = hash.filter(|theirs| self.core.fingerprints.differ_at(theirs));
        differing.inspect(|theirs| self.note_fork(from, self.core.fingerprints.hash_at(theirs.index)));
        differing.is_some()
    }

    /// Ignores the peer from now on. `proof` is this node's hash of an entry for which the peer has another.
    pub(in crate::node) fn note_fork(&self, from: NodeId, proof: Option<EntryHash>) {
        self.shared.lineage.prove_fork(from.0, proof);
    }

    /// Acts on the relation with each peer, and copies it into the view. Other threads change the relations too, in
    /// handshakes and in the exchange of status.
    pub(in crate::node) fn act_on_relations(&mut self) {
        let stores = self.store_ids.fingerprints();
        for peer in Vec::from_iter(self.peers.keys().copied()) {
            let record = self.shared.lineage.record(peer);
            let is_lasting_conflict = record.relation.is_lasting_conflict();
            // The log indexes of the other side mean nothing here, so they must not make a later resync look outdated.
            if is_lasting_conflict && stores.get(&peer) == Some(&record.store) {
                self.store_ids.discount(peer);
            }
            if is_lasting_conflict && !self.peers[&peer].other_history {
                tracing::error!(
                    peer = self.name(NodeId(peer)),
                    relation = ?record.relation,
                    "this peer has different data, and is ignored; see troubleshooting.md#two-sides-have-different-data"
                );
            }
            let has_new_store = self.store_ids.is_strange(peer);
            self.peer_view(NodeId(peer)).show(&record, has_new_store);
        }
    }

    /// Returns false for a message that this peer must not get. In a state message, it also fills in the fields that
    /// depend on the receiver.
    ///
    /// A peer that is ignored still gets this node's state, unless its store is an older one of the same file system.
    /// The state proves a fork, tells a lone node that the quorum is back, and lets an empty node accept this node's
    /// store.
    pub(in crate::node) fn may_send(&self, to: u64, message: &mut PeerMessage) -> bool {
        let (record, is_strange) = (self.shared.lineage.record(to), self.store_ids.is_strange(to));
        let PeerMessage::State(state) = message else {
            return !is_strange && !record.relation.is_lasting_conflict();
        };
        self.advertise_stores(to, &record, state);
        !is_strange || record.relation.is_conflict() || record.relation == Relation::Empty
    }

    /// Returns true if the message has other entries than those whose changes a resync has brought. Such a message can
    /// arrive before the state that reveals the fork.
    pub(in crate::node) fn contradicts_resync(&self, message: &PeerMessage) -> bool {
        let PeerMessage::Raft(raft) = message else {
            return false;
        };
        self.shared.store.awaited_spans().iter().any(|awaited| {
            let mut entries = raft.message.entries.iter();
            entries.any(|entry| awaited.contradicts(&ancestry::Span::of_entry(LogIndex(entry.index), Term(entry.term))))
                || fingerprints::of_append(&raft.message)
                    .iter()
                    .any(|span| span.term == awaited.term && awaited.contradicts(span))
        })
    }
}

/// Returns the entries up to `committed`, followed by the `awaited` ones whose changes a resync has brought.
fn committed(logged: &Ancestry, committed: u64, awaited: &[ancestry::Span]) -> Ancestry {
    let awaited = if awaited.last().is_some_and(|span| span.last.0 > committed) {
        awaited
    } else {
        &[]
    };
    let before_awaited = awaited.first().map_or(u64::MAX, |span| span.first.0.saturating_sub(1));
    let last = LogIndex(committed.min(before_awaited));
    let spans = logged.0.iter().filter(|span| span.first <= last);
    let spans = spans.map(|span| ancestry::Span {
        last: span.last.min(last),
        ..*span
    });
    Ancestry(spans.chain(awaited.iter().copied()).collect())
}
