//! Detects a peer at which the leader's entries do not arrive. Heartbeats and state messages do not show that, because
//! a faulty path may pass small packets and drop large ones.

use super::Core;
use crate::raft::memory_log::OldEntries;

/// A peer that lacks entries and has confirmed none for this long is stalled.
const STALLED_AFTER_MS: u64 = 2_500;

/// What one peer has confirmed to this leader. It outlasts connections, which a faulty path breaks again and again.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Delivery {
    term: u64,
    /// The highest index that the peer is known to hold.
    pub(super) confirmed: u64,
    /// When the peer last confirmed more, or lacked nothing.
    progress_ms: u64,
}

impl Delivery {
    /// Records that the peer has the entries up to `confirmed`, while the leader's log ends at `last`.
    fn observe(&mut self, now_ms: u64, term: u64, confirmed: u64, last: u64) {
        if term != self.term || confirmed > self.confirmed {
            self.term = term;
            self.confirmed = confirmed;
            self.progress_ms = now_ms;
        } else if self.confirmed >= last {
            self.progress_ms = now_ms;
        }
    }

    fn stalled_since_ms(&self, now_ms: u64, term: u64) -> Option<u64> {
        (term == self.term && now_ms >= self.progress_ms + STALLED_AFTER_MS).then_some(self.progress_ms)
    }
}

/// Describes a peer that lacks entries and receives none of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall {
    /// CLOCK_BOOTTIME of the last progress.
    pub since_ms: u64,
    /// The bytes of the log that the peer lacks; `None` if it has confirmed nothing to this leader.
    pub bytes: Option<u64>,
}

impl<O: OldEntries> Core<O> {
    /// Updates each peer's progress from its Raft responses, its `Received` messages and its state. The leader calls
    /// this at every tick.
    pub(super) fn observe_delivery(&mut self) {
        let term = self.term();
        let last = self.last();
        for (id, peer) in &mut self.peers {
            let matched = self.node.raft.prs().get(*id).map_or(0, |progress| progress.matched);
            let received = peer.received_in(term);
            let reported = peer.state.filter(|state| state.last_term == term);
            let confirmed = matched.max(received).max(reported.map_or(0, |state| state.last_index));
            peer.delivery.observe(self.now_ms, term, confirmed, last);
        }
    }

    /// Returns `None` if entries arrive at this peer, if it lacks none, or if this node does not lead.
    pub fn stall(&self, id: u64) -> Option<Stall> {
        let delivery = self.peers.get(&id).filter(|_| self.is_leader())?.delivery;
        Some(Stall {
            since_ms: delivery.stalled_since_ms(self.now_ms, self.term())?,
            bytes: (delivery.confirmed > 0).then(|| self.node.store().bytes_after(delivery.confirmed)),
        })
    }

    /// True if the connection to this peer is up and the peer is not stalled.
    pub(super) fn delivers_to(&self, id: u64) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.reached) && self.stall(id).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_confirmations_end_a_stall() {
        let mut delivery = Delivery::default();
        let mut observe = |now_ms, term, confirmed, last| {
            delivery.observe(now_ms, term, confirmed, last);
            delivery.stalled_since_ms(now_ms, term)
        };
        assert_eq!(observe(1_000, 1, 5, 5), None);
        assert_eq!(observe(60_000, 1, 5, 5), None, "an idle peer lacks nothing");
        assert_eq!(observe(62_000, 1, 5, 9), None);
        assert_eq!(observe(63_000, 1, 5, 9), Some(60_000));
        assert_eq!(
            observe(64_000, 1, 3, 9),
            Some(60_000),
            "a lost connection takes the peer's state with it"
        );
        assert_eq!(
            observe(65_000, 1, 5, 9),
            Some(60_000),
            "a new connection is no progress"
        );
        assert_eq!(
            observe(66_000, 1, 6, 90),
            None,
            "a peer that is behind and advances is not stalled"
        );
        assert_eq!(observe(70_000, 2, 0, 91), None, "a new term starts afresh");
        assert_eq!(observe(73_000, 2, 0, 91), Some(70_000));
    }
}
