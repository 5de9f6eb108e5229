//! Decides which peers could take over from this node.

use super::{Core, DEFAULT_PRIORITY, HERE_MS, Peer};
use crate::raft::memory_log::OldEntries;
use holdfast_proto::stream::NodeState;
use holdfast_storage::types::LogIndex;

/// The reason why a node cannot take over now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// The node is not heard, or this leader's entries do not reach it.
    NotReached,
    /// Its replica is known to be divergent.
    Differs,
    /// It reports that it is not eligible.
    NotEligible,
    Forgetful,
    /// This leader's log no longer has the entries that it lacks, so the active node must resync it.
    LeftBehind,
    /// It lacks this many bytes of the log.
    Behind(u64),
    /// Its priority is 0.
    NeverServes,
}

/// The free space of a node that has been silent for this long is ignored, because the node may have stopped.
const ROOM_MS: u64 = 10_000;

impl<O: OldEntries> Core<O> {
    /// Checks whether a peer can take over. `odd_one_out` is the node with a divergent replica.
    pub fn takes_over(&self, id: u64, now_ms: u64, odd_one_out: Option<u64>) -> Result<(), Unfit> {
        let state = self.peer(id).and_then(|peer| heard(peer, now_ms));
        match state.ok_or(Unfit::NotReached)? {
            _ if odd_one_out == Some(id) => Err(Unfit::Differs),
            state if state.priority == Some(0) => Err(Unfit::NeverServes),
            state if !state.eligible || self.survivor().is_some() => Err(Unfit::NotEligible),
            state => self.has_all(id, &state),
        }
    }

    /// Returns true if a peer is present and would take part in an election, whether or not it may serve.
    pub fn could_vote(&self, id: u64, now_ms: u64) -> bool {
        let state = self.peer(id).and_then(|peer| heard(peer, now_ms));
        state.is_some_and(|state| self.has_all(id, &state).is_ok())
    }

    fn has_all(&self, id: u64, state: &NodeState) -> Result<(), Unfit> {
        if state.forgetful {
            Err(Unfit::Forgetful)
        } else if self.out_of_reach().contains(&id) {
            Err(Unfit::LeftBehind)
        } else if !self.is_up_to_date(id) {
            Err(Unfit::Behind(self.behind(id)))
        } else if !self.delivers_to(id) {
            Err(Unfit::NotReached)
        } else {
            Ok(())
        }
    }

    /// Returns the peer with the highest priority that can take over, and of two equal ones the more up to date. A
    /// divergent replica, or a leader that has just been replaced, is chosen only if there is no other.
    pub fn best_standby(&self, now_ms: u64, odd_one_out: Option<u64>) -> Option<u64> {
        self.best_of(now_ms, odd_one_out, |state| state.eligible)
    }

    /// Like `best_standby`, but accepts any peer that is better than a node that cannot serve at all.
    pub fn second_best(&self, now_ms: u64, odd_one_out: Option<u64>) -> Option<u64> {
        self.best_of(now_ms, odd_one_out, |state| state.second_best)
    }

    /// Like `second_best`, but also accepts a peer on which the PBX has failed before.
    pub(crate) fn last_resort(&self, now_ms: u64, divergent: Option<u64>) -> Option<u64> {
        self.best_of(now_ms, divergent, |state| state.last_resort)
    }

    pub(crate) fn priority_of(&self, id: u64) -> u32 {
        self.peer(id)
            .and_then(|peer| peer.state?.priority)
            .unwrap_or(DEFAULT_PRIORITY)
    }

    fn best_of(&self, now_ms: u64, odd_one_out: Option<u64>, would_do: fn(&NodeState) -> bool) -> Option<u64> {
        let fit = |(id, peer): (&u64, &Peer)| {
            let state = heard(peer, now_ms)?;
            let is_fit = would_do(&state) && self.has_all(*id, &state).is_ok() && self.survivor().is_none();
            let preference = (!self.has_replaced(*id), self.priority_of(*id));
            is_fit.then_some((odd_one_out != Some(*id), preference, state.last_index, *id))
        };
        self.peers.iter().filter_map(fit).max().map(|(.., id)| id)
    }

    /// Returns true if all peers are heard and report that they are eligible. A node with priority 0 only needs
    /// a healthy replica.
    pub fn are_all_eligible(&self, now_ms: u64) -> bool {
        let says = |id: &u64| self.peer(*id).and_then(|peer| heard(peer, now_ms));
        self.config.peers.iter().all(|id| {
            says(id).is_some_and(|state| state.eligible || (state.priority == Some(0) && state.healthy_replica))
        })
    }

    /// Returns true if both peers are present and have recently synced entries that this node's disk has not, so that
    /// they work without it. `is_blocked` means that nothing new was accepted for lack of room; it is then enough that
    /// they have synced everything.
    pub fn go_on_alone(&self, now_ms: u64, is_blocked: bool) -> bool {
        let are_here = self.peers.values().all(|peer| heard(peer, now_ms).is_some());
        let is_all = is_blocked && self.committed() == self.last();
        let is_recent = is_all || now_ms < self.committed_at_ms + HERE_MS;
        are_here && is_recent && self.committed() > self.durable()
    }

    /// Returns the bytes that both this node and the standby with more space can still store, after their unapplied
    /// entries. The first argument is this node's free space and last applied index.
    pub fn least_room(&self, (own, applied): (u64, LogIndex), free: impl Fn(&NodeState) -> u64) -> u64 {
        let here = |peer: &Peer| {
            peer.state
                .filter(|_| peer.heard_ms + ROOM_MS > self.now_ms && !self.is_alone())
        };
        let states = self.peers.values().filter_map(here);
        let standby = states.map(|state| self.room(free(&state), state.applied)).max();
        standby.unwrap_or(u64::MAX).min(self.room(own, applied.0))
    }
}

pub(super) fn heard(peer: &Peer, now_ms: u64) -> Option<NodeState> {
    peer.state.filter(|_| peer.heard_ms + HERE_MS > now_ms)
}
