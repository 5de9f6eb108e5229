//! Decides whether a period has really passed since something got its date from a wall clock, which may be wrong or
//! jump. `recordings.keep_s` and `archive.delete_after_s` depend on this.
//!
//! 1. Active nodes count time on their monotonic clocks. The history has *spans* of that counted time, during each of
//!    which the wall clock had a constant offset from it. A step of the wall clock begins a new span.
//! 2. A date is older than a period only if the wall clock has shown later dates during that whole period. So neither a
//!    clock that is ahead now, nor one that was behind when it gave the date, deletes anything early.
//! 3. Time that no node has counted looks like a step forwards. It delays a deletion, by the period at most.

use bytes::Bytes;
use holdfast_proto::backups::{ClockHistory, ClockSpan};
use prost::Message as _;

use crate::catalog::put;
use crate::{Error, Result, Volume};

const HISTORY: Bytes = Bytes::from_static(b"mrec/clock");
/// A smaller change of the wall clock's offset does not count as a step.
const STEP_MS_MIN: u64 = 1000;
const SPANS_MAX: usize = 64;
const SAVE_EVERY_MS_MAX: u64 = 60_000;
const FUTURE_MS: u64 = 24 * 3_600_000;

/// Returns true if a date is so far ahead that it is worth reporting.
pub(crate) fn is_in_future(unix_ms: u64, now_unix_ms: u64) -> bool {
    unix_ms > now_unix_ms + FUTURE_MS
}

/// Maintains the replicated history of the wall clock during one period as the active node.
#[derive(Clone, Default)]
pub(crate) struct Clock {
    history: ClockHistory,
    /// The monotonic time of the last observation.
    observed_ms: Option<u64>,
    /// The monotonic time at which the history was last saved.
    saved_ms: u64,
}

impl Clock {
    /// Counts the time since the last call. It saves the history after a step of the wall clock, and often enough that
    /// a failover loses at most a tenth of `period_ms` of the count.
    pub(crate) fn tick(&mut self, volume: &impl Volume, boottime_ms: u64, period_ms: u64) -> Result<()> {
        if self.observed_ms.is_none() {
            let stored = ClockHistory::decode(volume.get(&HISTORY)?.unwrap_or_default());
            self.history = stored.map_err(|_| Error::Corrupt("the history of the clock"))?;
        }
        let has_stepped = self.observe(volume.unix_ms(), boottime_ms);
        if has_stepped || boottime_ms >= self.saved_ms + (period_ms / 10).clamp(STEP_MS_MIN, SAVE_EVERY_MS_MAX) {
            volume.commit(None, vec![put(HISTORY, &self.history)])?;
            self.saved_ms = boottime_ms;
        }
        Ok(())
    }

    /// Advances the counted time. If the wall clock has stepped, this begins a new span and returns true.
    fn observe(&mut self, unix_ms: u64, boottime_ms: u64) -> bool {
        let ClockHistory { counted_ms, spans } = &mut self.history;
        let last_counted_ms = *counted_ms;
        *counted_ms += (boottime_ms - self.observed_ms.replace(boottime_ms).unwrap_or(boottime_ms)).cast_signed();
        let offset_ms = unix_ms.cast_signed() - *counted_ms;
        let from_ms = match spans.last() {
            Some(last) if last.offset_ms.abs_diff(offset_ms) < STEP_MS_MIN => return false,
            // Something may have got its date between the step back and this observation, so the span begins at the
            // previous observation.
            Some(last) if offset_ms < last.offset_ms => last_counted_ms,
            Some(_) => *counted_ms,
            // The first span covers all of the past, so dates from before the history began are trusted.
            None => i64::MIN,
        };
        spans.push(ClockSpan { from_ms, offset_ms });
        if spans.len() > SPANS_MAX {
            // Merge the two oldest spans. Keeping the lower offset can only delay a deletion.
            let second = spans.remove(1);
            spans[0].offset_ms = spans[0].offset_ms.min(second.offset_ms);
        }
        true
    }

    /// Returns the earliest date that the wall clock has shown in the last `period_ms`. Any earlier date is really
    /// older than the period. The result is 0 before the first tick.
    pub(crate) fn horizon_unix_ms(&self, period_ms: u64) -> u64 {
        let ClockHistory { counted_ms, spans } = &self.history;
        let begin_ms = counted_ms - period_ms.cast_signed();
        let first = spans.iter().rposition(|span| span.from_ms < begin_ms).unwrap_or(0);
        // The wall clock rises within a span, so its earliest date is where the span or the period begins.
        let dates = spans[first..]
            .iter()
            .map(|span| span.from_ms.max(begin_ms) + span.offset_ms);
        dates.min().map_or(0, |date| date.max(0).cast_unsigned())
    }
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const PERIOD_MS: u64 = 30 * HOUR_MS;

    #[test]
    fn no_step_or_outage_makes_a_date_old_early_and_a_right_clock_makes_it_old_on_time() {
        for seed in 0..200 {
            let (random, mut clock) = (&mut StdRng::seed_from_u64(seed), Clock::default());
            let (mut now_ms, mut ahead_hours, mut dates) = (500_000 * HOUR_MS, 0_i64, Vec::new());
            for step in 0..440 {
                now_ms += HOUR_MS;
                match random.random_range(0..4 + seed % 60) {
                    _ if step >= 400 => ahead_hours = 0,
                    0 => ahead_hours = *[0, 0, 5, -5, 90_000, -90_000].choose(random).unwrap(),
                    1 => (clock.observed_ms, now_ms) = (None, now_ms + random.random_range(0..50) * HOUR_MS),
                    _ => {}
                }
                let date = now_ms.saturating_add_signed(ahead_hours * HOUR_MS.cast_signed());
                clock.observe(date, now_ms);
                dates.push((date, now_ms));
                let horizon = clock.horizon_unix_ms(PERIOD_MS);
                let is_early = |(date, at_ms): &(u64, u64)| *date < horizon && now_ms - at_ms < PERIOD_MS;
                assert!(!dates.iter().any(is_early), "seed {seed}");
            }
            assert_eq!(clock.horizon_unix_ms(PERIOD_MS), now_ms - PERIOD_MS, "seed {seed}");
        }
    }
}
