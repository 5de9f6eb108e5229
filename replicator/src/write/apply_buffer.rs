//! Batches committed entries for the apply worker, which can then merge many writes to one file or key into a few.
//! Readers see the entries in the overlay until they are applied.

use holdfast_storage::apply::Committed;
use holdfast_storage::log::effects;
use holdfast_storage::types::LogIndex;

/// The longest delay. A recording is written five times a second, and only writes in the same batch are merged.
const DELAY_MS_MAX: u64 = 1000;
/// The batch is released after a pause of this length, because no more entries are expected.
const QUIET_MS: u64 = 250;
/// A batch is due once it reaches this size, which its last entries may exceed. A new active node must apply the batch
/// before it serves, and that must be quick.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// A batch is also due once it reaches the size of the log divided by this, because the log has to retain it.
const SHARE_OF_LOG: u64 = 16;
/// An entry of this size gains nothing from batching.
pub(crate) const LARGE: usize = 64 << 10;

/// The committed entries that have not been handed to the apply worker yet.
pub struct ApplyBuffer {
    entries: Vec<Committed>,
    bytes: usize,
    bytes_max: usize,
    /// When the oldest entry of the batch arrived.
    oldest_ms: u64,
    /// When the newest entry of the batch arrived.
    newest_ms: u64,
    /// True if the batch holds a large entry, a check of the replicas or the last missed entry.
    urgent: bool,
    /// The last entry that this node missed while it was away. It is cleared when that entry arrives.
    last_missed: Option<LogIndex>,
}

/// Returns the size at which a batch becomes due, for a log of this size.
pub(crate) fn batch_bytes(log_bytes: u64) -> usize {
    usize::try_from(log_bytes / SHARE_OF_LOG).map_or(BATCH_BYTES_MAX, |share| share.min(BATCH_BYTES_MAX))
}

impl ApplyBuffer {
    pub fn new(log_bytes: u64) -> Self {
        Self {
            entries: Vec::new(),
            bytes: 0,
            bytes_max: batch_bytes(log_bytes),
            oldest_ms: 0,
            newest_ms: 0,
            urgent: false,
            last_missed: None,
        }
    }

    /// Records that this node is catching up. The missed entries are applied as soon as the last of them arrives.
    pub fn missed_up_to(&mut self, index: LogIndex) {
        self.last_missed = Some(index);
    }

    /// Adds newly committed entries to the batch. `committed` may be empty.
    pub fn push(&mut self, committed: Vec<Committed>, now_ms: u64) {
        if self.entries.is_empty() {
            self.oldest_ms = now_ms;
        }
        if !committed.is_empty() {
            self.newest_ms = now_ms;
        }
        for entry in &committed {
            self.bytes += entry.data.len();
            self.urgent |= entry.data.len() >= LARGE || effects::is_check(&entry.data);
            self.urgent |= self.last_missed.take_if(|missed| *missed <= entry.index).is_some();
        }
        if self.entries.is_empty() {
            self.entries = committed;
        } else {
            self.entries.extend(committed);
        }
    }

    /// Takes the batch if it is due. It is always due if `awaited` is true, which means that something waits for it.
    pub fn due(&mut self, now_ms: u64, awaited: bool) -> Option<Vec<Committed>> {
        let is_due = awaited || self.urgent || self.bytes >= self.bytes_max || now_ms >= self.due_at_ms();
        if self.entries.is_empty() || !is_due {
            return None;
        }
        self.bytes = 0;
        self.urgent = false;
        Some(std::mem::take(&mut self.entries))
    }

    /// Returns the remaining delay, or `None` if the buffer is empty.
    pub fn left_ms(&self, now_ms: u64) -> Option<u64> {
        (!self.entries.is_empty()).then(|| self.due_at_ms().saturating_sub(now_ms))
    }

    /// Returns the time at which the batch is due at the latest.
    fn due_at_ms(&self) -> u64 {
        (self.oldest_ms + DELAY_MS_MAX).min(self.newest_ms + QUIET_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use holdfast_storage::log::effects::{CheckPart, Effect, Entry};
    use holdfast_storage::types::{Ino, Term};

    fn entry(index: u64, effect: Effect) -> Committed {
        let entry = Entry {
            term: Term(1),
            effects: vec![effect],
        };
        Committed {
            index: LogIndex(index),
            term: Term(1),
            data: entry.encode(),
        }
    }

    fn write(index: u64, len: usize) -> Committed {
        let data = Bytes::from(vec![7; len]);
        entry(
            index,
            Effect::Write {
                ino: Ino(2),
                offset: 0,
                data,
            },
        )
    }

    fn indexes(due: Option<Vec<Committed>>) -> Vec<u64> {
        due.unwrap_or_default().iter().map(|entry| entry.index.0).collect()
    }

    #[test]
    fn small_writes_are_batched_while_more_arrive_and_no_caller_waits() {
        let mut buffer = ApplyBuffer::new(u64::MAX);
        assert_eq!(buffer.left_ms(100), None);
        buffer.push(vec![write(1, 10)], 100);
        buffer.push(vec![write(2, 10), write(3, 10)], 200);
        buffer.push(Vec::new(), 300);
        assert_eq!(buffer.left_ms(300), Some(QUIET_MS - 100));
        assert!(buffer.due(199 + QUIET_MS, false).is_none());
        assert_eq!(indexes(buffer.due(200 + QUIET_MS, false)), [1, 2, 3]);
        let times = (0..=DELAY_MS_MAX).step_by(100);
        let due = times.map(|ms| {
            buffer.push(vec![write(4, 10)], 2000 + ms);
            buffer.due(2000 + ms, false).is_some()
        });
        assert_eq!(due.collect::<Vec<_>>(), [[false; 10].as_slice(), &[true]].concat());
        buffer.push(vec![write(5, 10)], 5000);
        assert_eq!(indexes(buffer.due(5000, true)), [5]);
        assert!(buffer.due(9999, true).is_none());
    }

    #[test]
    fn missed_entries_are_applied_when_the_last_one_arrives() {
        let mut buffer = ApplyBuffer::new(u64::MAX);
        buffer.missed_up_to(LogIndex(1));
        buffer.missed_up_to(LogIndex(3));
        buffer.push(vec![write(1, 10), write(2, 10)], 100);
        assert!(buffer.due(100, false).is_none());
        buffer.push(vec![write(3, 10), write(4, 10)], 100);
        assert_eq!(indexes(buffer.due(100, false)), [1, 2, 3, 4]);
        buffer.push(vec![write(5, 10)], 100);
        assert!(buffer.due(100, false).is_none(), "it has caught up");
    }

    #[test]
    fn large_batches_and_checks_are_not_delayed() {
        let mut buffer = ApplyBuffer::new(16 * (1 << 20));
        buffer.push(vec![write(1, 10), write(2, LARGE)], 100);
        assert_eq!(indexes(buffer.due(100, false)), [1, 2]);
        let due = (1..=40).find_map(|index| {
            buffer.push(vec![write(index, 32 << 10)], 100);
            buffer.due(100, false)
        });
        assert_eq!(due.map(|due| due.len()), Some(32), "a sixteenth of the log");
        let part = CheckPart::Meta {
            from: Bytes::new(),
            limit: 1,
        };
        buffer.push(vec![write(100, 10), entry(101, Effect::Check { id: 1, part })], 100);
        assert_eq!(indexes(buffer.due(100, false)), [100, 101]);
        buffer.push(vec![write(102, 10)], 100);
        assert!(buffer.due(100, false).is_none(), "a check makes only its own batch due");
    }
}
