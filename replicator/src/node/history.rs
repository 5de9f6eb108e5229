//! Keeps this node within one history: it reports its standing, stands down when it is obsolete, and ignores peers that
//! have other data.

use super::Node;
use super::role::Role;
use super::span;
use crate::id::NodeId;
use crate::raft::fingerprints;
use crate::raft::wire::PeerMessage;
use holdfast_proto::history::{Span, Stage, Standing};
use holdfast_proto::stream::NodeState;
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;
use holdfast_storage::store::ancestry;
use holdfast_storage::types::{LogIndex, Term};
use std::sync::atomic::Ordering;

/// A lone node first gives its peers this long to answer, which covers one handshake that times out and the next.
const GREETING_MS: u64 = 2_500;
/// A change to a file takes at least this much of the log.
const CHANGE_BYTES_MIN: u64 = 128;

impl<D: Disk, M: Meta> Node<D, M> {
    /// The node calls this at its start and at each tick.
    pub(super) fn update_standing(&mut self) {
        let (now_ms, lineage) = (self.now.boot_ms, &self.shared.lineage);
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
        let core = &mut self.core;
        (core.history, core.stage) = (lineage.history(), stage);
        core.tip = self.shared.store.ancestry_tip().map(span::encode);
        let quorum_since_term = core.quorum_since_term(now_ms);
        let quorum_start = self.shared.store.first_entry_since(Term(quorum_since_term));
        // A store without a checkpoint knows no history until redo, but its peers must not take it for empty.
        let unapplied = (core.history == 0 && core.last() > 0).then(Span::default);
        let standing = Standing {
            stage: stage.into(),
            tip: core.tip.or(unapplied),
            served_ms: self.serving_since_ms.map_or(0, |since_ms| now_ms - since_ms + 1),
            quorum_since_term,
            quorum_start: quorum_start.map(span::encode),
            quorum_serves: !self.withdrawn && core.has_live_leader(now_ms) && quorum_start.is_some(),
            known_joined: self.store_ids.joined().collect(),
            ..Standing::default()
        };
        lineage.update(self.config.id.0, standing, now_ms);
        core.has_rival = lineage.has_rival(now_ms) || now_ms < self.started_ms + GREETING_MS;
    }

    /// Forgets the hashes of entries at which no peer's log can end. An absent peer cannot have received more than one log
    /// of entries without reaching a new section.
    pub(super) fn trim_hashes(&self) {
        let (log, count) = (&self.shared.log, self.shared.log_bytes / CHANGE_BYTES_MIN);
        if log.is_whole() {
            let (log_start, stored) = (LogIndex(log.first_index().0 - 1), self.core.stored_by_peers());
            self.shared.store.hashes.trim(log_start, stored, count);
        }
    }

    pub(super) fn stand_down_if_obsolete(&mut self) {
        if let Some(peer) = self.shared.lineage.outlived() {
            self.withdraw(format!("{peer} has continued without this node's data"));
        }
    }

    /// Returns true if the peer that sent this state has other data. Its messages do not count then.
    pub(super) fn hear_history(&mut self, from: NodeId, state: &NodeState) -> bool {
        let (own, stage) = (self.core.history, self.core.stage);
        let is_same = own != 0 && state.history == own;
        // An older release reports no stage, but it elects another leader only after the quorum has returned.
        let has_quorum = state.stage() == Stage::Quorum || ![0, self.config.id.0].contains(&state.leader);
        if is_same && has_quorum && self.core.is_alone() && self.shared.is_recovering() {
            self.shared.lineage.is_outlived_by(&self.name(from));
        }
        self.peer_view(from).is_obsolete_survivor = is_same && state.alone && stage == Stage::Quorum;
        if is_same {
            self.compare_ancestry(from, state.tip);
        }
        // A store without a checkpoint knows no history until redo.
        let hash = state.hash.filter(|_| is_same || own == 0 || state.history == 0);
        if let Some(theirs) = hash.filter(|theirs| self.core.fingerprints.differ_at(theirs)) {
            self.peer_view(from).fork_proof = self.core.fingerprints.hash_at(theirs.index);
            self.note_fork(from);
        }
        self.has_other_file_system(from, state) || self.peer_view(from).has_forked
    }

    /// Ignores a peer with this node's history if the two have committed different entries, or used one term differently.
    pub(super) fn compare_ancestry(&mut self, from: NodeId, tip: Option<Span>) {
        let Some(tip) = tip.as_ref().map(span::decode) else {
            return;
        };
        if self.shared.store.ancestry_contradicts(&tip) || self.core.fingerprints.ancestry.has_other_use_of_term(&tip) {
            self.note_fork(from);
        }
    }

    /// Ignores the peer from now on, and reports that.
    pub(super) fn note_fork(&mut self, from: NodeId) {
        if !std::mem::replace(&mut self.peer_view(from).has_forked, true) {
            self.set_apart(from);
            tracing::error!(
                peer = self.name(from),
                "this peer and this node each have changes that the other lacks, so it is ignored; see \
                 troubleshooting.md#two-sides-have-different-data"
            );
        }
    }

    /// Returns true if the message has other entries than those whose changes a resync has brought. Such a message can
    /// arrive before the state that reveals the fork.
    pub(super) fn contradicts_resync(&self, message: &PeerMessage) -> bool {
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

    /// Detects that two clusters were created from one configuration. The handshake does that too, but it may have
    /// come before either side had a file system.
    fn has_other_file_system(&mut self, from: NodeId, state: &NodeState) -> bool {
        if state.last_index == 0 {
            self.seen_empty.insert(from);
        }
        // After a forced recovery, a peer with a log of unknown history is one of the nodes that were given up.
        let was_given_up = state.history == 0 && self.shared.is_recovering() && !self.seen_empty.contains(&from);
        let own = self.core.history;
        let is_other = own != 0 && (was_given_up || (state.history != 0 && state.history != own));
        if is_other && !self.peer_view(from).other_history {
            self.set_apart(from);
            tracing::error!(
                peer = self.name(from),
                "this peer has a different file system, created at another time, and is ignored; see \
                 troubleshooting.md#two-sides-have-different-data"
            );
        }
        is_other
    }

    fn set_apart(&mut self, peer: NodeId) {
        if !self.store_ids.is_strange(peer.0) {
            self.store_ids.discount(peer.0);
        }
        self.store_ids.set_apart(peer.0);
        let view = self.peer_view(peer);
        (view.other_history, view.strange) = (true, true);
    }
}
