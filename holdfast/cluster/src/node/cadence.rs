//! Lets the daemon's periodic tasks wake up together.
//!
//! Most of an idle daemon's processor time goes to waking up with cold caches, and little to the work itself. Tasks
//! whose periods are multiples of each other therefore share their wake-ups.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::Instant;

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Waits until the next multiple of `period` on a clock that all tasks share. The wait is at most `period`, and may be
/// much shorter, so a task that compares two moments must sleep instead.
pub async fn next_turn(period: Duration) {
    let origin = *ORIGIN;
    let now = Instant::now();
    tokio::time::sleep_until(now + until_next_multiple(now - origin, period)).await;
}

fn until_next_multiple(elapsed: Duration, period: Duration) -> Duration {
    period - Duration::from_nanos((elapsed.as_nanos() % period.as_nanos()) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_at_a_multiple_and_is_neither_empty_nor_longer_than_the_period() {
        let wait_ms = |elapsed_ms| until_next_multiple(Duration::from_millis(elapsed_ms), Duration::from_secs(1));
        let waits = [0, 1, 999, 7_000, 7_250].map(|elapsed_ms| wait_ms(elapsed_ms).as_millis());
        assert_eq!(waits, [1000, 999, 1, 1000, 750]);
    }
}
