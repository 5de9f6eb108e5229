//! The only place in this crate that asks the machine for the time.

use crate::write::sequencer::Now;
use rustix::time::{ClockId, clock_gettime};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// CLOCK_BOOTTIME: goes on during suspend, is never set.
pub fn boottime() -> Duration {
    let now = clock_gettime(ClockId::Boottime);
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

/// The same in ms.
pub fn boottime_ms() -> u64 {
    let now = boottime();
    now.as_secs() * 1000 + u64::from(now.subsec_millis())
}

/// By how much the kernel makes all clocks of this machine run faster than they should (slower: less than 0), in parts in a million.
/// `chrony` does so for minutes after a virtual machine was paused, by up to a twelfth.
pub fn slewed_ppm() -> i64 {
    // SAFETY: plain numbers, all of which may be 0; with no mode set it only reads, into memory that is ours.
    let timex = unsafe {
        let mut timex: libc::timex = std::mem::zeroed();
        if libc::adjtimex(&raw mut timex) < 0 {
            return 0;
        }
        timex
    };
    // µs that a hundredth of a second counts as. What `freq` adds is less than a thousandth, and mends the hardware's own error.
    (timex.tick - 10_000) * 100
}

/// Since 1970. A clock that shows a time before was never set.
#[expect(clippy::disallowed_methods, reason = "this is where wall time enters")]
fn since_1970() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Wall time in ms since 1970, for people and for files.
pub fn unix_ms() -> u64 {
    let now = since_1970();
    now.as_secs() * 1000 + u64::from(now.subsec_millis())
}

/// Wall time as files carry it.
pub fn wall() -> holdfast_storage::types::Time {
    let now = since_1970();
    holdfast_storage::types::Time {
        secs: now.as_secs().cast_signed(),
        nanos: now.subsec_nanos(),
    }
}

/// Reads both clocks for one step of the node.
pub fn now() -> Now {
    Now {
        wall: wall(),
        boot_ms: boottime_ms(),
    }
}
