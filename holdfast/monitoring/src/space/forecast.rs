//! Decides whether bytes or inodes are running low, from how many are left and how fast they have recently been used.
//! It does no I/O.

use std::cmp::Reverse;
use std::collections::VecDeque;

use holdfast_storage::meta::class::Class;

/// A rate starts a warning only if it has held in each of the last `PERIODS` periods of this length. A burst that is
/// shorter than one period affects at most two of them, so it starts none.
const PERIOD_MS: u64 = 5 * 60_000;
const PERIODS: u64 = 3;
/// The warning begins when the free space would last for less than this, and ends when it would last twice as long.
const HORIZON_MS: u64 = 12 * 3_600_000;

#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) at_ms: u64,
    /// The free bytes or inodes above the reserve.
    pub(super) room: u64,
    /// The running total of what each class has added.
    pub(super) added: [u64; Class::ALL.len()],
}

#[derive(Default)]
pub(super) struct Forecast {
    /// The samples that span the last `PERIODS` periods, oldest first.
    samples: VecDeque<Sample>,
    is_below_level: bool,
    /// True while the rate of use justifies a warning (see `HORIZON_MS`).
    is_filling: bool,
}

impl Forecast {
    /// Adds a sample. Returns true if its `room` is below `level` or shrinks too fast. Once it has fallen below
    /// `level`, it must rise a fifth above it, so that the warning does not flap.
    pub(super) fn observe(&mut self, now: Sample, level: u64) -> bool {
        self.samples.push_back(now);
        let is_old = |sample: &Sample| sample.at_ms + PERIODS * PERIOD_MS <= now.at_ms;
        while self.samples.get(1).is_some_and(is_old) {
            self.samples.pop_front();
        }
        let margin = if self.is_below_level { level / 5 } else { 0 };
        self.is_below_level = now.room < level + margin;
        self.is_filling = if self.is_filling {
            self.left_ms().is_some_and(|left_ms| left_ms < 2 * HORIZON_MS)
        } else {
            (0..PERIODS).all(|period| {
                self.left_ms_by_period(period)
                    .is_some_and(|left_ms| left_ms < HORIZON_MS)
            })
        };
        self.is_below_level || self.is_filling
    }

    /// Returns how long the room lasts at the average recent rate, or `None` if it has not shrunk.
    pub(super) fn left_ms(&self) -> Option<u64> {
        self.left_ms_between(self.samples.front()?, self.samples.back()?)
    }

    /// Returns the classes that have recently added something, with the amount, largest first.
    pub(super) fn growing(&self) -> Vec<(Class, u64)> {
        let added = |(index, class): (usize, Class)| {
            let amount = self.samples.back()?.added[index] - self.samples.front()?.added[index];
            (amount > 0).then_some((class, amount))
        };
        let mut growing: Vec<_> = Class::ALL.into_iter().enumerate().filter_map(added).collect();
        growing.sort_by_key(|(_, amount)| Reverse(*amount));
        growing
    }

    /// Returns how long the room lasts at the rate of one period. Period 0 is the latest one.
    fn left_ms_by_period(&self, period: u64) -> Option<u64> {
        let now_ms = self.samples.back()?.at_ms;
        let before = |periods| {
            self.samples
                .iter()
                .rfind(|sample| sample.at_ms + periods * PERIOD_MS <= now_ms)
        };
        self.left_ms_between(before(period + 1)?, before(period)?)
    }

    /// Returns how long the current room lasts at the rate between two samples, or `None` if it did not shrink between
    /// them.
    fn left_ms_between(&self, earlier: &Sample, later: &Sample) -> Option<u64> {
        let room = self.samples.back()?.room;
        let used = earlier.room.checked_sub(later.room)?;
        let left_ms = (u128::from(room) * u128::from(later.at_ms - earlier.at_ms)).checked_div(used.into())?;
        left_ms.try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the minutes at which the warning begins or ends within two hours. The level is 1000.
    fn changes(room_at: impl Fn(u64) -> u64) -> Vec<u64> {
        let (mut forecast, mut was_low) = (Forecast::default(), false);
        let changes = (0..120).filter(|minute| {
            let sample = Sample {
                at_ms: minute * 60_000,
                room: room_at(*minute),
                added: Default::default(),
            };
            let is_low = forecast.observe(sample, 1000);
            std::mem::replace(&mut was_low, is_low) != is_low
        });
        changes.collect()
    }

    #[test]
    fn a_burst_on_a_roomy_disk_is_no_alarm() {
        for start in [0, 13, 40] {
            let burst = |minute: u64| 10_000 * minute.saturating_sub(start).min(5);
            assert!(changes(|minute| 100_000 - minute - burst(minute)).is_empty());
        }
    }

    #[test]
    fn a_lasting_rate_warns_long_before_the_level_and_until_it_stops() {
        assert_eq!(changes(|minute| 100_000 - 1000 * minute.min(60)), [15, 75]);
        assert!(changes(|minute| 100_000 - 100 * minute).is_empty());
    }

    #[test]
    fn a_rate_that_eases_a_little_keeps_the_warning() {
        assert_eq!(changes(|minute| 100_000 - 100 * minute - 50 * minute.min(20)), [15]);
    }

    #[test]
    fn room_that_swings_around_the_level_warns_once() {
        let room = |minute| if minute < 60 { 1100 - 200 * (minute % 2) } else { 1200 };
        assert_eq!(changes(room), [1, 60]);
    }
}
