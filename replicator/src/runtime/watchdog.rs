//! Aborts the process if the loop hangs.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

/// The interval between checks. The loop advances at every tick.
const WATCH_EVERY: Duration = Duration::from_secs(5);

/// Watches the loop. A hung loop blocks every request past its deadline, so it is better to abort and let the peers
/// continue. Checks are counted instead of time, so a pause of the whole machine does not abort the process.
pub(crate) fn run(ticks: &AtomicU64, stopped: &Receiver<()>) {
    let mut seen = u64::MAX;
    let mut checks_without_tick = 0;
    while let Err(RecvTimeoutError::Timeout) = stopped.recv_timeout(WATCH_EVERY) {
        let current = ticks.load(Ordering::Relaxed);
        checks_without_tick = if current == seen { checks_without_tick + 1 } else { 0 };
        seen = current;
        if checks_without_tick == 2 {
            tracing::error!(
                "the replication loop made no progress in two checks {WATCH_EVERY:?} apart; aborting the process; the other nodes continue"
            );
            holdfast_system::logging::flush();
            std::process::abort();
        }
    }
}
