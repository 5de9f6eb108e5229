//! Reads entries back from the log, for a peer that catches up and for redo after a restart.
//!
//! `log::format` describes the segments, and the batches in which entries are written.

use super::LogEntry;
use super::ahead::Ahead;
use super::bypass::{Bypasses, record};
use super::format::{self, BadRecord, HEADER, Header, Record};
use super::index::BatchRef;
use super::older;
use super::segments::{Shared, segment_path};
use crate::data;
use crate::disk::aligned::AlignedBuf;
use crate::disk::{Disk, DiskFile};
use crate::error::LogError;
use crate::types::{LogIndex, Term};
use bytes::Bytes;
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;

/// Reads the entries that the writer has made durable. Each clone caches the last batch that it read.
pub struct LogReader<D: Disk> {
    disk: D,
    shared: Arc<Shared<D::File>>,
    bypasses: Arc<Bypasses>,
    recent: Mutex<Option<Batch>>,
}

/// A batch in memory whose checksums have been verified.
#[derive(Clone)]
struct Batch {
    segment: u64,
    offset: u32,
    records: Bytes,
}

impl<D: Disk> Clone for LogReader<D> {
    fn clone(&self) -> Self {
        Self::new(self.disk.clone(), self.shared.clone(), self.bypasses.clone())
    }
}

impl<D: Disk> LogReader<D> {
    pub(super) fn new(disk: D, shared: Arc<Shared<D::File>>, bypasses: Arc<Bypasses>) -> Self {
        Self {
            disk,
            bypasses,
            shared,
            recent: Mutex::new(None),
        }
    }

    /// Returns the index of the oldest entry, or `last_index` + 1 if the log is empty.
    pub fn first_index(&self) -> LogIndex {
        self.shared.read().index.first()
    }

    /// Returns false if the log was opened with `Extent::Recent` and its older segments have not been read yet.
    /// `first_index` may then still decrease.
    pub fn is_whole(&self) -> bool {
        self.shared.read().unread.is_none()
    }

    /// Reads the segments that were skipped when the log was opened, and makes their entries available. It can run
    /// concurrently with the writer, and ends early if the writer is dropped. Calls `rest` after each segment. If it
    /// finds corruption, it logs a warning and the log starts after the corruption.
    pub fn read_older(&self, rest: impl FnMut()) {
        older::read(&self.shared, rest);
    }

    pub fn last_index(&self) -> LogIndex {
        self.shared.read().index.last()
    }

    /// Returns the size on disk of the entries above `after` and up to `up_to`, including their bypassed
    /// blocks. A batch counts in full if its last entry is in that range. This does not read the disk.
    pub fn bytes_between(&self, after: LogIndex, up_to: LogIndex) -> u64 {
        self.shared.read().index.bytes_between(after, up_to)
    }

    /// Returns an entry's term without reading the disk. The term is known for all entries in the log. It is also known
    /// for the entry before the oldest one, unless the log was never given that term.
    pub fn term(&self, index: LogIndex) -> Option<Term> {
        self.shared.read().index.term(index)
    }

    /// Returns the term of an entry and whether it has no data, without reading the disk.
    pub(crate) fn describe(&self, index: LogIndex) -> Result<(Term, bool), LogError> {
        let held = self.shared.read();
        let (first, last) = (held.index.first(), held.index.last());
        if index < first {
            return Err(LogError::Trimmed { index, first });
        }
        let term = held.index.term(index).ok_or(LogError::Beyond { index, last })?;
        Ok((term, held.index.is_empty_entry(index)))
    }

    /// Reads the entries `low..high` in order, and verifies their checksums. Returns as many as fit into `max_bytes` of
    /// data, but at least one. An entry's data shares the memory of its batch.
    pub fn read(&self, low: LogIndex, high: LogIndex, max_bytes: usize) -> Result<Vec<LogEntry>, LogError> {
        self.read_with(low..high, max_bytes, |index, record| self.restore(index, record))
    }

    /// Works like `read`, but returns a write that bypassed the log (see `bypass`) as a write of zeros. This is for
    /// callers that only need to know what changed. The entries must never be applied or sent to a peer.
    pub fn read_outlines(&self, low: LogIndex, high: LogIndex, max_bytes: usize) -> Result<Vec<LogEntry>, LogError> {
        self.read_with(low..high, max_bytes, |_, record| {
            Ok(Bytes::copy_from_slice(record.outline))
        })
    }

    /// Works like `read`, but returns zeros for bypassed blocks that are already in their data file, which applying
    /// skips. Redo therefore does not read these blocks, and does not fail if one is corrupt. Such a block is repaired
    /// like any other. The entries must never be sent to a peer.
    pub fn read_to_apply(&self, low: LogIndex, high: LogIndex, max_bytes: usize) -> Result<Vec<LogEntry>, LogError> {
        self.read_with(low..high, max_bytes, |index, record| {
            let bypass = self.bypasses.get(index).filter(|bypassed| **bypassed == record.bypass);
            let short = bypass.and_then(|bypassed| record.with_blocks(&crate::zeros::of(bypassed.bytes() as usize)));
            short.map_or_else(|| self.restore(index, record), Ok)
        })
    }

    fn read_with(
        &self,
        Range { start: low, end: high }: Range<LogIndex>,
        max_bytes: usize,
        read_bypassed: impl Fn(LogIndex, &record::Record<'_>) -> Result<Bytes, LogError>,
    ) -> Result<Vec<LogEntry>, LogError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        // Look up all batches in one step. If a new leader's entries replace these during the read, the old batches
        // stay on disk, so the result is still consistent.
        let found = self.find(low, high, max_bytes)?;
        let mut ahead = Ahead::default();
        for (at, (batch, _)) in found.iter().enumerate() {
            let records = match self.batch(&found[at..], &mut ahead) {
                Ok(records) => records,
                Err(error) => return Err(self.gone(low).unwrap_or(error)),
            };
            let (from, to) = (batch.first.max(low), batch.last.min(LogIndex(high.0 - 1)));
            for entry in entries_of(&records, from, to) {
                let bad = |BadRecord { at }| damaged(batch, format!("bad record at byte {at}"));
                let (mut entry, is_bypass) = entry.map_err(bad)?;
                if is_bypass {
                    let unreadable = || damaged(batch, format!("entry {} is unreadable", entry.index));
                    let record = record::Record::decode(&entry.data).ok_or_else(unreadable)?;
                    if !entries.is_empty() && bytes + record.bypass.bytes() as usize > max_bytes {
                        return Ok(entries);
                    }
                    entry.data = match read_bypassed(entry.index, &record) {
                        // Return what was read so far. The next read starts at this entry and reports the error.
                        Err(_) if !entries.is_empty() => return Ok(entries),
                        data => data?,
                    };
                }
                if !entries.is_empty() && bytes + entry.data.len() > max_bytes {
                    return Ok(entries);
                }
                bytes += entry.data.len();
                entries.push(entry);
            }
        }
        Ok(entries)
    }

    fn restore(&self, index: LogIndex, record: &record::Record<'_>) -> Result<Bytes, LogError> {
        let path = || data::path(record.bypass.ino);
        let restored = record.restore(&self.disk, index);
        let restored = restored.map_err(|error| LogError::io("reading", path())(error))?;
        restored.ok_or(LogError::Superseded { index })
    }

    #[expect(clippy::type_complexity, reason = "named nowhere else")]
    fn find(&self, low: LogIndex, high: LogIndex, max_bytes: usize) -> Result<Vec<(BatchRef, Arc<D::File>)>, LogError> {
        let held = self.shared.read();
        let (first, last) = (held.index.first(), held.index.last());
        if low < first {
            return Err(LogError::Trimmed { index: low, first });
        }
        if high > last.next() {
            return Err(LogError::Beyond {
                index: LogIndex(high.0 - 1),
                last,
            });
        }
        let mut found = Vec::new();
        let (mut at, mut bytes) = (low, 0);
        while at < high && bytes <= max_bytes {
            let Some(batch) = held.index.find(at) else { break };
            let Some(file) = held.file(batch.segment) else { break };
            at = batch.last.next();
            // The first batch does not count, because the caller may want only a part of it.
            bytes += if found.is_empty() { 0 } else { batch.bytes() as usize };
            found.push((batch, file));
        }
        Ok(found)
    }

    /// Returns `Trimmed` if the entry's segment was reused during a read. The read then saw other data, and its failure
    /// is not corruption.
    fn gone(&self, index: LogIndex) -> Option<LogError> {
        let first = self.first_index();
        (index < first).then_some(LogError::Trimmed { index, first })
    }

    /// Returns the verified records of the first batch in `batches`. The other batches may be read ahead.
    fn batch(&self, batches: &[(BatchRef, Arc<D::File>)], ahead: &mut Ahead) -> Result<Bytes, LogError> {
        let (batch, file) = &batches[0];
        let mut recent = self.recent.lock();
        if let Some(kept) = recent
            .as_ref()
            .filter(|kept| kept.segment == batch.segment && kept.offset == batch.offset)
        {
            return Ok(kept.records.clone());
        }
        let raw = match ahead.take(batches) {
            Some(raw) => raw,
            None => read_alone(batch, file.as_ref())?,
        };
        let records = self.verified(batch, &raw)?;
        *recent = Some(Batch {
            segment: batch.segment,
            offset: batch.offset,
            records: records.clone(),
        });
        Ok(records)
    }

    fn verified(&self, batch: &BatchRef, raw: &Bytes) -> Result<Bytes, LogError> {
        let header = Header::decode(raw).map_err(|_| damaged(batch, "the header is unreadable".to_owned()))?;
        let end = HEADER + header.records_len as usize;
        let same = header.log_id == self.shared.log_id
            && header.segment == batch.segment
            && header.first == batch.first
            && end <= raw.len();
        if !same || format::hash(&raw[HEADER..end]) != header.records_hash {
            return Err(damaged(batch, "the batch differs from what was written".to_owned()));
        }
        Ok(raw.slice(HEADER..end))
    }
}

fn read_alone(batch: &BatchRef, file: &impl DiskFile) -> Result<Bytes, LogError> {
    let mut buffer = AlignedBuf::zeroed(batch.len as usize);
    let read = file.read_at(&mut buffer, u64::from(batch.offset));
    read.map_err(LogError::io("reading", segment_path(batch.segment)))?;
    Ok(Bytes::from_owner(buffer))
}

fn damaged(batch: &BatchRef, what: String) -> LogError {
    LogError::Damaged {
        path: segment_path(batch.segment),
        offset: u64::from(batch.offset),
        what,
    }
}

/// Yields each entry in `from..=to`, and whether its data is the record of a bypass (see `bypass::record`).
fn entries_of(
    records: &Bytes,
    from: LogIndex,
    to: LogIndex,
) -> impl Iterator<Item = Result<(LogEntry, bool), BadRecord>> + '_ {
    format::records(records).filter_map(move |record| match record {
        Err(error) => Some(Err(error)),
        Ok(Record::Entry {
            index,
            term,
            kind,
            data,
            is_bypass,
        }) if from <= index && index <= to => {
            let data = records.slice(data);
            Some(Ok((
                LogEntry {
                    index,
                    term,
                    kind,
                    data,
                },
                is_bypass,
            )))
        }
        Ok(_) => None,
    })
}
