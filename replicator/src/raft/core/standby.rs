//! Which of the others could serve in this node's place.

use super::{Core, HERE_MS, Peer};
use crate::raft::memory_log::OldEntries;
use holdfast_proto::stream::NodeState;
use holdfast_storage::types::LogIndex;

/// Why a node can't take the role over now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// It is not heard, or this leader's entries do not arrive there.
    NotReached,
    /// Its replica is known not to hold what the two others hold.
    Differs,
    /// It says so itself.
    NotEligible,
    Forgetful,
    /// This leader's log no longer has what it lacks: it gets a copy, from whoever is active.
    LeftBehind,
    /// So many bytes of the log are on their way to it.
    Behind(u64),
}

/// Room on the disk of a node that has been silent for so long counts no more: it may have stopped by itself.
const ROOM_MS: u64 = 10_000;

impl<O: OldEntries> Core<O> {
    /// `odd_one_out`: the node whose replica is known to differ.
    pub fn takes_over(&self, id: u64, now_ms: u64, odd_one_out: Option<u64>) -> Result<(), Unfit> {
        let state = self.peer(id).and_then(|peer| heard(peer, now_ms));
        match state.ok_or(Unfit::NotReached)? {
            _ if odd_one_out == Some(id) => Err(Unfit::Differs),
            state if !state.eligible => Err(Unfit::NotEligible),
            state => self.has_all(id, &state),
        }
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

    /// Of those that could take over the one that is most up to date; the odd one out only if there is no other.
    pub fn best_standby(&self, now_ms: u64, odd_one_out: Option<u64>) -> Option<u64> {
        self.best_of(now_ms, odd_one_out, |state| state.eligible)
    }

    /// The same of those that are better than a node that can't serve at all.
    pub fn second_best(&self, now_ms: u64, odd_one_out: Option<u64>) -> Option<u64> {
        self.best_of(now_ms, odd_one_out, |state| state.second_best)
    }

    fn best_of(&self, now_ms: u64, odd_one_out: Option<u64>, would_do: fn(&NodeState) -> bool) -> Option<u64> {
        let fit = |(id, peer): (&u64, &Peer)| {
            let state = heard(peer, now_ms)?;
            let is_fit = would_do(&state) && self.has_all(*id, &state).is_ok();
            is_fit.then_some((odd_one_out != Some(*id), state.last_index, *id))
        };
        self.peers.iter().filter_map(fit).max().map(|(.., id)| id)
    }

    /// Whether all peers are reached and say that they could serve.
    pub fn are_all_eligible(&self, now_ms: u64) -> bool {
        let says = |id: &u64| self.peer(*id).and_then(|peer| heard(peer, now_ms));
        self.config
            .peers
            .iter()
            .all(|id| says(id).is_some_and(|state| state.eligible))
    }

    /// Both peers are here and have just synced what this node's disk hasn't: they do without it. `is_blocked`: nothing new has been taken in
    /// for want of room; then they have synced all that there is.
    pub fn go_on_alone(&self, now_ms: u64, is_blocked: bool) -> bool {
        let are_here = self.peers.values().all(|peer| heard(peer, now_ms).is_some());
        let is_all = is_blocked && self.committed() == self.last();
        let is_recent = is_all || now_ms < self.committed_at_ms + HERE_MS;
        are_here && is_recent && self.committed() > self.durable()
    }

    /// Bytes that this node, with what is free here and the last entry applied, and the better standby can still take, besides what they
    /// have yet to apply.
    pub fn least_room(&self, (own, applied): (u64, LogIndex), free: impl Fn(&NodeState) -> u64) -> u64 {
        let here = |peer: &Peer| peer.state.filter(|_| peer.heard_ms + ROOM_MS > self.now_ms);
        let states = self.peers.values().filter_map(here);
        let standby = states.map(|state| self.room(free(&state), state.applied)).max();
        standby.unwrap_or(u64::MAX).min(self.room(own, applied.0))
    }
}

fn heard(peer: &Peer, now_ms: u64) -> Option<NodeState> {
    peer.state.filter(|_| peer.heard_ms + HERE_MS > now_ms)
}
