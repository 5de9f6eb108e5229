//! Logging for the two daemons that never blocks the thread that logs.
//!
//! Standard error is a pipe to journald, which can stall. A thread that holds the lease, renews the VIP or fences must go
//! on regardless, so lines pass through a bounded queue to one writer thread, and are dropped and counted when it is full.
//! `tracing-appender` does much the same, but its flush prints to standard output when it times out, which blocks too.

mod queue;

use std::backtrace::Backtrace;
use std::io::{self, IsTerminal as _};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tracing_subscriber::EnvFilter;

use queue::Queue;

const QUEUE_BYTES: usize = 1 << 20;
const FLUSH_WITHIN: Duration = Duration::from_millis(500);

static QUEUE: OnceLock<Arc<Queue>> = OnceLock::new();

/// Flushes the log when it is dropped. Keep it until the program ends.
#[must_use]
pub struct FlushOnDrop(());

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        flush();
    }
}

/// Sends `tracing` events and panic messages to standard error. `RUST_LOG` overrides `default_filter`.
pub fn init(default_filter: &str) -> io::Result<FlushOnDrop> {
    let queue = Queue::start(io::stderr(), QUEUE_BYTES)?;
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::try_from_default_env().unwrap_or_else(|_| default_filter.into()))
        .with_writer(QUEUE.get_or_init(|| queue).clone())
        .with_target(false)
        .with_ansi(io::stderr().is_terminal())
        // These would be written to standard error directly.
        .log_internal_errors(false)
        .init();
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("unnamed");
        tracing::error!("thread '{name}' {panic}\n{}", Backtrace::capture());
    }));
    Ok(FlushOnDrop(()))
}

/// Returns the number of lines that this process has dropped.
pub fn dropped_lines() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.dropped_total())
}

/// Waits up to half a second for the queued lines to be written. Call it before aborting the process.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush_within(FLUSH_WITHIN);
    }
}
