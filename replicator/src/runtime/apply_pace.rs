//! Spreads the work of applying a batch over time. A second of 1,000 recordings takes about 60 ms of processor time to
//! apply. In one piece, that would delay the PBX's writes on a busy machine, and nobody waits for it.

use holdfast_system::clock::boottime;

use super::clock::thread_cpu_time;
use std::time::Duration;

/// The processor time between two rests. Elapsed time is not used, because a busy machine would then use up the rests
/// early.
const WORK: Duration = Duration::from_micros(500);
const REST: Duration = Duration::from_millis(3);
/// The most rests in one batch. They add up to less than the time between two batches.
const RESTS_MAX: u32 = 260;

/// The pace of one batch.
pub(super) struct ApplyPace {
    /// The thread's processor time at which the next rest is due.
    rest_at: Duration,
    /// The CLOCK_BOOTTIME before which no rest can be due. Until then the processor time is not read, because that
    /// takes a system call.
    check_at: Duration,
    rests: u32,
}

impl ApplyPace {
    pub(super) fn new() -> Self {
        Self {
            rest_at: thread_cpu_time() + WORK,
            check_at: boottime() + WORK,
            rests: 0,
        }
    }

    /// Sleeps briefly if this thread has worked for `WORK` since its last rest.
    pub(super) fn rest_if_due(&mut self) {
        if self.rests >= RESTS_MAX || boottime() < self.check_at {
            return;
        }
        if let Some(left) = self.rest_at.checked_sub(thread_cpu_time()) {
            self.check_at = boottime() + left;
            return;
        }
        #[expect(clippy::disallowed_methods, reason = "this paces work and waits for nothing")]
        std::thread::sleep(REST);
        *self = Self {
            rests: self.rests + 1,
            ..Self::new()
        };
    }
}
