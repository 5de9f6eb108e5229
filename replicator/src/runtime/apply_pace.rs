//! Spreads the work of applying a batch over time. A second of 1,000 recordings takes about 60 ms of processor time to
//! apply. In one piece, that would delay the PBX's writes on a busy machine, and nobody waits for it.

use super::clock::boottime;
use std::time::Duration;

const WORK: Duration = Duration::from_micros(500);
const REST: Duration = Duration::from_millis(4);
/// The most rests in one batch. They add up to less than the time between two batches.
const RESTS_MAX: u32 = 150;

/// The pace of one batch.
pub(super) struct ApplyPace {
    working_since: Duration,
    rests: u32,
}

impl ApplyPace {
    pub(super) fn new() -> Self {
        Self {
            working_since: boottime(),
            rests: 0,
        }
    }

    pub(super) fn rest_if_due(&mut self) {
        if self.rests < RESTS_MAX && boottime() >= self.working_since + WORK {
            #[expect(clippy::disallowed_methods, reason = "this paces work and waits for nothing")]
            std::thread::sleep(REST);
            (self.working_since, self.rests) = (boottime(), self.rests + 1);
        }
    }
}
