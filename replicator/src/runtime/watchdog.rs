//! Ends the process if the loop stands still.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

/// Looks at the loop this often; it turns at every tick.
const WATCH_EVERY: Duration = Duration::from_secs(5);

/// A loop that stands still holds every request without a deadline: better dead, for the peers go on. Only this
/// process's own running time counts, so a machine that was stopped as a whole isn't killed for it.
pub(crate) fn run(alive: &AtomicU64, stopped: &Receiver<()>) {
    let mut seen = u64::MAX;
    let mut still = 0;
    while let Err(RecvTimeoutError::Timeout) = stopped.recv_timeout(WATCH_EVERY) {
        let now = alive.load(Ordering::Relaxed);
        still = if now == seen { still + 1 } else { 0 };
        seen = now;
        if still == 2 {
            tracing::error!(
                "the replication loop made no progress in two checks {WATCH_EVERY:?} apart; aborting the process; the other nodes continue"
            );
            holdfast_logging::flush();
            std::process::abort();
        }
    }
}
