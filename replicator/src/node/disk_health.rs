//! How this node's disk does, as those see it who wait for it: the log thread, the apply thread, whoever reads.
//!
//! A disk that stops answering, answers only slowly or can't be read doesn't keep a cluster of three from
//! working: two others have all that is durable. But the active node's programs read from its disk and fill its memory,
//! so it gives the role away.

use crate::raft::memory_log::is_the_disks_fault;
use holdfast_storage::error::{StoreError, chain};
use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// A write that takes longer is slow.
const SLOW: Duration = Duration::from_millis(250);
/// The disk is slow if slow writes filled so much of the last window.
const WINDOW_MS: u64 = 10_000;
const SLOW_PERCENT: u64 = 75;
/// A tick and what it may be late.
const STALE_MS: u64 = 300;
/// Applying has more to do in one piece: files are deleted, checks read. A read of the store may be several, and look again at what is just being
/// written.
const APPLY_TIMES: u64 = 3;
/// What was removed lately is gone through, too: of ten million files that takes seconds.
const SCAN_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// One write and sync of the log.
    Log,
    /// A checkpoint, for which a log without room waits.
    Room,
    /// One batch of entries carried out.
    Apply,
}

/// Reads under way whose time is seen; so many threads don't read at once.
const READS: usize = 32;

#[derive(Debug, Default)]
pub struct DiskHealth {
    /// This process's own running time in ms, a tick at a time: a process that was stopped must not blame its disk.
    running_ms: AtomicU64,
    /// Moments at which the work under way began; 0: none is.
    log_began: AtomicU64,
    room_began: AtomicU64,
    apply_began: AtomicU64,
    reads_began: [AtomicU64; READS],
    /// Time that slow writes took, ever; the same when the window began; and the share of the window before, in percent.
    slow_ms: AtomicU64,
    slow_ms_then: AtomicU64,
    window_began: AtomicU64,
    slow_percent: AtomicU64,
    /// Since when applying waits for room.
    full_since: AtomicU64,
    /// A write, sync or checkpoint was refused: nothing on this disk may be called clean.
    failed: AtomicBool,
    /// The first read that failed, and when.
    unreadable: OnceLock<(String, u64)>,
}

/// What is wrong with the disk, and for how long it has been.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskTrouble {
    pub for_ms: u64,
    pub fault: Fault,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// What was begun then isn't done yet.
    Stalled,
    /// It writes, but a read that was begun then isn't done yet.
    Mute,
    /// Slow writes filled so many percent of the last ten seconds.
    Slow(u64),
    /// What is committed can't be carried out for want of room. It goes on when there is some.
    Full,
    /// A read failed. Holds until the daemon is started anew.
    Unreadable(String),
    /// All is well again, for a short while.
    Mending,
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
            Self::Full => write!(
                out,
                "its disk is full; changes are not applied until there is free space"
            ),
            Self::Mending => write!(out, "its disk has only just recovered from a fault"),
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

    /// The loop's clock, at every tick.
    pub(crate) fn tick(&self, running_ms: u64) {
        self.running_ms.store(running_ms, Ordering::Relaxed);
        let window = running_ms - self.window_began.load(Ordering::Relaxed).min(running_ms);
        if window >= WINDOW_MS {
            let slow = self.slow_ms.load(Ordering::Relaxed);
            let before = self.slow_ms_then.swap(slow, Ordering::Relaxed);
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

    /// Only log writes count towards a slow disk. Applying takes processor time too, so its duration says little.
    pub(crate) fn end_log_write(&self, began: Stopwatch, boot_ms: u64) {
        self.end(Work::Log);
        // The running time stands still while the process is frozen, and lags by up to one late tick.
        let ran_ms = self.running_ms().saturating_sub(began.running_ms) + STALE_MS;
        let took_ms = boot_ms.saturating_sub(began.boot_ms).min(ran_ms);
        if Duration::from_millis(took_ms) >= SLOW {
            self.slow_ms.fetch_add(took_ms, Ordering::Relaxed);
        }
    }

    /// Reads, and watches how long it takes.
    pub(crate) fn reading<T>(&self, read: impl FnOnce() -> T) -> T {
        self.reading_from(self.running_ms(), read)
    }

    /// As `reading`, for what goes through much: its time begins later.
    pub(crate) fn scanning<T>(&self, scan: impl FnOnce() -> T) -> T {
        self.reading_from(self.running_ms() + SCAN_MS, scan)
    }

    fn reading_from<T>(&self, began: u64, read: impl FnOnce() -> T) -> T {
        let free = |place: &&AtomicU64| {
            place
                .compare_exchange(0, began, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
        };
        let place = self.reads_began.iter().find(free);
        let result = read();
        if let Some(place) = place {
            place.store(0, Ordering::Relaxed);
        }
        result
    }

    pub(crate) fn running_ms(&self) -> u64 {
        self.running_ms.load(Ordering::Relaxed).max(1)
    }

    /// Also for work that shows that it gets on: its time begins anew.
    pub(crate) fn begin(&self, work: Work) {
        self.began(work).store(self.running_ms(), Ordering::Relaxed);
    }

    /// Keeps the start time of work that is already under way.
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

    fn set_once(&self, since: &AtomicU64) {
        let _ = since.compare_exchange(0, self.running_ms(), Ordering::Relaxed, Ordering::Relaxed);
    }

    pub(crate) fn fail(&self) {
        self.failed.store(true, Ordering::SeqCst);
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::SeqCst)
    }

    /// Rot of single blocks isn't the disk's refusal: it is counted where it is found.
    pub fn read_failed(&self, error: &StoreError) {
        let refused = match error {
            StoreError::Meta { .. } => true,
            StoreError::Disk { source, .. } => is_the_disks_fault(source),
            _ => false,
        };
        if refused {
            self.unreadable(chain(error));
        }
    }

    pub(crate) fn unreadable(&self, why: String) {
        let _the_first_says_enough = self.unreadable.set((why, self.running_ms()));
    }

    /// When the oldest read was begun that ought to be done by now. Whoever waits for it can't be stopped.
    pub(crate) fn mute_since(&self, stall_ms: u64) -> Option<u64> {
        let now = self.running_ms();
        let began = self.reads_began.iter().map(|place| place.load(Ordering::Relaxed));
        began
            .filter(|began| *began > 0 && now >= began + stall_ms * APPLY_TIMES)
            .min()
    }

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
            let long_ms = stall_ms * APPLY_TIMES;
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
        let mute = || self.mute_since(stall_ms).map(|began| since(began, Fault::Mute));
        unreadable().or_else(full).or_else(stalled).or_else(mute).or_else(slow)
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
    fn what_isnt_done_in_time_stalls_and_what_is_done_ends_that() {
        let health = DiskHealth::default();
        health.tick(1000);
        let read_limit = 1000 + STALL_MS * APPLY_TIMES;
        health.reading(|| {
            health.reading(|| assert_eq!(fault(&health, read_limit - 1), None));
            assert_eq!(fault(&health, read_limit), Some(Fault::Mute));
        });
        assert_eq!(fault(&health, read_limit), None);
        health.scanning(|| assert_eq!(fault(&health, read_limit + SCAN_MS), None));
        let long_ms = STALL_MS * APPLY_TIMES;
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

    /// Writes of these durations, one after the other, for a minute; the first moment at which the disk was called slow.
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
        // In the moment between two hangs there are many fast ones.
        assert!(slow_at(&[350, 1, 1, 1, 1, 1, 1], 1).is_some_and(|at| at < 12_000));
        assert_eq!(slow_at(&[200], 0), None, "a busy old disk");
        assert_eq!(slow_at(&[400], 600), None, "slow, but hardly used");
        assert_eq!(slow_at(&[2000, 5, 5, 5], 400), None, "a hiccup");
    }

    #[test]
    fn a_failed_read_is_told_first_and_for_good() {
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
