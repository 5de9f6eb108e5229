//! A start timeout does not run while the start makes progress on the mount, up to a limit.

use std::time::Duration;

use holdfast_config::defaults::START_EXTENSION_MAX;

use crate::clock::BootMs;

/// The time that one start has been given in addition.
#[derive(Default)]
pub(super) struct Extension(Duration);

impl Extension {
    /// Moves the beginning of the timeout by the time for which the progress has `lasted`.
    pub(super) fn grant(&mut self, judged_from: &mut BootMs, now: BootMs, lasted: Duration) {
        let more = lasted
            .min(now.since(*judged_from))
            .min(START_EXTENSION_MAX.saturating_sub(self.0));
        self.0 += more;
        *judged_from = judged_from.plus(more);
    }
}
