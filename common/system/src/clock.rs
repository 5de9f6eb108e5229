//! Reads the machine's clocks.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

/// Returns CLOCK_BOOTTIME, which advances during suspend and is never set.
pub fn boottime() -> Duration {
    let now = clock_gettime(ClockId::Boottime);
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

/// Returns CLOCK_BOOTTIME in milliseconds.
pub fn boottime_ms() -> u64 {
    let now = boottime();
    now.as_secs() * 1000 + u64::from(now.subsec_millis())
}

/// Returns the time since 1970, or zero for an earlier time, which means that the clock was never set.
#[expect(clippy::disallowed_methods, reason = "this is where wall time enters")]
pub fn since_1970() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns the wall time in milliseconds since 1970, for reports and files.
pub fn unix_ms() -> u64 {
    let now = since_1970();
    now.as_secs() * 1000 + u64::from(now.subsec_millis())
}
