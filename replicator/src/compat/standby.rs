//! The released rules for which peers could take over. The product uses `holdfast_placement` instead.

use crate::raft::core::standby::state_if_present;
use crate::raft::core::{Core, Peer, Unfit};
use crate::raft::memory_log::OldEntries;
use holdfast_proto::stream::NodeState;

impl<O: OldEntries> Core<O> {
    /// Checks whether a peer can take over. `odd_one_out` is the node with a divergent replica.
    pub fn takes_over(&self, id: u64, now_ms: u64, odd_one_out: Option<u64>) -> Result<(), Unfit> {
        let state = self.peer(id).and_then(|peer| state_if_present(peer, now_ms));
        match state.ok_or(Unfit::NotReached)? {
            _ if odd_one_out == Some(id) => Err(Unfit::Differs),
            state if state.priority == Some(0) => Err(Unfit::NeverServes),
            state if !state.eligible || self.survivor().is_some() => Err(Unfit::NotEligible),
            state => self.check_caught_up(id, &state),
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

    fn best_of(&self, now_ms: u64, odd_one_out: Option<u64>, would_do: fn(&NodeState) -> bool) -> Option<u64> {
        let fit = |(id, peer): (&u64, &Peer)| {
            let state = state_if_present(peer, now_ms)?;
            let is_fit = would_do(&state) && self.check_caught_up(*id, &state).is_ok() && self.survivor().is_none();
            let preference = (!self.has_replaced(*id), self.priority_of(*id));
            is_fit.then_some((odd_one_out != Some(*id), preference, state.last_index, *id))
        };
        self.all_peers().iter().filter_map(fit).max().map(|(.., id)| id)
    }

    /// Returns true if all peers are heard and report that they are eligible. A node with priority 0 only needs
    /// a healthy replica.
    pub fn are_all_eligible(&self, now_ms: u64) -> bool {
        let says = |id: &u64| self.peer(*id).and_then(|peer| state_if_present(peer, now_ms));
        self.all_peers().keys().all(|id| {
            says(id).is_some_and(|state| state.eligible || (state.priority == Some(0) && state.healthy_replica))
        })
    }
}
