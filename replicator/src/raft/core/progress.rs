//! Corrects what raft-rs assumes about logs. raft-rs trusts that a node keeps what it has confirmed. That is untrue of
//! a virtual machine that is reverted to a snapshot, and of a disk that ignores flushes.
//!
//! As the leader, raft-rs keeps a `Progress` for each peer: `matched` is the last index that the peer has confirmed,
//! and `next_idx` is the next one to send.

use super::Core;
use crate::raft::memory_log::OldEntries;
use crate::raft::unclean_start::Position;
use holdfast_proto::stream::NodeState;
use raft::INVALID_ID;
use raft::eraftpb::Message;

impl<O: OldEntries> Core<O> {
    /// Steps down if the peer has entries of this leader's term that the leader lacks. Only a leader creates entries of
    /// its term, so it was reverted together with its memory, or was restored and uses the term a second time.
    pub(super) fn step_down_if_reverted(&mut self, peer: u64) {
        let state = self.peers.get(&peer).and_then(|peer| peer.state.as_ref());
        let term = self.term();
        if self.is_leader() && state.is_some_and(|state| state.last_term == term && state.last_index > self.last()) {
            self.node.raft.become_follower(term, INVALID_ID);
            self.after_step();
        }
    }

    /// Forgets what a peer has confirmed, unless the end of its log proves that it still has those entries. Call this
    /// with the first state message of each connection, and of each start of the peer.
    pub(super) fn verify_progress(&mut self, id: u64, state: &NodeState) {
        let last = state.last_index;
        // If this log has the peer's last entry with the same term, the peer's whole log is a prefix of this one.
        let is_prefix = self.term_at(last) == Some(state.last_term);
        let proven = if is_prefix { last } else { 0 };
        let (_, matched) = self.confirmed_by(id);
        let has_forgotten = last < matched || Some(state.last_term) < self.term_at(matched);
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.received.index = peer.received.index.min(proven);
        peer.delivery.confirmed = peer.delivery.confirmed.min(proven);
        if matched > proven
            && let Some(progress) = self.node.raft.mut_prs().get_mut(id)
        {
            // Let raft-rs search again for the point up to which the two logs agree.
            progress.matched = proven;
            progress.become_probe();
            progress.next_idx = last.min(matched) + 1;
            // Record the loss for status. A log that ends no later than the peer's last resync is no loss: it has
            // started again, and may be shorter than that of the previous store.
            if has_forgotten && last > peer.joined {
                peer.forgot = Some((matched.saturating_sub(last).max(1), self.now_ms));
            }
        }
    }

    /// Records how far an append shows this log to match its sender's. raft-rs may not have stored its entries yet.
    pub(super) fn note_match(&mut self, append: &Message) {
        if self.node.raft.raft_log.match_term(append.index, append.log_term) && append.term >= self.term() {
            let end = append.index + append.entries.len() as u64;
            self.matches_leader = self.matches_leader.max(Position {
                term: append.term,
                index: end,
            });
            self.compared_until = self.compared_until.max(end);
        }
    }

    /// Limits a heartbeat's commit index to the entries that are known to be its sender's. A heartbeat names no entry's
    /// term, so it would otherwise commit whatever a reverted log has at that index.
    pub(super) fn limit_commit(&self, heartbeat: &mut Message) {
        let Position { term, index } = self.matches_leader;
        if self.position().term != heartbeat.term {
            heartbeat.commit = heartbeat.commit.min(if term == heartbeat.term { index } else { 0 });
        }
    }

    /// Makes raft-rs skip entries that this leader no longer has or cannot read, if the peer already has them. That
    /// happens after a resync, or when the peer's acknowledgements were lost. `last` is the end of the peer's log.
    pub(super) fn skip_unavailable_entries(&mut self, peer: u64, last: u64) {
        if !self.is_leader() {
            return;
        }
        let mut first = self.first();
        let own_last = self.last();
        // Unreadable entries are skipped only if the peer's log is a prefix of this one.
        let peer_last_term = self.peers.get(&peer).and_then(|peer| Some(peer.state?.last_term));
        if peer_last_term.is_some() && self.node.raft.raft_log.term(last).ok() == peer_last_term {
            first = first.max(self.unreadable_at + 1);
        }
        if let Some(progress) = self.node.raft.mut_prs().get_mut(peer)
            && progress.next_idx < first
            && last.saturating_add(1) >= first
        {
            progress.become_probe();
            progress.next_idx = last.min(own_last) + 1;
        }
    }
}
