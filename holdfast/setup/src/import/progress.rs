//! Shows the progress of a pass. On a terminal it is one line that is updated, and elsewhere a new line every ten
//! seconds.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use holdfast_cluster::terminal::output::note;
use holdfast_cluster::terminal::progress;
use holdfast_health::status::words;
use holdfast_system::clock::Stopwatch;
use holdfast_system::escape;
use holdfast_system::safe_path::RootedPath;
use parking_lot::Mutex;

/// How often the line on a terminal is updated.
const EVERY: Duration = Duration::from_millis(100);
/// How often a line is written to a file or the journal.
const LINE_EVERY: Duration = Duration::from_secs(10);

pub(super) struct Progress {
    bytes_total: u64,
    inodes_total: u64,
    bytes: AtomicU64,
    inodes: AtomicU64,
    began: Stopwatch,
    /// When the progress was last shown, counted from `began`.
    shown: Mutex<Duration>,
}

impl Progress {
    pub(super) fn new(bytes_total: u64, inodes_total: u64) -> Self {
        Self {
            bytes_total,
            inodes_total,
            bytes: AtomicU64::new(0),
            inodes: AtomicU64::new(0),
            began: Stopwatch::start(),
            shown: Mutex::new(Duration::ZERO),
        }
    }

    pub(super) fn bytes(&self, number: u64, path: &RootedPath) {
        self.bytes.fetch_add(number, Ordering::Relaxed);
        self.show(path);
    }

    pub(super) fn inode(&self, path: &RootedPath) {
        self.inodes.fetch_add(1, Ordering::Relaxed);
        self.show(path);
    }

    fn show(&self, path: &RootedPath) {
        let terminal = progress::is_shown();
        let elapsed = self.began.elapsed();
        // If another thread has the lock, that one shows the progress.
        let Some(mut shown) = self.shown.try_lock() else { return };
        if elapsed < *shown + if terminal { EVERY } else { LINE_EVERY } {
            return;
        }
        *shown = elapsed;
        drop(shown);
        let bytes = self.bytes.load(Ordering::Relaxed);
        let inodes = self.inodes.load(Ordering::Relaxed);
        let text = format!(
            "{} of {}, {inodes} of {} inodes, {}/s  {}",
            words::bytes(bytes),
            words::bytes(self.bytes_total),
            self.inodes_total,
            words::bytes((bytes as f64 / elapsed.as_secs_f64()) as u64),
            escape::path(path.path()),
        );
        if terminal {
            progress::show(work(bytes, inodes), work(self.bytes_total, self.inodes_total), text);
        } else {
            note(&text);
        }
    }
}

/// Estimates the work in bytes. Creating an inode takes about as long as writing 16 KiB.
fn work(bytes: u64, inodes: u64) -> u64 {
    bytes.saturating_add(inodes.saturating_mul(16 << 10))
}
