//! Remembers when this node's log grew. That gives a peer's lag in seconds, and the time for which the log lasts.

use std::collections::VecDeque;

/// With more samples than this, the older ones are thinned out.
const SAMPLES_MAX: usize = 4096;
/// Thinning leaves gaps of about this share of a sample's age.
const GAP_SHARE: u64 = 100;
const MINUTE_MS: u64 = 60_000;
const MINUTES_KEPT: usize = 24 * 60;
/// The rate of writes is that of the busiest period of this length.
const BUSY_MINUTES: usize = 60;

#[derive(Default)]
pub struct Timeline {
    /// Each new end of the log, and the time at which it was first seen.
    ends: VecDeque<(u64, u64)>,
    /// The bytes written to the log up to the start of each minute, and that time.
    minutes: VecDeque<(u64, u64)>,
    /// The bytes per second in the busiest period.
    busiest_rate: f64,
}

impl Timeline {
    /// Call this about once a second. `written` counts the bytes that were written to the log.
    pub fn observe(&mut self, now_ms: u64, last_index: u64, written: u64) {
        // A new leader may have replaced the end of the log.
        while self.ends.back().is_some_and(|(index, _)| *index > last_index) {
            self.ends.pop_back();
        }
        if self.ends.back().is_none_or(|(index, _)| *index < last_index) {
            self.ends.push_back((last_index, now_ms));
        }
        if self.ends.len() > SAMPLES_MAX {
            let mut next_ms = 0;
            self.ends.retain(|(_, at_ms)| {
                let is_kept = *at_ms >= next_ms;
                if is_kept {
                    next_ms = at_ms + (now_ms - at_ms) / GAP_SHARE;
                }
                is_kept
            });
        }
        if self.minutes.back().is_none_or(|(_, at_ms)| now_ms >= at_ms + MINUTE_MS) {
            if self.minutes.len() > MINUTES_KEPT {
                self.minutes.pop_front();
            }
            self.minutes.push_back((written, now_ms));
            self.busiest_rate = self.find_busiest_rate();
        }
    }

    fn find_busiest_rate(&self) -> f64 {
        let length = BUSY_MINUTES.min(self.minutes.len() - 1);
        let periods = self.minutes.iter().zip(self.minutes.iter().skip(length));
        let rates = periods.map(|(start, end)| (end.0 - start.0) as f64 * 1000.0 / (end.1 - start.1).max(1) as f64);
        rates.fold(0.0, f64::max)
    }

    /// Returns at least how old the first entry after `index` is, or 0 if there is none.
    pub fn age_after(&self, index: u64, now_ms: u64) -> u64 {
        let first_newer = self.ends.partition_point(|(end, _)| *end <= index);
        let seen_ms = self.ends.get(first_newer).map(|(_, at_ms)| *at_ms);
        seen_ms.map_or(0, |at_ms| now_ms.saturating_sub(at_ms))
    }

    /// Returns true if the entry after `index` was already in the log when the timeline began, so its age is unknown.
    pub fn begins_after(&self, index: u64) -> bool {
        self.ends.front().is_some_and(|(first, _)| *first > index)
    }

    /// Returns how many seconds of writes a log of this size holds at the busiest rate, or 0 before the first minute
    /// with writes.
    pub fn log_lasts_s(&self, log_bytes: u64) -> u64 {
        if self.busiest_rate == 0.0 {
            return 0;
        }
        // The segment that is being reused holds no old entries.
        let usable = log_bytes - log_bytes / 8;
        ((usable as f64 / self.busiest_rate) as u64).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lag_is_the_age_of_the_oldest_missing_entry() {
        let mut timeline = Timeline::default();
        for (second, last_index) in [(0, 10), (1, 10), (60, 11), (61, 15), (90, 15)] {
            timeline.observe(second * 1000, last_index, 0);
        }
        let ages = [5, 10, 11, 15].map(|index| timeline.age_after(index, 90_000));
        assert_eq!(ages, [90_000, 30_000, 29_000, 0]);
        assert_eq!([5, 10].map(|index| timeline.begins_after(index)), [true, false]);
    }

    #[test]
    fn a_lag_of_days_is_still_about_right() {
        let mut timeline = Timeline::default();
        (0..200_000).for_each(|second| timeline.observe(second * 1000, second, 0));
        assert!(timeline.ends.len() <= SAMPLES_MAX);
        for lag_s in [10, 3000, 20_000, 150_000] {
            let found_s = timeline.age_after(199_999 - lag_s, 200_000_000) / 1000;
            assert!(found_s <= lag_s && found_s >= lag_s * 9 / 10, "{found_s} of {lag_s}");
        }
    }

    #[test]
    fn the_log_lasts_as_long_as_in_the_busiest_hour() {
        let mut timeline = Timeline::default();
        timeline.observe(0, 0, 0);
        assert_eq!(timeline.log_lasts_s(8000), 0);
        let mut written = 0;
        for minute in 1..600 {
            written += if (100..200).contains(&minute) { 600 } else { 6 };
            timeline.observe(minute * MINUTE_MS, 0, written);
        }
        assert_eq!(timeline.log_lasts_s(8000), 700);
    }
}
