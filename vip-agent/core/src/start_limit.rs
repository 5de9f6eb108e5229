//! How long the start of a unit or service may take.
//!
//! 1. Its timeout does not run while it makes progress on the mount, for up to `START_EXTENSION_MAX`.
//! 2. Nor does it while the name servers are silent for all nodes, until the start has taken `PATIENCE`.
//! 3. Once the restarts are used up, each start that times out doubles the timeout of the next, up to `PATIENCE`.

use std::time::Duration;

use holdfast_config::defaults::START_EXTENSION_MAX;

use crate::clock::BootMs;

const PATIENCE: Duration = Duration::from_secs(15 * 60);
/// The name servers are checked only while a start has taken at least this long.
const SLOW: Duration = Duration::from_secs(5);

/// Returns the most that the rules give a start with this configured timeout.
pub fn longest_start(configured: Duration) -> Duration {
    configured.max(PATIENCE) + START_EXTENSION_MAX
}

/// The timeout counts from a time that the caller keeps, `judged_from`. An extension moves that time.
#[derive(Default)]
pub(super) struct StartLimit {
    doublings: u32,
    /// The time that the present start has been given in addition.
    extension: Duration,
}

impl StartLimit {
    pub(super) fn timeout(&self, configured: Duration) -> Duration {
        let doubled = configured.saturating_mul(2_u32.saturating_pow(self.doublings));
        doubled.min(PATIENCE).max(configured)
    }

    pub(super) fn begin(&mut self) {
        self.extension = Duration::ZERO;
    }

    pub(super) fn double(&mut self) {
        self.doublings = self.doublings.saturating_add(1);
    }

    pub(super) fn is_slow(&self, judged_from: BootMs, now: BootMs) -> bool {
        now.since(judged_from) + self.extension >= SLOW
    }

    pub(super) fn hear_progress(&mut self, judged_from: &mut BootMs, now: BootMs, lasted: Duration) {
        self.extend(judged_from, lasted.min(now.since(*judged_from)), START_EXTENSION_MAX);
    }

    pub(super) fn wait_for_dns(&mut self, judged_from: &mut BootMs, now: BootMs, configured: Duration) {
        self.extend(
            judged_from,
            now.since(*judged_from),
            PATIENCE.saturating_sub(self.timeout(configured)),
        );
    }

    fn extend(&mut self, judged_from: &mut BootMs, by: Duration, most: Duration) {
        let more = by.min(most.saturating_sub(self.extension));
        self.extension += more;
        *judged_from = judged_from.plus(more);
    }
}
