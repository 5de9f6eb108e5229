//! Reads the machine's clocks. The core has no clock of its own, and gets the time as an argument.

use rustix::time::{ClockId, clock_gettime};
use vip_agent_core::{BootMs, Now, UnixMs};

pub(crate) fn now() -> Now {
    Now {
        boot: BootMs(read(ClockId::Boottime)),
        unix: UnixMs(read(ClockId::Realtime)),
    }
}

/// Returns the clock's time in milliseconds.
fn read(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    u64::try_from(time.tv_sec).unwrap_or(0) * 1000 + u64::try_from(time.tv_nsec).unwrap_or(0) / 1_000_000
}
