//! The queue of recordings that wait for their upload to the archive, with their retries. It has no clock and does no
//! I/O.
//!
//! The queue is only in the active node's memory. The mount adds each recording that is closed, and a *scan* of the
//! file system finds the others. Arguments named `now_ms` are on a monotonic clock.

use std::collections::{BTreeMap, HashSet};

use holdfast_proto::control::RecordingsStatus;

/// The most files that are listed, which takes about 8 MiB. Further files are only counted, and a later scan finds them
/// again.
const FILES_MAX: usize = 100_000;
/// How long a new file waits for its upload, because a PBX often renames a recording right after it has closed it.
const WAIT_MS: u64 = 1500;
const RETRY_MS_MAX: u64 = 30_000;
/// A failure is reported once this many uploads have failed in a row, or one file has failed this often.
const FAILURES_REPORTED: u32 = 3;

struct Waiting {
    size: u64,
    /// When the file was added.
    since_ms: u64,
    /// The earliest time of the next attempt.
    due_ms: u64,
    failures: u32,
    /// True if the file was added again after its upload had begun. It then needs another upload.
    has_changed: bool,
}

#[derive(Default)]
struct Unlisted {
    files: u64,
    bytes: u64,
}

impl Unlisted {
    fn add(&mut self, size: u64) {
        self.files += 1;
        self.bytes += size;
    }
}

#[derive(Default)]
pub(crate) struct Backlog {
    /// The listed files, by inode number.
    files: BTreeMap<u64, Waiting>,
    /// The total size of `files`.
    bytes: u64,
    /// The files that are only counted, because they did not fit or were postponed.
    unlisted: Unlisted,
    /// True if some unlisted files wait for the archive's index to be read. A scan would only postpone them again.
    has_postponed: bool,
    /// The files on whose archived copies a task is working.
    claimed: HashSet<u64>,
    /// The inode number that `take` returned last. Files are taken in turn, so that one that keeps failing holds up no
    /// other.
    last_taken: u64,
    /// The last error, and the Unix time in milliseconds at which the failures began.
    failure: Option<(String, u64)>,
    failures_in_a_row: u32,
    /// The number of files that have failed at least `FAILURES_REPORTED` times.
    failing_files: usize,
    /// The totals of uploads and failures, for the status.
    counts: RecordingsStatus,
}

impl Backlog {
    /// Adds a file, or notes that a listed file has changed.
    pub(crate) fn add(&mut self, ino: u64, size: u64, now_ms: u64) {
        if let Some(waiting) = self.files.get_mut(&ino) {
            self.bytes = self.bytes - waiting.size + size;
            waiting.size = size;
            waiting.has_changed = true;
        } else if self.files.len() < FILES_MAX {
            let waiting = Waiting {
                size,
                since_ms: now_ms,
                due_ms: now_ms + WAIT_MS,
                failures: 0,
                has_changed: false,
            };
            self.files.insert(ino, waiting);
            self.bytes += size;
        } else {
            self.unlisted.add(size);
        }
    }

    /// Forgets the unlisted files, because a scan is about to count them again.
    pub(crate) fn begin_scan(&mut self) {
        self.unlisted = Unlisted::default();
    }

    /// Returns true if there are unlisted files, and room to list more of them.
    pub(crate) fn needs_scan(&self) -> bool {
        self.unlisted.files > 0 && self.files.len() < FILES_MAX / 2 && !self.has_postponed
    }

    /// Takes a file off the list and only counts it, so that any number of postponed files leave room for the others.
    /// After `resume`, a scan finds it again.
    pub(crate) fn postpone(&mut self, ino: u64) {
        if let Some(waiting) = self.files.remove(&ino) {
            self.bytes -= waiting.size;
            self.failing_files -= usize::from(waiting.failures >= FAILURES_REPORTED);
            self.unlisted.add(waiting.size);
            self.has_postponed = true;
        }
    }

    /// Lets `needs_scan` ask for the scan that finds the postponed files.
    pub(crate) fn resume(&mut self) {
        self.has_postponed = false;
    }

    /// Forgets all waiting files and their failures. The claims and the totals stay.
    pub(crate) fn clear(&mut self) {
        *self = Self {
            claimed: std::mem::take(&mut self.claimed),
            counts: std::mem::take(&mut self.counts),
            ..Self::default()
        };
    }

    /// Claims a file until `release`. Returns false if it is claimed already.
    pub(crate) fn claim(&mut self, ino: u64) -> bool {
        self.claimed.insert(ino)
    }

    pub(crate) fn release(&mut self, ino: u64) {
        self.claimed.remove(&ino);
    }

    /// Claims the next file that is due, and returns its inode number. The file stays listed until `finished`.
    pub(crate) fn take(&mut self, now_ms: u64) -> Option<u64> {
        let next = self.last_taken + 1;
        let mut in_turn = self.files.range(next..).chain(self.files.range(..next));
        let (&ino, _) = in_turn.find(|(ino, waiting)| waiting.due_ms <= now_ms && !self.claimed.contains(*ino))?;
        self.files.get_mut(&ino)?.has_changed = false;
        self.last_taken = ino;
        self.claimed.insert(ino);
        Some(ino)
    }

    /// Notes that the file is archived, or need not be. `sent` is its size if this node uploaded it. A file that has
    /// changed since `take` stays listed.
    pub(crate) fn finished(&mut self, ino: u64, sent: Option<u64>) {
        if let Some(bytes) = sent {
            self.counts.uploaded_files += 1;
            self.counts.uploaded_bytes += bytes;
            self.failures_in_a_row = 0;
        }
        if self.files.get(&ino).is_some_and(|waiting| !waiting.has_changed)
            && let Some(waiting) = self.files.remove(&ino)
        {
            self.bytes -= waiting.size;
            self.failing_files -= usize::from(waiting.failures >= FAILURES_REPORTED);
        }
        if self.files.is_empty() {
            self.failures_in_a_row = 0;
        }
        if self.failures_in_a_row == 0 && self.failing_files == 0 {
            self.failure = None;
        }
    }

    /// Notes a failed upload, and schedules the retry with exponential backoff. Returns true if this is the first
    /// failure after a time without any.
    pub(crate) fn failed(&mut self, ino: u64, why: String, now_ms: u64, unix_ms: u64) -> bool {
        self.counts.failures += 1;
        let Some(waiting) = self.files.get_mut(&ino) else {
            return false;
        };
        waiting.due_ms = now_ms + RETRY_MS_MAX.min(1000 << waiting.failures.min(8));
        waiting.failures += 1;
        self.failing_files += usize::from(waiting.failures == FAILURES_REPORTED);
        self.failures_in_a_row += 1;
        let since = self.failure.as_ref().map_or(unix_ms, |(_, since)| *since);
        self.failure.replace((why, since)).is_none()
    }

    /// Returns the last error and the time at which the failures began, if they have lasted long enough to be reported.
    pub(crate) fn failure(&self) -> Option<(String, u64)> {
        let is_lasting = self.failures_in_a_row >= FAILURES_REPORTED || self.failing_files > 0;
        self.failure.clone().filter(|_| is_lasting)
    }

    /// Returns for how long the oldest listed file has waited.
    pub(crate) fn age_ms(&self, now_ms: u64) -> u64 {
        let oldest = self.files.values().map(|waiting| waiting.since_ms).min();
        oldest.map_or(0, |since_ms| now_ms.saturating_sub(since_ms))
    }

    pub(crate) fn status(&self) -> RecordingsStatus {
        RecordingsStatus {
            backlog_files: self.files.len() as u64 + self.unlisted.files,
            backlog_bytes: self.bytes + self.unlisted.bytes,
            ..self.counts.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_keeps_failing_is_reported_and_holds_up_no_other() {
        let mut backlog = Backlog::default();
        backlog.add(2, 10, 0);
        for round in 1..=3 {
            let (now_ms, other) = (round * 60_000, 10 + round);
            backlog.add(other, 5, 0);
            while let Some(ino) = backlog.take(now_ms) {
                if ino == other {
                    backlog.finished(ino, Some(5));
                } else {
                    backlog.failed(ino, "no".into(), now_ms, 7);
                }
                backlog.release(ino);
            }
            assert_eq!(backlog.failure().is_some(), round == 3);
        }
        let status = backlog.status();
        assert_eq!(
            (status.backlog_bytes, status.uploaded_files, status.failures),
            (10, 3, 3)
        );
        backlog.finished(2, Some(10));
        assert_eq!(backlog.failure(), None);
    }

    #[test]
    fn a_change_during_the_upload_keeps_the_file_waiting() {
        let mut backlog = Backlog::default();
        backlog.add(2, 10, 0);
        assert_eq!(backlog.take(WAIT_MS), Some(2));
        backlog.add(2, 20, WAIT_MS);
        assert_eq!(backlog.take(WAIT_MS), None);
        backlog.finished(2, Some(10));
        backlog.release(2);
        assert_eq!((backlog.status().backlog_bytes, backlog.take(WAIT_MS)), (20, Some(2)));
    }

    #[test]
    fn a_postponed_file_is_counted_and_found_again_after_the_reindex() {
        let mut backlog = Backlog::default();
        backlog.add(2, 10, 0);
        backlog.postpone(2);
        assert_eq!((backlog.take(WAIT_MS), backlog.status().backlog_bytes), (None, 10));
        assert!(!backlog.needs_scan());
        backlog.resume();
        assert!(backlog.needs_scan());
    }

    #[test]
    fn files_beyond_the_limit_are_counted_and_found_again_by_a_scan() {
        let mut backlog = Backlog::default();
        let count = FILES_MAX as u64 + 5;
        (0..count).for_each(|ino| backlog.add(ino, 1, 0));
        assert_eq!((backlog.status().backlog_files, backlog.needs_scan()), (count, false));
        (0..count).for_each(|ino| backlog.finished(ino, None));
        assert_eq!((backlog.status().backlog_files, backlog.needs_scan()), (5, true));
    }
}
