//! Lets the last node commit without a quorum after `holdfast recover --alone`
//! (docs/internals/adr/0043-serving-alone.md).
//!
//! That node is the *survivor*. The command leaves a *recovery mark* in its store, and a record in its metadata that
//! names it. The comments below refer to these rules by number:
//!
//! 1. While the survivor is alone, it is the only voter and grants itself the lease. Its peers are Raft learners.
//! 2. A resync copies the record. A peer with that record campaigns only if the survivor is present, is no longer
//!    alone, and has no newer log. Two new nodes therefore cannot replace the survivor.
//! 3. When a peer has caught up, the survivor first removes its recovery mark from the disk and then counts three
//!    voters. Only another recovery writes that mark, so a restart cannot make it alone again.
//! 4. The survivor tells its peers that it is no longer alone only when its own lease and the VIP under it have
//!    expired, because no peer has promised to respect that lease.
//! 5. The leader then deletes the record with a log entry. That entry follows all that was committed on one disk, so
//!    ordinary elections are safe once it is committed.
//! 6. A survivor does not elect itself until its peers have had time for a handshake, nor while nodes with another
//!    history may have a better claim to serve (see `node::history::contest`).

use super::standby::state_if_present;
use super::{Core, HERE_MS};
use crate::raft::memory_log::OldEntries;
use raft::eraftpb::{ConfChange, ConfChangeType, MessageType};

/// A node that hears no peer for this long has had a break in its quorum. A failover or a restart is shorter.
const BREAK_MS: u64 = 10_000;

/// Where this node is on the way from a lone survivor back to three voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quorum {
    /// There is no survivor, and all three nodes vote.
    Normal,
    /// This node is the survivor and the only voter.
    Alone,
    /// This node is the survivor and counts three voters again. Rule 4 applies until this tick.
    Returning { until_tick: u64 },
    /// This node was resynced from that survivor.
    Joining { survivor: u64 },
}

impl<O: OldEntries> Core<O> {
    /// Call this before the first event if the metadata names a survivor. `is_marked` tells whether this node's store
    /// has the recovery mark. `vip_wait_ticks` is how long its VIP may outlast a lease.
    pub(crate) fn start_with_survivor(&mut self, survivor: u64, is_marked: bool, vip_wait_ticks: u64) {
        if survivor != self.config.id {
            self.quorum = Quorum::Joining { survivor };
        } else if is_marked {
            // No other node has anything that this one has acknowledged and lost.
            self.quorum = Quorum::Alone;
            self.unclean_start = None;
            self.change_peers(ConfChangeType::AddLearnerNode);
        } else {
            self.require_quorum(vip_wait_ticks);
        }
    }

    /// Counts three voters again. The recovery mark must be gone from the disk.
    pub(crate) fn require_quorum(&mut self, vip_wait_ticks: u64) {
        // Twice the time leaves room for any drift or slew of the clock.
        let until_tick = self.ticks + 2 * (u64::from(self.config.silent_ticks) + vip_wait_ticks);
        self.quorum = Quorum::Returning { until_tick };
        self.change_peers(ConfChangeType::AddNode);
    }

    /// Records that the entry of rule 5 is applied.
    pub(crate) fn forget_survivor(&mut self) {
        assert!(
            !self.is_alone(),
            "the survivor's record was deleted while it was the only voter"
        );
        self.quorum = Quorum::Normal;
    }

    /// Makes both peers learners or voters. The change is local to this node, and has no log entry.
    fn change_peers(&mut self, change_type: ConfChangeType) {
        for &node_id in &self.config.peers {
            let change = ConfChange {
                change_type,
                node_id,
                ..ConfChange::default()
            };
            self.node
                .apply_conf_change(&change)
                .expect("one voter changes at a time, and this node stays one");
        }
    }

    /// Returns true while this node commits without a quorum.
    pub fn is_alone(&self) -> bool {
        self.quorum == Quorum::Alone
    }

    /// Returns the survivor, until this node has applied the entry of rule 5.
    pub fn survivor(&self) -> Option<u64> {
        match self.quorum {
            Quorum::Normal => None,
            Quorum::Alone | Quorum::Returning { .. } => Some(self.config.id),
            Quorum::Joining { survivor } => Some(survivor),
        }
    }

    /// Returns true while the peers must take this node to be alone (rule 4).
    pub(crate) fn reports_alone(&self) -> bool {
        self.is_alone() || matches!(self.quorum, Quorum::Returning { until_tick } if self.ticks < until_tick)
    }

    /// Returns true if a peer has synced the end of its resync and keeps up, so that requiring it delays nothing.
    pub(crate) fn has_second_replica(&self) -> bool {
        self.peers.iter().any(|(id, peer)| {
            let (_, synced) = self.confirmed_by(*id);
            let is_healthy = peer.state.is_some_and(|state| state.healthy_replica);
            synced >= peer.joined.max(1) && is_healthy && self.could_vote(*id, self.now_ms)
        })
    }

    /// Returns true if this node holds the lease, or has just heard another leader.
    pub(crate) fn has_live_leader(&self, now_ms: u64) -> bool {
        now_ms < self.lease_until_ms() || (self.follows_other() && now_ms < self.leader_heard_ms + HERE_MS)
    }

    /// Returns the term since which this node has been part of a quorum without a break, or 0.
    pub(crate) fn quorum_since_term(&self, now_ms: u64) -> u64 {
        if now_ms < self.contact_ms + BREAK_MS {
            self.quorum_since_term
        } else {
            0
        }
    }

    /// Updates `quorum_since_term`. Call this at each tick, and before a message is counted as contact.
    pub(super) fn note_quorum(&mut self) {
        self.quorum_since_term = match self.quorum_since_term(self.now_ms) {
            0 if self.has_live_leader(self.now_ms) => self.term(),
            since => since,
        };
    }

    /// Applies rules 2 and 6.
    pub(super) fn survivor_allows_campaign(&self) -> bool {
        match self.quorum {
            Quorum::Normal | Quorum::Returning { .. } => true,
            // A single voter wins at once, and raft-rs requires the log of a new leader to be durable.
            Quorum::Alone => !self.has_rival && self.held.is_empty() && self.durable() == self.last(),
            Quorum::Joining { survivor } => {
                let own = self.position();
                let state = self.peer(survivor).and_then(|peer| state_if_present(peer, self.now_ms));
                state.is_some_and(|state| !state.alone && (own.term, own.index) >= (state.last_term, state.last_index))
            }
        }
    }

    /// Forgets a leader that has not been heard for an election timeout. A node normally does that when it campaigns,
    /// but rule 2 may prevent a campaign permanently, and `would_end_hold_in_vain` may prevent it for a long time.
    pub(super) fn forget_silent_leader(&mut self) {
        let abstains = self.survivor().is_some() || self.would_end_hold_in_vain();
        if abstains && self.node.raft.election_elapsed >= self.config.election_ticks as usize {
            self.node.raft.leader_id = raft::INVALID_ID;
        }
    }

    /// Returns true if this kind of message is dropped because this node is the only voter. It then follows no other
    /// node and votes for none.
    pub(super) fn ignores_while_alone(&self, kind: MessageType) -> bool {
        self.is_alone() && !matches!(kind, MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse)
    }

    /// Renews the lease while this node is the only voter, as if it had answered its own heartbeat.
    pub(super) fn renew_own_lease(&mut self) {
        if self.is_alone() {
            let id = self.config.id;
            let now_ms = self.now_ms;
            self.lease.answered(self.term(), id, now_ms, 0, now_ms);
            let is_gated = false;
            self.on_vip_gated_flag(id, MessageType::MsgHeartbeatResponse, now_ms, is_gated);
        }
    }
}
