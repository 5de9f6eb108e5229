//! Elects a successor at once when the leader's vip-agent reports that the leader's daemon has exited
//! (docs/internals/adr/0033-a-crashed-daemon.md).
//!
//! A lease ends with the process that holds it, so the followers may drop their promise not to vote, which protected
//! that lease. The agent's notice names one term of one start of the daemon. It can therefore arrive late or twice, but
//! it never concerns a lease that is still valid.

use super::Core;
use crate::raft::memory_log::OldEntries;
use crate::raft::unclean_start::Position;
use raft::INVALID_ID;
use raft::eraftpb::Message;
use std::cmp::Reverse;

/// One term that one start of a daemon has led.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Leadership {
    pub term: u64,
    /// The random number of that start.
    pub boot: u64,
}

/// Records that the leader of a term has exited.
#[derive(Clone, Copy, Debug)]
pub(super) struct Exited {
    term: u64,
    /// From this tick on, ordinary elections apply again.
    fast_election_until_tick: u64,
}

impl<O: OldEntries> Core<O> {
    /// Handles the notice that the daemon of `from` has exited, and that no node holds the VIP any more.
    pub fn leader_exited(&mut self, from: u64, ended: Leadership, now_ms: u64) {
        self.now_ms = now_ms;
        let has_led = self.peers.get(&from).is_some_and(|peer| peer.led == Some(ended));
        // In a later term, this node may have made a promise to a leader that is still running.
        let is_current = ended.term == self.term();
        if !has_led || !is_current || self.has_leader_exited() {
            return;
        }
        self.exited = Some(Exited {
            term: ended.term,
            fast_election_until_tick: self.ticks + u64::from(self.config.election_ticks),
        });
        // Drop the promises, also those to earlier leaders: their leases ended before this term, and the agent reports
        // only after their VIP has expired. Only the silence after this node's start remains.
        self.silent_until_tick = self.silent_after_start_tick;
        self.node.raft.leader_id = INVALID_ID;
        self.campaign_early();
    }

    /// Returns true if the leader of the current term is known to have exited.
    pub(super) fn has_leader_exited(&self) -> bool {
        self.exited.is_some_and(|exited| exited.term == self.term())
    }

    /// Returns true if the leader of the previous term is known to have exited. No node can have added the VIP since.
    pub fn succeeds_exited_leader(&self) -> bool {
        self.exited.is_some_and(|exited| exited.term + 1 == self.term())
    }

    /// Returns true for one election timeout after the notice. During that time the node campaigns without waiting.
    pub(super) fn is_in_fast_election(&self) -> bool {
        self.has_leader_exited()
            && self
                .exited
                .is_some_and(|exited| self.ticks < exited.fast_election_until_tick)
    }

    /// Returns true if this node is the better successor and so refuses this pre-vote. Both standbys get the notice at
    /// the same moment. Without a rank, each would grant the other's pre-vote and then vote for itself.
    pub(super) fn outranks(&self, request: &Message) -> bool {
        if !self.is_in_fast_election() || !self.may_campaign() {
            return false;
        }
        // Both sides compare what they have told each other, so that they come to the same result.
        let is_eligible = self.sent_state.eligible;
        let state = self.peers.get(&request.from).and_then(|peer| peer.state);
        let position = Position {
            term: request.log_term,
            index: request.index,
        };
        let is_rival_eligible = state.map_or(is_eligible, |state| state.eligible);
        // The better log wins, then the eligible node, then the lower id.
        (self.position(), is_eligible, Reverse(self.config.id)) > (position, is_rival_eligible, Reverse(request.from))
    }
}
