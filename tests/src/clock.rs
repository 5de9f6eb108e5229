//! The only module of this crate that reads the clock or sleeps. Every wait here has a time limit.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, bail};

/// The polling interval for conditions that have no event to wait for.
pub const LOOK_EVERY: Duration = Duration::from_millis(50);
const LONGEST_STATUS_PAUSE: Duration = Duration::from_millis(300);

#[allow(clippy::disallowed_methods, reason = "the edge at which this crate's time enters")]
pub fn now() -> Instant {
    Instant::now()
}

#[allow(clippy::disallowed_methods, reason = "the edge at which this crate's time enters")]
pub fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[allow(
    clippy::disallowed_methods,
    reason = "other machines' processes have no event that a test could wait for"
)]
pub fn pause(how_long: Duration) {
    std::thread::sleep(how_long);
}

/// The time at which a wait gives up.
#[derive(Debug, Clone, Copy)]
pub struct Deadline(Instant);

impl Deadline {
    pub fn after(limit: Duration) -> Self {
        Self(now() + limit)
    }

    pub fn left(self) -> Duration {
        self.0.saturating_duration_since(now())
    }

    pub fn passed(self) -> bool {
        self.left().is_zero()
    }
}

/// Polls `probe` until it returns a value. After `limit`, returns an error that names `what` was awaited and includes
/// the last probe's error, if there was one.
pub fn wait_for<T>(what: &str, limit: Duration, probe: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    poll(what, limit, probe, LOOK_EVERY)
}

/// Like `wait_for`, for a probe that asks the nodes for their status. Such a probe starts programs, and would otherwise
/// take most of a core from the cluster that it waits for.
pub fn wait_for_status<T>(what: &str, limit: Duration, probe: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    poll(what, limit, probe, LONGEST_STATUS_PAUSE)
}

/// Pauses twice as long as the last probe took, but at least for `LOOK_EVERY` and at most for `longest_pause`.
fn poll<T>(
    what: &str,
    limit: Duration,
    mut probe: impl FnMut() -> Result<Option<T>>,
    longest_pause: Duration,
) -> Result<T> {
    let deadline = Deadline::after(limit);
    loop {
        let probe_began = now();
        let last = match probe() {
            Ok(Some(value)) => return Ok(value),
            Ok(None) => None,
            Err(error) => Some(error),
        };
        if deadline.passed() {
            match last {
                Some(error) => return Err(error.context(format!("waited {limit:?} for {what}"))),
                None => bail!("waited {limit:?} for {what}"),
            }
        }
        let interval = (2 * (now() - probe_began)).clamp(LOOK_EVERY, longest_pause);
        pause(interval.min(deadline.left()));
    }
}
