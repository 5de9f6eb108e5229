//! Read-only queries of the core. Plain numbers are log indexes, terms or Raft ids. docs/internals/glossary.md defines
//! the states of an entry: received, durable, committed and applied.

use super::{Core, Peer};
use crate::raft::memory_log::OldEntries;
use holdfast_proto::stream::{Handover, NodeState};
use holdfast_storage::types::LogIndex;
use raft::{INVALID_ID, StateRole};

/// A peer that lacks more bytes than this is not up to date. It exceeds what is in flight to a healthy peer under load.
const BEHIND_MAX: u64 = 16 << 20;

impl<O: OldEntries> Core<O> {
    /// Returns the Raft role, such as follower or leader.
    pub fn role(&self) -> StateRole {
        self.node.raft.state
    }
    pub fn is_leader(&self) -> bool {
        self.role() == StateRole::Leader
    }
    pub fn term(&self) -> u64 {
        self.node.raft.term
    }
    pub fn leader(&self) -> Option<u64> {
        Some(self.node.raft.leader_id).filter(|id| *id != INVALID_ID)
    }
    /// Returns the node that is neither this one nor `peer`.
    pub fn third(&self, peer: u64) -> Option<u64> {
        self.config.peers.iter().copied().find(|other| *other != peer)
    }
    /// Returns the last index of the log, including entries that are only in memory.
    pub fn last(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }
    /// Returns the last index that is synced to this node's log.
    pub fn durable(&self) -> u64 {
        self.node.raft.raft_log.persisted
    }
    pub fn committed(&self) -> u64 {
        self.node.raft.raft_log.committed
    }
    /// Returns the first index that the log still has, in memory or on disk.
    pub fn first(&self) -> u64 {
        self.node.raft.raft_log.first_index()
    }
    /// Returns when this node's lease expires, or zero if it has none.
    pub fn lease_until_ms(&self) -> u64 {
        if self.is_leader() { self.lease.until_ms() } else { 0 }
    }
    pub fn is_transferring(&self) -> bool {
        self.transfer.is_some()
    }
    /// Returns true once an election timeout has passed since the start, so that the previous leader's lease has
    /// expired.
    pub fn has_settled(&self) -> bool {
        self.ticks > u64::from(self.config.silent_ticks)
    }
    /// Returns true from a start after an unclean shutdown until this node has caught up or is elected.
    pub fn has_unclean_start(&self) -> bool {
        self.unclean_start.is_some()
    }
    /// Returns the end of the log for the clean-stop mark. Returns `None` if the node may still lack entries that it
    /// confirmed before an unclean shutdown, because a graceful stop does not restore them.
    pub fn clean_end(&self) -> Option<LogIndex> {
        (!self.has_unclean_start()).then(|| LogIndex(self.last()))
    }
    /// Returns when this node first took part in an election that the durable logs alone decided.
    pub fn durable_alone_ms(&self) -> Option<u64> {
        self.durable_alone_ms
    }
    /// Returns when this node first took part in an election after both it and a peer had crashed.
    pub fn crashed_together_ms(&self) -> Option<u64> {
        self.crashed_together_ms
    }
    /// Returns the bytes of entries in memory.
    pub fn held_bytes(&self) -> usize {
        self.node.store().held_bytes()
    }
    /// Returns how much of a store's `free` bytes remains once the entries after `applied` are applied.
    pub fn room(&self, free: u64, applied: u64) -> u64 {
        free.saturating_sub(self.node.store().files_after(applied))
    }
    /// Returns the bytes of the log that the peer lacks, as far as this leader knows.
    pub fn behind(&self, id: u64) -> u64 {
        let term = self.term();
        let matched = self.node.raft.prs().get(id).map_or(0, |progress| progress.matched);
        let reported = self.peers.get(&id).map_or(0, |peer| {
            let received = peer.received_in(term);
            received.max(peer.state.map_or(0, |state| state.last_index))
        });
        self.node.store().bytes_after(matched.max(reported))
    }
    /// Returns the bytes that this node has yet to apply. Entries from before its start are estimated.
    pub fn unapplied(&self) -> u64 {
        self.node.store().files_after(self.applied)
    }
    /// Returns the peers whose next entry has this index.
    pub fn who_needs(&self, next: u64) -> impl Iterator<Item = u64> {
        let needs = move |id: &&u64| {
            self.node
                .raft
                .prs()
                .get(**id)
                .is_some_and(|progress| progress.next_idx == next)
        };
        self.peers.keys().filter(needs).copied()
    }
    /// Returns true if the peer has nearly all entries, so that a transfer to it is quick.
    pub fn is_up_to_date(&self, id: u64) -> bool {
        self.behind(id) <= BEHIND_MAX
    }
    pub fn peer(&self, id: u64) -> Option<&Peer> {
        self.peers.get(&id)
    }

    /// Returns the index up to which a second node has this leader's entries, at least in memory. A node that is
    /// alone waits for no second one.
    pub fn received(&self) -> u64 {
        if self.is_alone() {
            return self.last();
        }
        let received = self.peers.keys().map(|id| self.confirmed_by(*id).0);
        received.max().unwrap_or(0).max(self.committed())
    }

    /// Returns the indexes up to which a peer has received this leader's entries, and has synced them.
    pub fn confirmed_by(&self, id: u64) -> (u64, u64) {
        let received = self.peers.get(&id).map_or(0, |peer| peer.received_in(self.term()));
        let progress = self.node.raft.prs().get(id).filter(|_| self.is_leader());
        let synced = progress.map_or(0, |progress| progress.matched);
        // A peer that was asked to answer only after its sync sends no `Received` message.
        (received.max(synced), synced)
    }

    /// Returns the end of a peer's log as it last reported it, if the peer is present.
    pub fn reported_end(&self, id: u64) -> Option<LogIndex> {
        let is_present = |peer: &&Peer| peer.reached && peer.heard_ms + super::HERE_MS > self.now_ms;
        Some(LogIndex(self.peers.get(&id).filter(is_present)?.state?.last_index))
    }

    /// Returns the last entry that both peers have reported as stored since this node started.
    pub(crate) fn stored_by_peers(&self) -> LogIndex {
        LogIndex(self.peers.values().map(|peer| peer.stored).min().unwrap_or(0))
    }

    /// Returns the index after which a peer, present or not, may still ask this node for entries.
    pub(crate) fn needed_after(&self) -> LogIndex {
        let trimmed = if self.node.store().is_whole() {
            self.first() - 1
        } else {
            0
        };
        self.stored_by_peers().max(LogIndex(trimmed))
    }

    /// Returns the approximate size of the entries after `index`.
    pub fn bytes_after(&self, index: LogIndex) -> u64 {
        self.node.store().bytes_after(index.0)
    }

    /// Returns true if this node leads and has applied an entry of its own term and everything that an earlier role in
    /// this term sequenced. Every change that was ever acknowledged is then visible here.
    pub fn has_applied_own_term(&self) -> bool {
        let own_term_first_index = self.own_term_first_index.filter(|_| self.is_leader());
        own_term_first_index.is_some_and(|first| self.applied >= first.max(self.role_ended_at_index))
    }

    /// Returns the peer that handed over the leadership for this term, and its handover message.
    pub fn given_by(&self) -> Option<(u64, &Handover)> {
        self.peers.iter().find_map(|(id, peer)| {
            let handover = peer.handover.as_ref()?;
            (handover.term.checked_add(1) == Some(self.term())).then_some((*id, handover))
        })
    }

    /// Returns when the peer that handed over stopped serving and when it transferred the leadership, if it reported
    /// that.
    pub(crate) fn handover_outage(&self) -> Option<(u64, u64)> {
        let (id, handover) = self.given_by().filter(|(_, handover)| handover.outage_ms > 0)?;
        let heard_ms = self.peers.get(&id)?.handover_heard_ms;
        Some((heard_ms.saturating_sub(handover.outage_ms), heard_ms))
    }

    /// Returns how long this leader must wait after its election before it adds the VIP. `after_lease_ms` is how long
    /// the previous holder may keep the VIP after its lease.
    pub fn address_wait_ms(&self, after_lease_ms: u64) -> u64 {
        // The timers of the nodes may differ, and the longest ones apply.
        let peer_timings = || self.peers.values().map(|peer| peer.timing);
        let after_ms = peer_timings().map(|timing| timing.after_lease_ms).max().unwrap_or(0);
        let lease_ms = peer_timings().map(|timing| timing.lease_ms).max().unwrap_or(0);
        let after_ms = after_ms.max(after_lease_ms);
        let lease_ms = lease_ms.max(self.config.lease_ms);
        // A VIP behind a gate does not outlast its lease (see `vip_gate`).
        let after_ms = if self.earlier_vips_are_gated() { 0 } else { after_ms };
        let given = self.given_by().map(|(_, handover)| handover);
        match given {
            // In these two cases, the previous leader's vip-agent has confirmed that the VIP is gone.
            _ if self.succeeds_exited_leader() => 0,
            Some(handover) if handover.vip_released => 0,
            // The previous leader never served, and has passed on the rest of its own wait (see `relay`).
            Some(Handover { relay: Some(relay), .. }) => relay.vip_wait_ms,
            // An ordinary election happens only after the previous lease has expired.
            None if self.asked_to_lead_term != self.term() => after_ms,
            // A handover ends the lease early, but the previous leader's vip-agent may not know that.
            _ => lease_ms.saturating_add(after_ms),
        }
    }

    /// Returns the term of the entry just before the first entry of this leader's term.
    pub fn before_own_term(&self) -> u64 {
        let before = self.own_term_first_index.map_or(0, |first| first - 1);
        self.node.raft.raft_log.term(before).unwrap_or(0)
    }

    /// Returns true if this node voted for another node in the current term.
    pub fn voted_for_other(&self) -> bool {
        self.node.raft.vote != INVALID_ID && self.node.raft.vote != self.config.id
    }

    /// Returns true if another node is known as the leader.
    pub fn follows_other(&self) -> bool {
        !self.is_leader() && self.leader().is_some_and(|id| id != self.config.id)
    }

    /// Returns the term of an entry, if the log has it in memory or on disk.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        self.node.raft.raft_log.term(index).ok().filter(|term| *term > 0)
    }

    /// Returns the peers that are permanently `out_of_reach`. There are none while older log entries may still be
    /// found.
    pub fn left_behind(&self) -> Vec<u64> {
        if self.node.store().is_whole() {
            self.out_of_reach()
        } else {
            Vec::new()
        }
    }

    /// Returns the peers that cannot catch up from this leader's log, because their next entry is missing or
    /// unreadable. Such a peer's log ends before this log starts, or ends with entries that no leader adopted while
    /// this log has only later terms.
    pub(super) fn out_of_reach(&self) -> Vec<u64> {
        let first = self.first();
        // This is zero if the term is unknown.
        let term_before_first = self.node.raft.raft_log.term(first.saturating_sub(1)).unwrap_or(0);
        let cannot_catch_up = |id: u64, state: &NodeState| {
            let progress = self.node.raft.prs().get(id);
            let (matched, next) = progress.map_or((0, 0), |progress| (progress.matched, progress.next_idx));
            let ends_with_other_term = term_before_first > 0 && state.last_term != term_before_first;
            let ends_before_log = state.last_index < first.saturating_sub(1)
                || state.last_term < term_before_first
                || (state.last_index < first && ends_with_other_term);
            let is_next_trimmed = matched.saturating_add(1) < first && ends_before_log;
            is_next_trimmed || next <= self.unreadable_at
        };
        self.peers
            .iter()
            .filter(|(id, peer)| {
                self.is_leader() && peer.state.as_ref().is_some_and(|state| cannot_catch_up(**id, state))
            })
            .map(|(id, _)| *id)
            .collect()
    }
}
