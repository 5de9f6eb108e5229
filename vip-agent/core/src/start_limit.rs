//! Decides how long the start of a unit or service may take (docs/units.md, "Slow starts").
//!
//! 1. The start timeout is paused while the start makes progress on the mount, for up to `START_EXTENSION_MAX`.
//! 2. It is also paused while the name servers answer no node, until the start has taken `LONG_START_MAX`.
//! 3. Once the restarts are used up, each start that times out doubles the timeout of the next, up to `LONG_START_MAX`.

use std::time::Duration;

use holdfast_config::defaults::START_EXTENSION_MAX;

use crate::clock::BootMs;

const LONG_START_MAX: Duration = Duration::from_secs(15 * 60);
/// The name servers are checked only while a start has taken at least this long.
const SLOW_AFTER: Duration = Duration::from_secs(5);

/// Returns the longest time that the rules can give a start with this configured timeout.
pub fn longest_start(configured: Duration) -> Duration {
    configured.max(LONG_START_MAX) + START_EXTENSION_MAX
}

/// The extensions of one start timeout. The caller keeps the time from which the timeout counts, `judged_from`, and an
/// extension moves that time forward.
#[derive(Default)]
pub(super) struct StartLimit {
    doublings: u32,
    /// The time that the present start has been given in addition.
    extension: Duration,
}

impl StartLimit {
    /// Returns the timeout after the doublings of rule 3.
    pub(super) fn timeout(&self, configured: Duration) -> Duration {
        let doubled = configured.saturating_mul(2_u32.saturating_pow(self.doublings));
        doubled.min(LONG_START_MAX).max(configured)
    }

    /// Begins a new start. The doublings stay.
    pub(super) fn begin(&mut self) {
        self.extension = Duration::ZERO;
    }

    pub(super) fn double(&mut self) {
        self.doublings = self.doublings.saturating_add(1);
    }

    pub(super) fn is_slow(&self, judged_from: BootMs, now: BootMs) -> bool {
        now.since(judged_from) + self.extension >= SLOW_AFTER
    }

    /// Applies rule 1 to progress that has gone on for the duration `lasted`.
    pub(super) fn hear_progress(&mut self, judged_from: &mut BootMs, now: BootMs, lasted: Duration) {
        self.extend(judged_from, lasted.min(now.since(*judged_from)), START_EXTENSION_MAX);
    }

    /// Applies rule 2.
    pub(super) fn wait_for_dns(&mut self, judged_from: &mut BootMs, now: BootMs, configured: Duration) {
        self.extend(
            judged_from,
            now.since(*judged_from),
            LONG_START_MAX.saturating_sub(self.timeout(configured)),
        );
    }

    /// Moves `judged_from` forward by `by`, but only until the extensions of this start add up to `most`.
    fn extend(&mut self, judged_from: &mut BootMs, by: Duration, most: Duration) {
        let more = by.min(most.saturating_sub(self.extension));
        self.extension += more;
        *judged_from = judged_from.plus(more);
    }
}
