//! Which files a part of a node's log changes: the last before it stopped, for after a crash of several nodes what was received of
//! them and never synced may be missing; and those of a tail that is dropped.

use crate::node::disk_health::DiskHealth;
use bytes::Bytes;
use holdfast_storage::disk::Disk;
use holdfast_storage::effects::{Effect, Entry};
use holdfast_storage::key;
use holdfast_storage::log::{Log, LogReader};
use holdfast_storage::record::Dirent;
use holdfast_storage::types::{Ino, LogIndex};
use std::collections::{BTreeMap, HashSet};
use std::sync::OnceLock;

/// More than a busy PBX changes in a second: a recording is written five times in it.
const ENTRIES: u64 = 8192;
const BYTES: usize = 64 << 20;
/// So many entries, a MiB each at most, are read whole.
const STEP: u64 = 60;

/// What entries of a log change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    /// Entries that change anything.
    pub entries: u64,
    /// Newest first, each once.
    pub files: Vec<Ino>,
    /// Names that were given: if the entries are dropped, the inode's number may become another file's.
    pub named: BTreeMap<Ino, Bytes>,
}

/// The files that were changed last before a crash. A start doesn't wait for them: whoever asks first reads the log.
pub(crate) struct BeforeCrash<D: Disk> {
    log: LogReader<D>,
    /// Where it ended; zero: it was no crash.
    last: LogIndex,
    /// `Log::written` from which on new entries may lie where the last ones lay.
    comes_round: u64,
    files: OnceLock<Vec<Ino>>,
}

impl<D: Disk> BeforeCrash<D> {
    pub(crate) fn new(log: &Log<D>, last: LogIndex) -> Self {
        Self {
            log: log.reader(),
            last,
            comes_round: log.written() + (log.geometry().total_bytes() / 2).saturating_sub(BYTES as u64),
            files: OnceLock::new(),
        }
    }

    pub(crate) fn files(&self) -> &[Ino] {
        // A reader keeps the batch that it read last.
        self.files
            .get_or_init(|| last_changed(&self.log.clone(), self.last).files)
    }

    /// Entries from this index on are about to be written. If they may take the place of those that tell the files, by their index or
    /// because the log comes round, those are read first, which may take longer than a write may.
    pub(crate) fn keep_from(&self, index: LogIndex, log: &Log<D>, health: &DiskHealth) {
        if self.files.get().is_none() && (index <= self.last || log.written() >= self.comes_round) {
            health.scanning(|| self.files());
        }
    }
}

pub fn last_changed<D: Disk>(log: &LogReader<D>, last: LogIndex) -> Changed {
    changed_between(log, LogIndex::ZERO, last, BYTES)
}

/// Of the last few thousand from `from` on. What can't be read is left out: it is said elsewhere.
pub(crate) fn changed_between<D: Disk>(log: &LogReader<D>, from: LogIndex, last: LogIndex, most: usize) -> Changed {
    let (mut found, mut seen, mut bytes) = (Changed::default(), HashSet::new(), 0);
    let first = log.first_index().max(from).0.max(last.0.saturating_sub(ENTRIES));
    let mut high = last.0 + 1;
    while high > first && bytes < most {
        let low = first.max(high.saturating_sub(STEP));
        let Ok(entries) = log.read(LogIndex(low), LogIndex(high), most) else {
            break;
        };
        for entry in entries.iter().rev() {
            bytes += entry.data.len();
            let Ok(entry) = Entry::decode(entry.index, &entry.data) else {
                continue;
            };
            found.entries += u64::from(!entry.effects.is_empty());
            for effect in &entry.effects {
                if let Effect::Put { key, value } = effect
                    && key.first() == Some(&b'd')
                    && let Ok(entry) = Dirent::decode(value)
                {
                    found
                        .named
                        .entry(entry.ino)
                        .or_insert_with(|| key.slice(9.min(key.len())..));
                }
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
        let (disk, segments) = (SimDisk::new(), 4);
        Log::format_as(
            disk.clone(),
            Geometry {
                segment_bytes,
                segments,
            },
            [1; 16],
        )
        .unwrap();
        let (mut log, _) = Log::open(disk, [1; 16], LogIndex::ZERO).unwrap();
        log.append(None, &[write(1, 1, 7), write(2, 1, 8)]).unwrap();
        log
    }

    #[test]
    fn what_was_changed_before_a_crash_is_known_after_another_leader_has_replaced_it() {
        // So long that it doesn't come round.
        let mut log = log_of_two_writes(BYTES as u64 * 5 / 8);
        let crashed = BeforeCrash::new(&log, LogIndex(2));
        let stopped = BeforeCrash::new(&log, LogIndex::ZERO);
        for entry in [write(3, 1, 9), write(2, 2, 10)] {
            assert!(crashed.files.get().is_none(), "nothing has waited for it");
            crashed.keep_from(entry.index, &log, &DiskHealth::default());
            log.append(None, &[entry]).unwrap();
        }
        assert_eq!(crashed.files(), [Ino(8), Ino(7)]);
        assert_eq!(stopped.files(), []);
    }

    #[test]
    fn and_after_the_log_has_come_round() {
        let mut log = log_of_two_writes(512 << 10);
        let crashed = BeforeCrash::new(&log, LogIndex(2));
        for index in 3..1000 {
            crashed.keep_from(LogIndex(index), &log, &DiskHealth::default());
            log.append(None, &[write(index, 1, 9)]).unwrap();
            log.trim(LogIndex(index));
        }
        assert!(log.reader().first_index() > LogIndex(2));
        assert_eq!(crashed.files(), [Ino(8), Ino(7)]);
    }
}
