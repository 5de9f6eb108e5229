//! Remembers when each lasting condition was first seen, so that its start time is the same in every answer.

use std::collections::HashMap;

use holdfast_health::catalog::Problem;
use holdfast_system::clock::unix_ms;
use parking_lot::Mutex;

/// A condition that returns within this time has not ended.
const LINGER_MS: u64 = 2_500;

/// The start of a condition by the wall clock, and its age by CLOCK_BOOTTIME.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Onset {
    pub unix_ms: u64,
    pub age_ms: u64,
}

struct Seen {
    unix_ms: u64,
    first_ms: u64,
    last_ms: u64,
}

#[derive(Default)]
pub struct Onsets(Mutex<HashMap<String, Seen>>);

impl Onsets {
    /// Takes the keys of all conditions that hold at `now_ms`, each with the wall time to record if it is new. Returns
    /// their onsets by key.
    pub fn observe(&self, now_ms: u64, conditions: impl IntoIterator<Item = (String, u64)>) -> HashMap<String, Onset> {
        let mut known = self.0.lock();
        let mut current = HashMap::new();
        for (key, unix_ms) in conditions {
            let seen = known.entry(key.clone()).or_insert(Seen {
                unix_ms,
                first_ms: now_ms,
                last_ms: now_ms,
            });
            seen.last_ms = seen.last_ms.max(now_ms);
            let onset = Onset {
                unix_ms: seen.unix_ms,
                age_ms: now_ms.saturating_sub(seen.first_ms),
            };
            current.insert(key, onset);
        }
        known.retain(|_, seen| now_ms < seen.last_ms + LINGER_MS);
        current
    }

    /// Takes all problems that exist at `now_ms`, and gives each the start time with which it was first seen.
    pub fn stamp(&self, now_ms: u64, problems: &mut [Problem]) {
        let start = |problem: &Problem| if problem.since > 0 { problem.since } else { unix_ms() };
        let onsets = self.observe(now_ms, problems.iter().map(|problem| (problem.key(), start(problem))));
        for problem in problems {
            problem.since = onsets[&problem.key()].unix_ms;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_time_outlasts_a_short_gap_and_not_a_long_one() {
        let onsets = Onsets::default();
        let see = |now_ms, unix_ms| onsets.observe(now_ms, [("fault".to_owned(), unix_ms)])["fault"];
        assert_eq!(see(1_000, 77).unix_ms, 77);
        onsets.observe(2_000, []);
        assert_eq!((see(3_000, 78).unix_ms, see(60_000, 79).age_ms), (77, 59_000));
        onsets.observe(63_000, []);
        assert_eq!((see(64_000, 80).unix_ms, see(64_000, 81).age_ms), (80, 0));
    }
}
