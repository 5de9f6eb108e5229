//! The readings of the machine's clocks that only the replicator needs.

use crate::write::sequencer::Now;
use holdfast_system::clock::{boottime_ms, since_1970};
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// Returns the processor time that this thread has used.
pub(super) fn thread_cpu_time() -> Duration {
    let used = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(used.tv_sec as u64, used.tv_nsec as u32)
}

/// Returns how much the kernel slews this machine's clocks, in parts per million; a negative value means slower.
/// `chrony` slews them by up to one twelfth for minutes after a virtual machine was paused.
pub fn slewed_ppm() -> i64 {
    // SAFETY: `timex` holds only integers, for which zero is valid. With no mode set, the call only fills in `timex`.
    let timex = unsafe {
        let mut timex: libc::timex = std::mem::zeroed();
        if libc::adjtimex(&raw mut timex) < 0 {
            return 0;
        }
        timex
    };
    // `tick` is the microseconds counted per hundredth of a second. `freq` is ignored: it adds less than a thousandth,
    // and corrects the hardware's own error.
    (timex.tick - 10_000) * 100
}

/// Returns the wall time as a file timestamp.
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
