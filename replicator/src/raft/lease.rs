//! The leader's lease: how long this node can be sure that no other node has been elected, and so may answer requests.
//!
//! A follower that accepts a heartbeat neither votes nor campaigns for one election timeout. The lease therefore starts
//! when a heartbeat that a quorum answered was *sent*. It lasts for that timeout, minus one tick and the clock drift.
//! raft-rs's own `in_lease` checks no clock and is not used.

use std::collections::BTreeMap;

/// A node's configured lease times, in milliseconds of its own clock. Zero means unknown. The three nodes should agree,
/// but they differ while an operator changes the values. Then the shortest lease and the longest wait apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timing {
    /// The longest lease that a leader may derive from this node's answer, and that this node takes as a leader.
    pub lease_ms: u64,
    /// How long this node may keep the VIP after its lease has expired.
    pub after_lease_ms: u64,
}

/// The lease of one term, as its leader computes it.
#[derive(Debug)]
pub(crate) struct Lease {
    /// The longest lease that this node's own timers allow.
    length_ms: u64,
    /// The term of the lease. Answers to heartbeats of other terms do not count.
    term: u64,
    /// For each peer, the expiry time that follows from the latest heartbeat it answered.
    answered: BTreeMap<u64, u64>,
    until_ms: u64,
    /// How much the kernel slows down this node's clock, in parts per million.
    pub(crate) slow_ppm: u64,
    /// True once the lease was given up. Nothing renews it in this term.
    ended: bool,
}

impl Lease {
    pub(crate) fn new(length_ms: u64) -> Self {
        Self {
            length_ms,
            term: 0,
            answered: BTreeMap::new(),
            until_ms: 0,
            slow_ppm: 0,
            ended: false,
        }
    }

    /// Records the answer to a heartbeat of `term` that this node sent at `sent_at_ms`. With three nodes, one answer
    /// and this node form a quorum. A send time in the future is ignored, because the lease would outlast the promise.
    /// `promise_ms` is the longest lease that the peer's timers allow, or zero if it is unknown.
    pub(crate) fn answered(&mut self, term: u64, peer: u64, sent_at_ms: u64, promise_ms: u64, now_ms: u64) {
        if term != self.term || self.ended || sent_at_ms == 0 || sent_at_ms > now_ms {
            return;
        }
        // The timers of the two nodes may differ, and the shorter lease applies. It is shortened further if this node's
        // clock is slowed, because more real time passes than the clock shows.
        let promised = if promise_ms == 0 { self.length_ms } else { promise_ms };
        let latest = self.answered.entry(peer).or_default();
        let lasts = promised.min(self.length_ms);
        *latest = (*latest).max(sent_at_ms + lasts - (lasts * self.slow_ppm).div_ceil(1_000_000));
        self.until_ms = self.answered.values().copied().max().unwrap_or(0);
    }

    /// Starts a new term as leader. Earlier answers do not count in it.
    pub(crate) fn begin(&mut self, term: u64) {
        *self = Self {
            term,
            slow_ppm: self.slow_ppm,
            ..Self::new(self.length_ms)
        };
    }

    /// Ends the lease because this node gives up the role or was deposed. No earlier answer can restore it.
    pub(crate) fn end(&mut self) {
        self.ended = true;
        self.until_ms = 0;
    }

    /// Returns the CLOCK_BOOTTIME at which the lease expires, or zero if there is no lease.
    pub(crate) fn until_ms(&self) -> u64 {
        self.until_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lease_starts_when_the_newest_answered_heartbeat_was_sent() {
        let mut lease = Lease::new(900);
        lease.begin(3);
        lease.answered(3, 2, 1000, 0, 1500);
        lease.answered(3, 1, 800, 0, 1500);
        assert_eq!(lease.until_ms(), 1900);
    }

    /// This happens while the timers are changed on one node after another.
    #[test]
    fn a_shorter_promise_shortens_the_lease() {
        let mut lease = Lease::new(900);
        lease.begin(3);
        lease.answered(3, 2, 1000, 400, 1500);
        assert_eq!(lease.until_ms(), 1400);
        lease.answered(3, 1, 900, 2000, 1500);
        assert_eq!(lease.until_ms(), 1800);
    }

    #[test]
    fn a_slowed_clock_shortens_the_lease() {
        let mut lease = Lease::new(900);
        lease.slow_ppm = 83_333;
        lease.begin(3);
        lease.answered(3, 2, 1000, 0, 1500);
        assert_eq!(lease.until_ms(), 1825);
    }

    #[test]
    fn an_answer_with_a_future_send_time_is_ignored() {
        let mut lease = Lease::new(900);
        lease.begin(3);
        lease.answered(3, 2, 1501, 0, 1500);
        lease.answered(3, 1, u64::MAX, 0, 1500);
        assert_eq!(lease.until_ms(), 0);
    }

    #[test]
    fn answers_from_another_term_or_after_the_end_are_ignored() {
        let mut lease = Lease::new(900);
        lease.begin(3);
        lease.answered(2, 2, 1000, 0, 1500);
        assert_eq!(lease.until_ms(), 0);
        lease.answered(3, 2, 1000, 0, 1500);
        lease.end();
        lease.answered(3, 2, 1100, 0, 1500);
        assert_eq!(lease.until_ms(), 0);
    }
}
