//! Finds the files that a range of the log changes. It is used for the last entries before a crash, because unsynced
//! changes to those files may be missing if several nodes crashed, and for a log tail that is discarded.

use crate::node::disk::disk_health::DiskHealth;
use bytes::Bytes;
use holdfast_storage::disk::Disk;
use holdfast_storage::log::effects::{Effect, Entry};
use holdfast_storage::log::{Log, LogReader};
use holdfast_storage::meta::key;
use holdfast_storage::meta::record::Dirent;
use holdfast_storage::types::{Ino, LogIndex};
use std::collections::{BTreeMap, HashSet};
use std::sync::OnceLock;

/// The most entries to examine. A busy PBX, which writes each recording five times a second, makes fewer in a second.
const ENTRIES_MAX: u64 = 8192;
/// The most bytes of the log to examine after a crash.
const BYTES_MAX: usize = 64 << 20;
/// The entries per read. Each is at most a MiB, so they all fit in `BYTES_MAX`.
const ENTRIES_PER_READ: u64 = 60;

/// A summary of what some log entries change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    /// The number of entries that change anything.
    pub entries: u64,
    /// The changed files, newest first and without duplicates.
    pub files: Vec<Ino>,
    /// The names that the entries assigned. If the entries are discarded, the inode numbers may be reused for other
    /// files.
    pub named: BTreeMap<Ino, Bytes>,
}

/// The files that were changed last before a crash. The log is read on first use, so that the start is not delayed.
pub(crate) struct BeforeCrash<D: Disk> {
    log: LogReader<D>,
    /// The end of the log at the crash, or zero after a graceful stop.
    last: LogIndex,
    /// The value of `Log::written` from which new entries may overwrite those last entries.
    wraps_at: u64,
    files: OnceLock<Vec<Ino>>,
}

impl<D: Disk> BeforeCrash<D> {
    pub(crate) fn new(log: &Log<D>, last: LogIndex) -> Self {
        Self {
            log: log.reader(),
            last,
            wraps_at: log.written() + (log.geometry().total_bytes() / 2).saturating_sub(BYTES_MAX as u64),
            files: OnceLock::new(),
        }
    }

    /// Returns the files, newest first. The first call reads the log.
    pub(crate) fn files(&self) -> &[Ino] {
        // The reader is cloned because it caches the batch that it read last.
        self.files
            .get_or_init(|| last_changed(&self.log.clone(), self.last).files)
    }

    /// Call this before entries from `index` on are written. If they may overwrite the last entries before the crash,
    /// by index or because the log wraps around, those are read first. That may take longer than a write is allowed to.
    pub(crate) fn read_before_overwrite(&self, index: LogIndex, log: &Log<D>, health: &DiskHealth) {
        if self.files.get().is_none() && (index <= self.last || log.written() >= self.wraps_at) {
            health.scanning(|| self.files());
        }
    }
}

/// Summarizes the newest entries up to `last`.
pub fn last_changed<D: Disk>(log: &LogReader<D>, last: LogIndex) -> Changed {
    changed_between(log, LogIndex::ZERO, last, BYTES_MAX)
}

/// Summarizes the entries in `from..=last`, from the newest backwards. It stops after about `ENTRIES_MAX` entries or
/// `max_bytes`, or where the log cannot be read. Unreadable entries are reported elsewhere.
pub(crate) fn changed_between<D: Disk>(
    log: &LogReader<D>,
    from: LogIndex,
    last: LogIndex,
    max_bytes: usize,
) -> Changed {
    let mut found = Changed::default();
    let mut seen = HashSet::new();
    let mut bytes = 0;
    let first = log.first_index().max(from).0.max(last.0.saturating_sub(ENTRIES_MAX));
    let mut high = last.0 + 1;
    while high > first && bytes < max_bytes {
        let low = first.max(high.saturating_sub(ENTRIES_PER_READ));
        let Ok(entries) = log.read_outlines(LogIndex(low), LogIndex(high), max_bytes) else {
            break;
        };
        for entry in entries.iter().rev() {
            bytes += entry.data.len();
            let Ok(entry) = Entry::decode(entry.index, &entry.data) else {
                continue;
            };
            found.entries += u64::from(!entry.effects.is_empty());
            for effect in &entry.effects {
                // The key of a directory entry is `d`, the 8 bytes of the parent's inode number, and the name.
                if let Effect::Put { key, value } = effect
                    && key.first() == Some(&b'd')
                    && let Ok(entry) = Dirent::decode(value)
                {
                    found
                        .named
                        .entry(entry.ino)
                        .or_insert_with(|| key.slice(9.min(key.len())..));
                }
                // A key that starts with `i` is an inode's record.
                let ino = match effect {
                    Effect::Put { key, .. } if key.first() == Some(&b'i') => key::owner(key),
                    Effect::Write { ino, .. } => Some(*ino),
                    _ => None,
                };
                found.files.extend(ino.filter(|ino| seen.insert(*ino)));
            }
        }
        high = low;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_storage::disk::sim::SimDisk;
    use holdfast_storage::log::{Geometry, LogEntry};
    use holdfast_storage::types::Term;

    fn write(index: u64, term: u64, ino: u64) -> LogEntry {
        let (term, ino, offset, data) = (Term(term), Ino(ino), 0, Bytes::from_static(b"x"));
        let effects = vec![Effect::Write { ino, offset, data }];
        LogEntry {
            index: LogIndex(index),
            term,
            kind: 0,
            data: Entry { term, effects }.encode(),
        }
    }

    fn log_of_two_writes(segment_bytes: u64) -> Log<SimDisk> {
        let disk = SimDisk::new();
        let geometry = Geometry {
            segment_bytes,
            segments: 4,
        };
        Log::format(disk.clone(), geometry, [1; 16]).unwrap();
        let (mut log, _) = Log::open(disk, [1; 16], LogIndex::ZERO).unwrap();
        log.append(None, &[write(1, 1, 7), write(2, 1, 8)]).unwrap();
        log
    }

    #[test]
    fn files_changed_before_a_crash_are_known_after_their_entries_are_replaced() {
        // The log is long enough not to wrap around.
        let mut log = log_of_two_writes(BYTES_MAX as u64 * 5 / 8);
        let crashed = BeforeCrash::new(&log, LogIndex(2));
        let stopped = BeforeCrash::new(&log, LogIndex::ZERO);
        for entry in [write(3, 1, 9), write(2, 2, 10)] {
            assert!(crashed.files.get().is_none(), "nothing has waited for it");
            crashed.read_before_overwrite(entry.index, &log, &DiskHealth::default());
            log.append(None, &[entry]).unwrap();
        }
        assert_eq!(crashed.files(), [Ino(8), Ino(7)]);
        assert_eq!(stopped.files(), []);
    }

    #[test]
    fn files_changed_before_a_crash_are_known_after_the_log_wraps_around() {
        let mut log = log_of_two_writes(512 << 10);
        let crashed = BeforeCrash::new(&log, LogIndex(2));
        for index in 3..1000 {
            crashed.read_before_overwrite(LogIndex(index), &log, &DiskHealth::default());
            log.append(None, &[write(index, 1, 9)]).unwrap();
            log.trim(LogIndex(index));
        }
        assert!(log.reader().first_index() > LogIndex(2));
        assert_eq!(crashed.files(), [Ino(8), Ino(7)]);
    }
}
