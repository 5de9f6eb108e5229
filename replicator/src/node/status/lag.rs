//! Tracks how far this node is behind the active node, whether the lag shrinks, and when it will be gone.
//!
//! The node also uses a `Lag` for how far applying is behind its own log.

/// A lack of progress for this long is reported.
const NO_PROGRESS_MS: u64 = 5_000;
/// The lower and the upper bound of `Lag::fluctuation_ms`.
const FLUCTUATION_MIN_MS: u64 = 3_000;
const FLUCTUATION_MAX_MS: u64 = 30_000;
/// A lag of up to this many bytes is normal under load.
const NEAR_BYTES: u64 = 4 << 20;
/// Writes count as stopped once the leader's log has not grown for this long.
const STOPPED_MS: u64 = 2_000;

/// The lag, for status reports. Sizes are bytes of the log, and times are milliseconds of CLOCK_BOOTTIME.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    pub bytes: u64,
    /// The time at which the node fell behind, or `None` if it is not behind.
    pub since_ms: Option<u64>,
    /// The peak of the lag, from which the speed of the catch-up is measured.
    peak_bytes: u64,
    peak_ms: u64,
    /// The smallest lag since the peak.
    low_bytes: u64,
    /// The time at which the lag last shrank.
    shrank_ms: u64,
    /// Nonzero if the lag has dipped and then reached a new peak, so that it seems to fluctuate. Another dip then
    /// counts as progress only when that peak is this old.
    fluctuation_ms: u64,
    /// The end of this node's log.
    own_end: u64,
    /// The time at which `own_end` last changed.
    own_end_changed_ms: u64,
    leader_end: LeaderEnd,
}

/// The end of the leader's log, with the time and the lag at which it was first seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LeaderEnd {
    index: u64,
    since_ms: u64,
    lag_bytes: u64,
}

impl Lag {
    /// Records the current lag. `last` is the last index of this node's log.
    pub(crate) fn observe(&mut self, now_ms: u64, bytes: u64, last: u64) {
        if bytes == 0 {
            *self = Self::default();
            return;
        }
        if self.since_ms.is_none() || last != self.own_end {
            self.own_end = last;
            self.own_end_changed_ms = now_ms;
        }
        if self.since_ms.is_none() {
            self.since_ms = Some(now_ms);
            self.shrank_ms = now_ms;
        }
        self.bytes = bytes;
        // A new peak restarts the estimate. If the lag had dipped before, that dip was no real progress.
        if bytes >= self.peak_bytes {
            if self.low_bytes < self.peak_bytes {
                self.fluctuation_ms =
                    (2 * now_ms.saturating_sub(self.peak_ms)).clamp(FLUCTUATION_MIN_MS, FLUCTUATION_MAX_MS);
            }
            self.restart_estimate(now_ms, bytes);
        } else if bytes < self.low_bytes {
            self.low_bytes = bytes;
            // No mere fluctuation halves a large lag.
            if now_ms >= self.peak_ms + self.fluctuation_ms || bytes < self.peak_bytes / 2 {
                self.fluctuation_ms = 0;
                self.shrank_ms = now_ms;
            }
        } else if bytes > self.low_bytes.saturating_mul(2) {
            // Much has been written in the meantime, so the estimate restarts from here.
            self.restart_estimate(now_ms, bytes);
        }
    }

    /// Makes the current lag the peak.
    fn restart_estimate(&mut self, now_ms: u64, bytes: u64) {
        self.peak_bytes = bytes;
        self.peak_ms = now_ms;
        self.low_bytes = bytes;
    }

    /// Records the last index of the leader's log. Call this after `observe`.
    ///
    /// When writes stop, as they do while the PBX is frozen, the catch-up gets the whole bandwidth. Its earlier speed
    /// is then no guide, so the estimate restarts from that moment.
    pub(crate) fn note_leader_end(&mut self, now_ms: u64, index: u64) {
        let end = self.leader_end;
        if index != end.index {
            self.leader_end = LeaderEnd {
                index,
                since_ms: now_ms,
                lag_bytes: self.bytes,
            };
        } else if now_ms >= end.since_ms + STOPPED_MS && self.peak_ms <= end.since_ms {
            self.peak_bytes = end.lag_bytes;
            self.peak_ms = end.since_ms;
            self.low_bytes = self.bytes;
            self.fluctuation_ms = 0;
        }
    }

    /// Returns true if the lag is large enough to count as catching up.
    pub fn is_far(&self) -> bool {
        self.bytes > NEAR_BYTES
    }

    /// Estimates the time until the lag is gone. Returns zero if there is no estimate yet.
    pub fn left_ms(&self, now_ms: u64) -> u64 {
        let gained = self.peak_bytes.saturating_sub(self.bytes);
        let took_ms = now_ms.saturating_sub(self.peak_ms);
        if gained == 0 || self.fluctuation_ms > 0 {
            return 0;
        }
        let left = u128::from(self.bytes) * u128::from(took_ms) / u128::from(gained);
        u64::try_from(left).unwrap_or(u64::MAX).max(1)
    }

    /// Returns for how long the lag has not shrunk, or zero if it shrank recently.
    pub fn still_ms(&self, now_ms: u64) -> u64 {
        self.reportable_ms_since(self.shrank_ms, now_ms)
    }

    /// Returns for how long no entries have arrived, or zero if some arrived recently.
    pub fn silent_ms(&self, now_ms: u64) -> u64 {
        self.reportable_ms_since(self.own_end_changed_ms, now_ms)
    }

    /// Returns the time since `moment_ms` if the node is behind and that time is long enough to report. Otherwise it
    /// returns zero.
    fn reportable_ms_since(&self, moment_ms: u64, now_ms: u64) -> u64 {
        let elapsed_ms = now_ms.saturating_sub(moment_ms);
        if self.since_ms.is_some() && elapsed_ms >= NO_PROGRESS_MS {
            elapsed_ms
        } else {
            0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remaining_time_is_estimated() {
        let mut lag = Lag::default();
        assert_eq!((lag.left_ms(5), lag.still_ms(50_000)), (0, 0));
        lag.observe(1000, 400, 5);
        assert_eq!((lag.since_ms, lag.left_ms(1500)), (Some(1000), 0));
        lag.observe(2000, 300, 5);
        assert_eq!((lag.left_ms(2000), lag.still_ms(2000)), (3000, 0));
        lag.observe(3000, 0, 5);
        assert_eq!(lag, Lag::default());
    }

    #[test]
    fn the_estimate_restarts_when_writes_stop() {
        let mut lag = Lag::default();
        let mut observe = |second: u64, bytes, leader_end| {
            lag.observe(second * 1000, bytes, second);
            lag.note_leader_end(second * 1000, leader_end);
            lag.left_ms(second * 1000) / 1000
        };
        // The line carries 60 bytes a second, of which new writes take 50 during the first minute.
        let under_load = (0..=60).map(|second| observe(second, 1800 - 10 * second, 100 + second));
        assert_eq!(under_load.max(), Some(179));
        let in_a_hold = [61, 62, 63, 70].map(|second| observe(second, 1200 - 60 * (second - 60), 160));
        assert_eq!(in_a_hold[1..], [18, 17, 10]);
    }

    #[test]
    fn a_lag_that_grows_with_dips_gets_no_estimate_until_it_really_shrinks() {
        for period_ms in [200, 1000, 8000] {
            let mut lag = Lag::default();
            for now_ms in (0..60_000).step_by(100) {
                let dip = (now_ms % period_ms) * 3 / 2;
                lag.observe(now_ms, 100_000 + now_ms - dip, now_ms);
                assert!(now_ms < period_ms || lag.left_ms(now_ms) == 0, "{period_ms} {now_ms}");
            }
            assert!(lag.still_ms(60_000) > 50_000, "{period_ms}");
            for now_ms in (60_000..80_000).step_by(100) {
                lag.observe(now_ms, 200_000 - now_ms, now_ms);
            }
            assert!(lag.left_ms(80_000) > 0 && lag.still_ms(80_000) == 0, "{period_ms}");
        }
    }

    #[test]
    fn a_lack_of_progress_is_reported() {
        let mut lag = Lag::default();
        lag.observe(1000, 400, 5);
        lag.observe(2000, 300, 6);
        lag.observe(9000, 300, 6);
        assert_eq!((lag.still_ms(9000), lag.silent_ms(9000)), (7000, 7000));
        lag.observe(9000, 300, 7);
        assert_eq!((lag.still_ms(9000), lag.silent_ms(9000)), (7000, 0));
        // More is written than arrives, so the lag does not shrink either.
        for second in 10..20 {
            lag.observe(second * 1000, 300 + second, 5);
        }
        assert_eq!(lag.still_ms(19_000), 17_000);
        lag.observe(20_000, 299, 5);
        assert_eq!(lag.still_ms(20_000), 0);
        lag.observe(21_000, 50, 5);
        lag.observe(22_000, 300, 5);
        lag.observe(23_000, 200, 5);
        assert_eq!((lag.still_ms(29_000), lag.left_ms(23_000)), (6000, 2000));
        lag.observe(23_000, 0, 5);
        lag.observe(20_000, 299, 5);
        for second in 21..30 {
            lag.observe(second * 1000, 100 * second, 5);
        }
        assert_eq!((lag.still_ms(29_000), lag.left_ms(29_000)), (9000, 0));
    }
}
