//! Records when a history has served, which means that one of its nodes held the lease. It does no I/O.
//!
//! Each node records the periods that it has witnessed, and adds those of the peers that share its data. A node that
//! was away, or was resynced, therefore knows them all.
//!
//! When nodes with different histories of the file system meet, `contest` compares their records to decide which side
//! continues.

use holdfast_proto::relation as proto;
use serde::{Deserialize, Serialize};

/// An interruption up to this long, such as a failover, counts as service if this node has run throughout.
const INTERRUPTION_MS: u64 = 10_000;
/// If the wall clock and the monotonic clock disagree by more, the wall clock was set. The jump is not service.
const JUMP_MS: u64 = 1_000;
/// The periods must fit into a handshake.
const PERIODS_MAX: usize = 64;

/// A range of Unix milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Period {
    pub from_ms: u64,
    pub until_ms: u64,
}

impl Period {
    fn length_ms(self) -> u64 {
        self.until_ms.saturating_sub(self.from_ms)
    }
}

impl From<proto::Period> for Period {
    fn from(proto::Period { from_ms, until_ms }: proto::Period) -> Self {
        Self { from_ms, until_ms }
    }
}

impl From<Period> for proto::Period {
    fn from(Period { from_ms, until_ms }: Period) -> Self {
        Self { from_ms, until_ms }
    }
}

/// The service of one history. Times are Unix milliseconds, and zero means unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Service {
    pub(super) history: u64,
    /// When the forced recovery that began this history was confirmed.
    pub(super) confirmed_ms: u64,
    /// The last change before that recovery.
    pub(super) separated_ms: u64,
    /// The periods of service. They are sorted, and do not overlap.
    pub(super) periods: Vec<Period>,
}

impl Service {
    /// Converts a peer's record.
    pub(super) fn decode(history: u64, theirs: &proto::Service) -> Self {
        let mut service = Self {
            history,
            ..Self::default()
        };
        service.merge(theirs);
        service
    }

    pub(super) fn encode(&self, now_ms: u64) -> proto::Service {
        proto::Service {
            now_ms,
            confirmed_ms: self.confirmed_ms,
            separated_ms: self.separated_ms,
            periods: self.periods.iter().map(|period| (*period).into()).collect(),
        }
    }

    /// Adds what a peer with the same history knows.
    pub(super) fn merge(&mut self, theirs: &proto::Service) {
        self.confirmed_ms = self.confirmed_ms.max(theirs.confirmed_ms);
        self.separated_ms = self.separated_ms.max(theirs.separated_ms);
        self.add(theirs.periods.iter().take(PERIODS_MAX).map(|period| (*period).into()));
    }

    /// Adds periods, merges those that overlap, and keeps their number within `PERIODS_MAX`.
    fn add(&mut self, periods: impl IntoIterator<Item = Period>) {
        let periods = periods.into_iter().filter(|period| period.length_ms() > 0);
        self.periods.extend(periods);
        self.periods.sort_unstable();
        self.periods.dedup_by(|next, earlier| {
            let overlaps = next.from_ms <= earlier.until_ms;
            if overlaps {
                earlier.until_ms = earlier.until_ms.max(next.until_ms);
            }
            overlaps
        });
        while self.periods.len() > PERIODS_MAX {
            self.forget_least();
        }
    }

    /// Forgets the shortest period or the shortest interruption, whichever changes the total less.
    fn forget_least(&mut self) {
        let lengths = self.periods.iter().map(|period| period.length_ms());
        let gaps = self.periods.windows(2).map(|two| two[1].from_ms - two[0].until_ms);
        let (Some((length_ms, shortest)), Some((gap_ms, before))) = (lengths.zip(0..).min(), gaps.zip(0..).min())
        else {
            return;
        };
        if length_ms <= gap_ms {
            self.periods.remove(shortest);
        } else {
            self.periods[before].until_ms = self.periods.remove(before + 1).until_ms;
        }
    }

    pub(super) fn total_ms(&self) -> u64 {
        self.served_ms(0, u64::MAX)
    }

    /// Returns how much of this range of time was service.
    pub(super) fn served_ms(&self, from_ms: u64, until_ms: u64) -> u64 {
        let part = |period: &Period| {
            period
                .until_ms
                .min(until_ms)
                .saturating_sub(period.from_ms.max(from_ms))
        };
        self.periods.iter().map(part).sum()
    }

    pub(super) fn was_serving_at(&self, unix_ms: u64) -> bool {
        let mut periods = self.periods.iter();
        periods.any(|period| (period.from_ms..=period.until_ms).contains(&unix_ms))
    }
}

/// One moment on both clocks of this node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Moment {
    pub(super) boot_ms: u64,
    pub(super) unix_ms: u64,
}

/// Extends the record while this node runs.
#[derive(Debug, Default)]
pub(super) struct ServiceRecorder {
    pub(super) service: Service,
    /// The start of the current period, and the last moment of service.
    current: Option<(u64, Moment)>,
}

impl ServiceRecorder {
    /// Starts a new record if the store has taken on another history than the recorded one.
    pub(super) fn follow(&mut self, history: u64) {
        if history != 0 && history != self.service.history {
            *self = Self::default();
            self.service.history = history;
        }
    }

    /// Records that the lease was held at this moment.
    pub(super) fn note(&mut self, at: Moment) {
        let continues = |(_, last): &(u64, Moment)| {
            let passed_ms = at.boot_ms.saturating_sub(last.boot_ms);
            passed_ms <= INTERRUPTION_MS && at.unix_ms.abs_diff(last.unix_ms + passed_ms) <= JUMP_MS
        };
        let from_ms = self
            .current
            .filter(continues)
            .map_or(at.unix_ms, |(from_ms, _)| from_ms);
        self.current = Some((from_ms, at));
        let until_ms = at.unix_ms;
        self.service.add([Period { from_ms, until_ms }]);
    }

    /// Returns true if the record must be written again. A crash loses a tenth of the current period at most, and never
    /// more than a minute.
    pub(super) fn is_due(&self, saved: &Service, serves: bool) -> bool {
        let own = &self.service;
        let current_ms = own.periods.last().map_or(0, |period| period.length_ms());
        let has_grown = own.total_ms() >= saved.total_ms() + (current_ms / 10).clamp(1, 60_000);
        let is_other = (own.history, own.confirmed_ms) != (saved.history, saved.confirmed_ms);
        own != saved && (!serves || has_grown || is_other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn recorded(moments: &[(u64, u64)]) -> Vec<(u64, u64)> {
        let mut recorder = ServiceRecorder::default();
        for (boot_ms, unix_ms) in moments.iter().copied() {
            recorder.note(Moment { boot_ms, unix_ms });
        }
        let periods = recorder.service.periods.iter();
        periods.map(|period| (period.from_ms, period.until_ms)).collect()
    }

    #[test]
    fn a_failover_counts_as_service_but_an_outage_or_a_clock_jump_does_not() {
        assert_eq!(recorded(&[(0, 100), (1_000, 1_100), (9_000, 9_100)]), [(100, 9_100)]);
        assert_eq!(
            recorded(&[(0, 100), (1_000, 1_100), (12_000, 12_100), (13_000, 13_100)]),
            [(100, 1_100), (12_100, 13_100)]
        );
        assert_eq!(
            recorded(&[(0, 100), (1_000, 1_100), (1_050, 9_000), (2_050, 10_000)]),
            [(100, 1_100), (9_000, 10_000)]
        );
    }

    #[test]
    fn a_long_period_is_saved_once_a_minute_and_when_it_ends() {
        let until = |until_ms| Service {
            periods: vec![Period { from_ms: 0, until_ms }],
            ..Service::default()
        };
        let is_due = |saved_ms, now_ms, serves| {
            let (service, current) = (until(now_ms), None);
            ServiceRecorder { service, current }.is_due(&until(saved_ms), serves)
        };
        assert!(is_due(5_000, 6_000, true));
        assert!(!is_due(3_600_000, 3_659_000, true) && is_due(3_600_000, 3_660_000, true));
        assert!(is_due(3_600_000, 3_601_000, false) && !is_due(3_600_000, 3_600_000, false));
    }

    proptest! {
        #[test]
        fn many_short_interruptions_or_periods_do_not_hide_a_long_one(
            steps in prop::collection::vec((1_u64..100, 1_u64..100), 200),
            long in (0_usize..200, 0_usize..200),
        ) {
            const LONG_MS: u64 = 1_000_000;
            let (mut service, mut now_ms, mut served_ms, mut outage_ms) = (Service::default(), 1, 0, 0);
            for (step, (up_ms, down_ms)) in steps.into_iter().enumerate() {
                let up_ms = if step == long.0 { LONG_MS } else { up_ms };
                service.add([Period { from_ms: now_ms, until_ms: now_ms + up_ms }]);
                (now_ms, served_ms) = (now_ms + up_ms + down_ms, served_ms + up_ms);
                if step == long.1 {
                    (outage_ms, now_ms) = (now_ms + LONG_MS / 2, now_ms + LONG_MS);
                }
            }
            prop_assert!(service.periods.len() <= PERIODS_MAX);
            prop_assert!(service.total_ms().abs_diff(served_ms) < 20_000);
            prop_assert!(!service.was_serving_at(outage_ms));
        }
    }
}
