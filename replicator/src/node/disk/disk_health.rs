//! Tracks the health of this node's disk, as seen by the log worker, the apply worker and readers.
//!
//! One stalled, slow or unreadable disk does not stop a cluster of three, because the two other nodes have all durable
//! data. However, programs on the active node read from its disk and fill its memory, so that node hands over the role.
//!
//! Each thread records when its current work began, and the node compares those times with the limits at each tick. All
//! times in `DiskHealth` are running time, which advances only while the node ticks.

use crate::raft::memory_log::is_the_disks_fault;
use holdfast_storage::error::{StoreError, chain};
use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// A write that takes at least this long is slow.
const SLOW: Duration = Duration::from_millis(250);
/// The disk is slow if slow writes took `SLOW_PERCENT` of the last window of this length.
const WINDOW_MS: u64 = 10_000;
const SLOW_PERCENT: u64 = 75;
/// The most by which the running time is behind: one tick plus its possible delay.
const STALE_MS: u64 = 300;
/// Applying and reading get this multiple of the stall limit. One apply step may delete files or read data for a check.
/// One store read may need several disk reads, and may retry data that is being written.
const LONG_STALL_FACTOR: u64 = 3;
/// The extra time for a scan. It also visits recently removed keys, which takes seconds for ten million files.
const SCAN_MS: u64 = 60_000;

/// A disk may be full only for a moment, so a resync waits this long before it gives up a consistent state for its
/// space.
pub const FULL_PATIENCE_MS: u64 = 60_000;

/// The kinds of work that count as a stall if they take too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// One write and sync of the log.
    Log,
    /// A checkpoint that a full log waits for.
    Room,
    /// Applying one batch of entries.
    Apply,
}

/// The most concurrent reads that are timed. Fewer threads than this read at once.
const TIMED_READS_MAX: usize = 32;

/// The measurements of the disk, which the node shares with all threads that use it.
#[derive(Debug, Default)]
pub struct DiskHealth {
    /// The running time of this process in milliseconds, advanced at each tick. A paused process must not blame its
    /// disk.
    running_ms: AtomicU64,
    /// The start times of the work in progress. Zero means that there is none.
    log_began: AtomicU64,
    room_began: AtomicU64,
    apply_began: AtomicU64,
    reads_began: [AtomicU64; TIMED_READS_MAX],
    /// The total time spent in slow writes.
    slow_ms: AtomicU64,
    /// The value of `slow_ms` at the start of the current window.
    slow_ms_at_window_start: AtomicU64,
    window_began: AtomicU64,
    /// The percentage of the previous window that was spent in slow writes.
    slow_percent: AtomicU64,
    /// The time since which applying has waited for free space.
    full_since: AtomicU64,
    /// True once a write, sync or checkpoint has failed. The store must not be marked clean after that.
    failed: AtomicBool,
    /// The error and the time of the first failed read.
    unreadable: OnceLock<(String, u64)>,
    /// The error that has shown the metadata database to be corrupt, and when this process learned of it.
    corrupt: OnceLock<(String, u64)>,
}

/// A disk fault and its duration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskTrouble {
    pub for_ms: u64,
    pub fault: Fault,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A write, checkpoint or apply step is overdue.
    Stalled,
    /// Writes complete, but a read is overdue.
    Mute,
    /// Slow writes took this percentage of the last ten seconds.
    Slow(u64),
    /// Committed entries cannot be applied until there is free space.
    Full,
    /// A read has failed. This fault lasts until the daemon restarts.
    Unreadable(String),
    /// The metadata database is corrupt. This fault lasts until a resync.
    CorruptMetadata(String),
    /// The disk has recovered recently and is not trusted yet.
    Recovering,
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stalled => write!(out, "its disk does not respond"),
            Self::Mute => write!(out, "its disk does not respond to reads"),
            Self::Slow(percent) => write!(
                out,
                "its disk is slow: {percent} % of the time is spent in writes that take more than {SLOW:?} each"
            ),
            Self::Unreadable(why) => write!(out, "its disk cannot be read: {why}"),
            Self::CorruptMetadata(why) => write!(out, "its metadata database is corrupt: {why}"),
            Self::Full => write!(
                out,
                "its disk is full; changes are not applied until there is free space"
            ),
            Self::Recovering => write!(out, "its disk has only just recovered from a fault"),
        }
    }
}

/// The start of a log write, by the machine's clock and by the process's running time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stopwatch {
    boot_ms: u64,
    running_ms: u64,
}

impl DiskHealth {
    fn began(&self, work: Work) -> &AtomicU64 {
        match work {
            Work::Log => &self.log_began,
            Work::Room => &self.room_began,
            Work::Apply => &self.apply_began,
        }
    }

    /// Advances the running time. The loop calls this at every tick.
    pub(crate) fn tick(&self, running_ms: u64) {
        self.running_ms.store(running_ms, Ordering::Relaxed);
        let window = running_ms - self.window_began.load(Ordering::Relaxed).min(running_ms);
        if window >= WINDOW_MS {
            let slow = self.slow_ms.load(Ordering::Relaxed);
            let before = self.slow_ms_at_window_start.swap(slow, Ordering::Relaxed);
            self.slow_percent
                .store(((slow - before) * 100 / window).min(100), Ordering::Relaxed);
            self.window_began.store(running_ms, Ordering::Relaxed);
        }
    }

    /// Does the work, which counts as stalled if it takes too long.
    pub(crate) fn watch<T>(&self, work: Work, run: impl FnOnce() -> T) -> T {
        self.begin(work);
        let result = run();
        self.end(work);
        result
    }

    pub(crate) fn begin_log_write(&self, boot_ms: u64) -> Stopwatch {
        self.begin(Work::Log);
        let running_ms = self.running_ms();
        Stopwatch { boot_ms, running_ms }
    }

    /// Records the duration of a log write. Only log writes count towards a slow disk. Applying takes processor time
    /// too, so its duration says little about the disk.
    pub(crate) fn end_log_write(&self, began: Stopwatch, boot_ms: u64) {
        // The running time stands still while the process is frozen, and lags by up to one late tick.
        let ran_ms = self.running_ms().saturating_sub(began.running_ms) + STALE_MS;
        let took_ms = boot_ms.saturating_sub(began.boot_ms).min(ran_ms);
        if Duration::from_millis(took_ms) >= SLOW {
            self.slow_ms.fetch_add(took_ms, Ordering::Relaxed);
        }
        // This comes last, so that `forget_slow_writes` after a stall covers the stalled write.
        self.end(Work::Log);
    }

    /// Discards the slow writes so far, after a stall that was not this disk's fault.
    pub(crate) fn forget_slow_writes(&self) {
        self.slow_ms_at_window_start
            .store(self.slow_ms.load(Ordering::Relaxed), Ordering::Relaxed);
        self.slow_percent.store(0, Ordering::Relaxed);
    }

    /// Returns true if a read has been running for `age_ms`.
    pub(crate) fn has_read_older_than(&self, age_ms: u64) -> bool {
        // `overdue_read_since` multiplies its argument by the same factor.
        self.overdue_read_since(age_ms / LONG_STALL_FACTOR).is_some()
    }

    /// Runs a read and tracks its duration.
    pub(crate) fn reading<T>(&self, read: impl FnOnce() -> T) -> T {
        self.reading_from(self.running_ms(), read)
    }

    /// Like `reading`, but allows `SCAN_MS` more for a long scan.
    pub(crate) fn scanning<T>(&self, scan: impl FnOnce() -> T) -> T {
        self.reading_from(self.running_ms() + SCAN_MS, scan)
    }

    /// Runs a read with its start time in a free slot. If there is no free slot, the read is not timed.
    fn reading_from<T>(&self, began: u64, read: impl FnOnce() -> T) -> T {
        let free = |slot: &&AtomicU64| {
            slot.compare_exchange(0, began, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
        };
        let slot = self.reads_began.iter().find(free);
        let result = read();
        if let Some(slot) = slot {
            slot.store(0, Ordering::Relaxed);
        }
        result
    }

    /// Returns the running time. It is at least 1, because a start time of zero means that nothing is running.
    pub(crate) fn running_ms(&self) -> u64 {
        self.running_ms.load(Ordering::Relaxed).max(1)
    }

    /// Starts the timer of this work. Work that makes progress calls it again to restart the timer.
    pub(crate) fn begin(&self, work: Work) {
        self.began(work).store(self.running_ms(), Ordering::Relaxed);
    }

    /// Starts the timer of this work, unless it is already running.
    pub(crate) fn continue_or_begin(&self, work: Work) {
        self.set_once(self.began(work));
    }

    pub(crate) fn end(&self, work: Work) {
        self.began(work).store(0, Ordering::Relaxed);
    }

    /// Records whether applying waits for free space.
    pub(crate) fn set_full(&self, is_full: bool) {
        if is_full {
            self.set_once(&self.full_since);
        } else {
            self.full_since.store(0, Ordering::Relaxed);
        }
    }

    /// Returns true if applying has waited for free space for `FULL_PATIENCE_MS`.
    pub(crate) fn stays_full(&self) -> bool {
        let since = self.full_since.load(Ordering::Relaxed);
        since > 0 && self.running_ms() >= since + FULL_PATIENCE_MS
    }

    fn set_once(&self, since: &AtomicU64) {
        let _ = since.compare_exchange(0, self.running_ms(), Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Records that a write, a sync or a checkpoint has failed.
    pub(crate) fn fail(&self) {
        self.failed.store(true, Ordering::SeqCst);
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::SeqCst)
    }

    /// Records a failed read if the disk is at fault. Corrupt blocks are not counted here, but where they are detected.
    pub fn read_failed(&self, error: &StoreError) {
        let is_disk_fault = match error {
            StoreError::Meta { .. } => true,
            StoreError::Disk { source, .. } => is_the_disks_fault(source),
            _ => false,
        };
        if is_disk_fault {
            self.unreadable(chain(error));
        }
    }

    /// Marks the disk as unreadable until the daemon restarts. Only the first reason is kept.
    pub(crate) fn unreadable(&self, why: String) {
        let _ = self.unreadable.set((why, self.running_ms()));
    }

    pub(crate) fn corrupt_metadata(&self, why: &str) {
        self.corrupt.get_or_init(|| (why.to_owned(), self.running_ms()));
    }

    /// Returns the start time of the oldest overdue read. A program that waits for it cannot be stopped.
    pub(crate) fn overdue_read_since(&self, stall_ms: u64) -> Option<u64> {
        let now = self.running_ms();
        let began = self.reads_began.iter().map(|slot| slot.load(Ordering::Relaxed));
        began
            .filter(|began| *began > 0 && now >= began + stall_ms * LONG_STALL_FACTOR)
            .min()
    }

    /// Returns the disk's current fault. If there are several, the last line gives their precedence.
    pub(crate) fn trouble(&self, stall_ms: u64) -> Option<DiskTrouble> {
        let now = self.running_ms();
        let since = |moment: u64, fault| DiskTrouble {
            for_ms: now.saturating_sub(moment),
            fault,
        };
        let unreadable = || {
            self.unreadable
                .get()
                .map(|(why, at)| since(*at, Fault::Unreadable(why.clone())))
        };
        let stalled = || {
            let long_ms = stall_ms * LONG_STALL_FACTOR;
            let mut all = [
                (&self.log_began, stall_ms),
                (&self.room_began, long_ms),
                (&self.apply_began, long_ms),
            ]
            .into_iter();
            all.find_map(|(began, limit_ms)| {
                let began = began.load(Ordering::Relaxed);
                (began > 0 && now >= began + limit_ms).then(|| since(began, Fault::Stalled))
            })
        };
        let slow = || {
            let percent = self.slow_percent.load(Ordering::Relaxed);
            let window_before = self.window_began.load(Ordering::Relaxed).saturating_sub(WINDOW_MS);
            (percent >= SLOW_PERCENT).then(|| since(window_before, Fault::Slow(percent)))
        };
        let full = || {
            let began = self.full_since.load(Ordering::Relaxed);
            (began > 0).then(|| since(began, Fault::Full))
        };
        let overdue_read = || self.overdue_read_since(stall_ms).map(|began| since(began, Fault::Mute));
        let corrupt = self.corrupt.get();
        corrupt
            .map(|(why, at)| since(*at, Fault::CorruptMetadata(why.clone())))
            .or_else(unreadable)
            .or_else(full)
            .or_else(stalled)
            .or_else(overdue_read)
            .or_else(slow)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STALL_MS: u64 = 3000;

    fn fault(health: &DiskHealth, now_ms: u64) -> Option<Fault> {
        health.tick(now_ms);
        health.trouble(STALL_MS).map(|trouble| trouble.fault)
    }

    #[test]
    fn overdue_work_is_a_stall_until_it_completes() {
        let health = DiskHealth::default();
        health.tick(1000);
        let read_limit = 1000 + STALL_MS * LONG_STALL_FACTOR;
        health.reading(|| {
            health.reading(|| assert_eq!(fault(&health, read_limit - 1), None));
            assert_eq!(fault(&health, read_limit), Some(Fault::Mute));
        });
        assert_eq!(fault(&health, read_limit), None);
        health.scanning(|| assert_eq!(fault(&health, read_limit + SCAN_MS), None));
        let long_ms = STALL_MS * LONG_STALL_FACTOR;
        for (work, limit_ms) in [(Work::Log, STALL_MS), (Work::Room, long_ms), (Work::Apply, long_ms)] {
            let health = DiskHealth::default();
            health.tick(1000);
            health.begin(work);
            assert_eq!(fault(&health, 999 + limit_ms), None);
            assert_eq!(fault(&health, 1000 + limit_ms), Some(Fault::Stalled));
            health.end(work);
            assert_eq!(fault(&health, 1001 + limit_ms), None);
        }
    }

    /// Runs writes of these durations in turn for a minute, and returns when the disk was first reported as slow.
    fn slow_at(durations: &[u64], rest: u64) -> Option<u64> {
        let health = DiskHealth::default();
        let mut now = 100;
        for took in durations.iter().cycle() {
            health.tick(now);
            let began = health.begin_log_write(now);
            health.tick(now + took);
            health.end_log_write(began, now + took);
            now += took + rest;
            if let Some(Fault::Slow(_)) = fault(&health, now) {
                return Some(now);
            }
            if now > 60_000 {
                return None;
            }
        }
        None
    }

    #[test]
    fn a_disk_is_slow_if_it_spends_its_time_in_slow_writes() {
        assert!(slow_at(&[900], 1).is_some_and(|at| at < 12_000));
        // Many fast writes happen between two stalls.
        assert!(slow_at(&[350, 1, 1, 1, 1, 1, 1], 1).is_some_and(|at| at < 12_000));
        assert_eq!(slow_at(&[200], 0), None, "a busy old disk");
        assert_eq!(slow_at(&[400], 600), None, "slow, but hardly used");
        assert_eq!(slow_at(&[2000, 5, 5, 5], 400), None, "a hiccup");
    }

    #[test]
    fn a_failed_read_takes_precedence_and_is_permanent() {
        let health = DiskHealth::default();
        health.tick(5);
        health.begin(Work::Apply);
        health.unreadable("reading data/7: EIO".into());
        health.unreadable("another".into());
        health.tick(1_000_000);
        let trouble = health.trouble(STALL_MS).unwrap();
        assert_eq!(trouble.for_ms, 999_995);
        assert_eq!(trouble.fault, Fault::Unreadable("reading data/7: EIO".into()));
    }
}
