//! Decides when a node that could serve leaves the role to one with a higher priority. It does no I/O.
//!
//! 1. The winner of an election yields before it starts anything. If that fails, it serves after the next election.
//! 2. An active node fails back only if that is configured, the other node has been ready without a break for the
//!    configured time, and the PBX is idle.
//! 3. It does so at most once a day, so a preferred node that keeps failing cannot cause one outage after another.

/// A node that has yielded does not yield again for this long. It exceeds a failed transfer and the next election.
const YIELD_AGAIN_MS: u64 = 60_000;
const FAIL_BACK_AGAIN_MS: u64 = 24 * 3_600_000;

#[derive(Debug, Default)]
pub(super) struct Preference {
    next_yield_ms: u64,
    next_failback_ms: u64,
    /// The ready standby with a higher priority, and since when this active node has seen it so.
    preferred: Option<(u64, u64)>,
}

impl Preference {
    pub(super) fn may_yield(&self, now_ms: u64) -> bool {
        now_ms >= self.next_yield_ms
    }

    pub(super) fn note_yield(&mut self, now_ms: u64) {
        self.next_yield_ms = now_ms + YIELD_AGAIN_MS;
    }

    /// Call this at each tick. `preferred` is `None` unless this node is active, and `after_ms` is `None` unless a
    /// failback is allowed now. Returns true if one must begin.
    pub(super) fn fails_back(&mut self, now_ms: u64, preferred: Option<u64>, after_ms: Option<u64>) -> bool {
        self.preferred = preferred.map(|id| self.preferred.filter(|(known, _)| *known == id).unwrap_or((id, now_ms)));
        let is_stable = self
            .preferred
            .zip(after_ms)
            .is_some_and(|((_, since_ms), after_ms)| now_ms >= since_ms + after_ms);
        let is_due = is_stable && now_ms >= self.next_failback_ms;
        if is_due {
            self.next_failback_ms = now_ms + FAIL_BACK_AGAIN_MS;
        }
        is_due
    }
}
