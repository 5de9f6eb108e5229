//! Counts the bytes and the latency of requests, for all mounts of this process.
//!
//! The data path waits for no lock here, so reading the counters cannot delay it.

mod waits;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use fuser::{Errno, ReplyWrite};
use holdfast_storage::types::Ino;
use holdfast_system::clock::boottime;

pub use self::waits::waiting_writers;
use crate::protocol::reply::Refuse;

/// The inclusive upper bounds of the latency buckets. One more bucket counts everything slower. Nodes exchange counts
/// by position, so the bounds must not change.
pub const BOUNDS_US: [u64; 17] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000, 10_000_000,
];

pub static WRITES: Latencies = Latencies::new();
pub static FSYNCS: Latencies = Latencies::new();
static WRITTEN_BYTES: AtomicU64 = AtomicU64::new(0);
static READ_BYTES: AtomicU64 = AtomicU64::new(0);
static SCANS: AtomicU64 = AtomicU64::new(0);

pub fn written_bytes() -> u64 {
    WRITTEN_BYTES.load(Relaxed)
}

/// Reads that the kernel serves from its page cache do not reach the daemon and are not counted.
pub fn read_bytes() -> u64 {
    READ_BYTES.load(Relaxed)
}

/// Returns the total number of reads, changes of owner or mode, writes of database pages and continuations of long
/// listings. A rising count shows that a PBX that is starting still makes progress.
pub fn scans() -> u64 {
    SCANS.load(Relaxed)
}

pub(crate) fn count_scan() {
    SCANS.fetch_add(1, Relaxed);
}

pub(crate) fn count_read(bytes: usize) {
    count_scan();
    READ_BYTES.fetch_add(bytes as u64, Relaxed);
}

/// A histogram of the time from a request's arrival to its reply, including failed requests.
pub struct Latencies {
    buckets: [AtomicU64; BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
    failed: AtomicU64,
}

impl Latencies {
    const fn new() -> Self {
        Self {
            buckets: [const { AtomicU64::new(0) }; BOUNDS_US.len() + 1],
            sum_us: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        }
    }

    /// Counts a request that arrived at `began` (`CLOCK_BOOTTIME`) and ends now.
    pub(crate) fn finish(&self, began: Duration, succeeded: bool) {
        self.observe(boottime().saturating_sub(began).as_micros() as u64);
        if !succeeded {
            self.failed.fetch_add(1, Relaxed);
        }
    }

    fn observe(&self, us: u64) {
        self.buckets[BOUNDS_US.partition_point(|bound| *bound < us)].fetch_add(1, Relaxed);
        self.sum_us.fetch_add(us, Relaxed);
    }

    /// Returns the count of each bucket. The counts are not cumulative.
    pub fn counts(&self) -> Vec<u64> {
        self.buckets.iter().map(|count| count.load(Relaxed)).collect()
    }

    pub fn sum(&self) -> Duration {
        Duration::from_micros(self.sum_us.load(Relaxed))
    }

    pub fn failed(&self) -> u64 {
        self.failed.load(Relaxed)
    }
}

/// The reply to a write, which counts the write when it is sent.
pub(crate) struct TimedWrite {
    reply: ReplyWrite,
    began: Duration,
    /// The id of the writing thread, and the file. This is `None` for a write at offset 0 or without a known thread.
    writer: Option<(u32, Ino)>,
}

impl TimedWrite {
    pub(crate) fn begin(reply: ReplyWrite, writer: Option<(u32, Ino)>) -> Self {
        let began = boottime();
        Self { reply, began, writer }
    }

    pub(crate) fn written(self, bytes: u32) {
        let ended = boottime();
        WRITES.observe(ended.saturating_sub(self.began).as_micros() as u64);
        WRITTEN_BYTES.fetch_add(bytes.into(), Relaxed);
        if let Some((thread, ino)) = self.writer {
            waits::count(thread, ino, self.began..ended);
        }
        self.reply.written(bytes);
    }
}

impl Refuse for TimedWrite {
    fn errno(self, errno: Errno) {
        let succeeded = false;
        WRITES.finish(self.began, succeeded);
        self.reply.error(errno);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_belongs_to_its_own_bucket() {
        let latencies = Latencies::new();
        for us in [0, 50, 51, 10_000_001] {
            latencies.observe(us);
        }
        let counts = latencies.counts();
        assert_eq!((counts[0], counts[1], counts[BOUNDS_US.len()]), (2, 1, 1));
        assert_eq!(latencies.sum(), Duration::from_micros(10_000_102));
    }
}
