//! Appends to the log. Each batch is built in one aligned buffer and takes one write and one sync.
//!
//! `log::format` describes the segments, and the batches in which entries are written.

use super::bypass::{BypassEntry, BypassWriter, Bypasses, Thresholds};
use super::create;
use super::format::{self, Geometry, HARD_STATE, HEADER, Hash, Header};
use super::grow;
use super::index::{BatchRef, Index};
use super::recover::{self, Cursor, Opened};
use super::segments::{DIRECTORY, Free, Segment, Shared, segment_path};
use super::{Extent, HardState, LogEntry, LogReader, MAX_BATCH, Recovered, Synced};
use crate::disk::aligned::AlignedBuf;
use crate::disk::{Disk, DiskFile};
use crate::error::{LogError, StoreError};
use crate::types::{LogIndex, Term};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

type BypassEntries = BTreeMap<LogIndex, BypassEntry>;

/// The log's only writer. Readers see entries after it has made them durable.
pub struct Log<D: Disk> {
    disk: D,
    geometry: Geometry,
    shared: Arc<Shared<D::File>>,
    bypasses: Arc<Bypasses>,
    bypass_writer: BypassWriter<D>,
    free: Vec<Free<D::File>>,
    cursor: Cursor,
    hard_state: HardState,
    trimmed: LogIndex,
    buffer: AlignedBuf,
    written: u64,
    failed: bool,
}

impl<D: Disk> Log<D> {
    /// Creates an empty log. This takes as long as writing its size in zeros, and logs its progress.
    #[expect(clippy::needless_pass_by_value, reason = "a disk is a handle, passed as everywhere")]
    pub fn format(disk: D, geometry: Geometry, log_id: Hash) -> Result<(), LogError> {
        create::create(&disk, geometry, log_id)
    }

    /// Opens the log, reads all segments and verifies the hash chain. Entries up to `trimmed` are checkpointed and may
    /// be absent.
    ///
    /// A torn tail is truncated, and corruption that affects only checkpointed entries is skipped. `Recovered` reports
    /// both. Any other corruption is an error.
    pub fn open(disk: D, log_id: Hash, trimmed: LogIndex) -> Result<(Self, Recovered), LogError> {
        Self::open_to(disk, log_id, trimmed, Extent::All)
    }

    /// Works like `open`, but reads only as much of the log as `extent` asks for.
    pub fn open_to(disk: D, log_id: Hash, trimmed: LogIndex, extent: Extent) -> Result<(Self, Recovered), LogError> {
        let Opened {
            geometry,
            held,
            free,
            cursor,
            recovered,
            bypasses,
        } = recover::open(&disk, log_id, trimmed, extent)?;
        let hard_state = recovered.hard_state;
        let shared = Arc::new(Shared::new(log_id, held));
        let buffer = AlignedBuf::default();
        let bypasses = Arc::new(Bypasses::new(trimmed, bypasses));
        let mut bypass_writer = BypassWriter::new(disk.clone(), bypasses.clone());
        bypass_writer.restart_after(recovered.last);
        let mut log = Self {
            bypasses,
            bypass_writer,
            disk,
            geometry,
            shared,
            free,
            cursor,
            hard_state,
            trimmed,
            buffer,
            written: 0,
            failed: false,
        };
        log.written = log.used();
        Ok((log, recovered))
    }

    /// Replaces the existing log with an empty one that has the id `new_id` and continues after the entry `before`. The
    /// store must already contain the state up to that entry, for example from a resync.
    pub fn begin_after(disk: D, new_id: Hash, before: (LogIndex, Term), state: HardState) -> Result<(), LogError> {
        create::give_up(&disk, new_id)?;
        let (mut log, _) = Self::open(disk, new_id, LogIndex::ZERO)?;
        log.shared.write().index = Index::after(before.0, Some(before.1));
        log.append(Some(state), &[]).map(drop)
    }

    /// Appends consecutive entries and syncs them. Everything is durable on return. If the first index is at or below
    /// the log's last index, all entries from that index on are replaced. Entries that do not fit into one batch are
    /// written as several batches. If a later batch fails, the earlier ones stay in the log.
    ///
    /// The hard state's commit index must not exceed the last index after this append, so that this node has every
    /// entry that it records as committed.
    ///
    /// After `LogError::Full` the log is still usable: trim it and append again. After `LogError::Io`, nothing more is
    /// written.
    pub fn append(&mut self, hard_state: Option<HardState>, entries: &[LogEntry]) -> Result<Synced, LogError> {
        self.append_placing(hard_state, entries, None)
    }

    /// Works like `append`. If `thresholds` is given, large appends to files may bypass the log (see `bypass`).
    pub fn append_placing(
        &mut self,
        hard_state: Option<HardState>,
        entries: &[LogEntry],
        thresholds: Option<Thresholds>,
    ) -> Result<Synced, LogError> {
        if self.failed {
            return Err(LogError::Failed);
        }
        // Validate before anything is written, so that a refused append leaves the log as it was.
        let target = hard_state.unwrap_or(self.hard_state);
        self.check_order(entries, target.commit)?;
        let last = self.shared.read().index.last();
        let mut replaced_from = entries.first().map(|entry| entry.index).filter(|first| *first <= last);
        // A Raft conflict replaces entries, which invalidates what the bypass writer knows about the files that they
        // change.
        if let Some(first) = replaced_from {
            self.bypass_writer.restart_after(LogIndex(first.0 - 1));
        }
        // Bypasses above the checkpoint are limited to the log's size, so that this size still bounds how far
        // applying and checkpoints can fall behind.
        let may_bypass = replaced_from.is_none() && self.bypasses.bytes() < self.geometry.total_bytes();
        // Bypassed blocks are synced before their records are written, so that no crash leaves a record without its
        // blocks.
        let bypassed = self
            .bypass_writer
            .write_blocks(entries, thresholds.filter(|_| may_bypass));
        let bypassed = self.fail_on_error(bypassed)?;
        let records = with_records(entries, &bypassed);
        let mut rest = &records[..];
        while !rest.is_empty() || self.hard_state != target {
            let written = self.write_next(target, rest, &bypassed);
            // The old entries stay valid until the batch that replaces them is durable, so their bypassed
            // blocks must be kept until then.
            let discard_from = match &written {
                Ok(_) => replaced_from.take(),
                Err(_) if self.failed || bypassed.is_empty() => None,
                Err(_) => rest.first().map(|entry| entry.index),
            };
            if let Some(first) = discard_from {
                let discarded = self.bypass_writer.discard_from(first);
                self.fail_on_error(discarded)?;
            }
            rest = &rest[written?..];
        }
        let index = self.shared.read().index.last();
        Ok(Synced { index })
    }

    /// Writes as many of the entries as fit into one batch, and returns their number.
    fn write_next(
        &mut self,
        target: HardState,
        entries: &[LogEntry],
        bypassed: &BypassEntries,
    ) -> Result<usize, LogError> {
        let (batch, later) = entries.split_at(self.count_fitting(entries)?);
        let state = if later.is_empty() {
            target
        } else {
            intermediate_hard_state(target, self.hard_state, batch)
        };
        self.write_batch(state, batch, bypassed).map(|()| batch.len())
    }

    /// Passes on a result of the bypass writer. After an error, the log writes nothing more.
    fn fail_on_error<T>(&mut self, result: Result<T, StoreError>) -> Result<T, LogError> {
        self.failed |= result.is_err();
        result.map_err(|error| LogError::Reclaim(Box::new(error)))
    }

    pub fn placements(&self) -> &Arc<Bypasses> {
        &self.bypasses
    }

    /// Disables bypasses until the checkpoint has reached `index`. Up to that index, the data files may be ahead
    /// of the log.
    pub(crate) fn bypass_only_after(&mut self, index: LogIndex) {
        self.bypass_writer.restart_after(index);
    }

    /// Enlarges the log to `total_bytes`, in whole segments of the current size and to at most 1,024 segments. The log
    /// never shrinks. This takes as long as writing that many zeros.
    ///
    /// Segments are added a few at a time. If a step fails, for example with `LogError::Io` on a full disk, the
    /// segments of the earlier steps stay.
    pub fn grow(&mut self, total_bytes: u64) -> Result<(), LogError> {
        while let Some(to) = grow::next_step(self.geometry, total_bytes) {
            let new = grow::grow(&self.disk, self.shared.log_id, self.geometry, to)?;
            let new = new.into_iter().map(|path| Free::open(&self.disk, path, to));
            let new: Vec<_> = new.collect::<Result<_, _>>()?;
            // Free segments are taken from the end of the list, so put the new ones at the front. Segments that were
            // freed because of corruption must be reused first, which keeps the segment numbers free of gaps.
            self.free.splice(0..0, new);
            self.geometry = to;
        }
        Ok(())
    }

    /// Records that this node no longer needs the entries up to `index`. They stay readable until their segment is
    /// reused.
    pub fn trim(&mut self, index: LogIndex) {
        let last = self.shared.read().index.last();
        self.trimmed = self.trimmed.max(index.min(last));
    }

    pub fn reader(&self) -> LogReader<D> {
        LogReader::new(self.disk.clone(), self.shared.clone(), self.bypasses.clone())
    }

    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    pub fn geometry(&self) -> Geometry {
        self.geometry
    }

    /// Returns how many bytes can be appended before the log is full, if nothing more is trimmed.
    pub fn free_bytes(&self) -> u64 {
        let held = self.shared.read();
        let older = held.segments.len().saturating_sub(1);
        let free_again = |segment: &&Segment<D::File>| {
            held.index
                .last_in(segment.number)
                .is_none_or(|last| last <= self.trimmed)
        };
        let recyclable = held.segments.iter().take(older).take_while(free_again).count();
        let whole = (self.free.len() + recyclable) as u64 * self.geometry.segment_bytes;
        whole + (self.geometry.segment_bytes - self.cursor.offset)
    }

    /// Returns how many bytes cannot be overwritten: the entries that are not trimmed, and everything that shares a
    /// segment with them.
    pub fn used(&self) -> u64 {
        self.geometry.total_bytes().saturating_sub(self.free_bytes())
    }

    /// Returns the bytes that were in use when the log was opened, plus all bytes appended since. Trimming does not
    /// reduce this number.
    pub fn written(&self) -> u64 {
        self.written
    }

    fn batch_bytes_max(&self) -> u64 {
        MAX_BATCH.min(self.geometry.segment_bytes)
    }

    /// Fails unless the entries are consecutive, continue the log or replace its end above the checkpoint, and leave no
    /// committed entry missing.
    fn check_order(&self, entries: &[LogEntry], commit: LogIndex) -> Result<(), LogError> {
        let last = self.shared.read().index.last();
        let refuse = |index, why| Err(LogError::OutOfOrder { index, why });
        let new_last = entries.last().map_or(last, |entry| entry.index);
        if commit > new_last {
            return refuse(
                new_last.next(),
                format!("it is marked as committed (up to {commit}) but was not supplied"),
            );
        }
        let Some(first) = entries.first().map(|entry| entry.index) else {
            return Ok(());
        };
        if first <= self.trimmed {
            return refuse(
                first,
                format!("entries up to {} are checkpointed and cannot be replaced", self.trimmed),
            );
        }
        if first > last.next() {
            return refuse(first, format!("the last entry is {last}"));
        }
        match entries.windows(2).find(|pair| pair[0].index.next() != pair[1].index) {
            Some(pair) => refuse(pair[1].index, format!("it directly follows entry {}", pair[0].index)),
            None => Ok(()),
        }
    }

    /// Returns how many of these entries fit into one batch.
    fn count_fitting(&self, entries: &[LogEntry]) -> Result<usize, LogError> {
        let most = self.batch_bytes_max();
        let mut bytes = (HEADER + HARD_STATE) as u64;
        for (count, entry) in entries.iter().enumerate() {
            bytes += format::entry_len(entry) as u64;
            if bytes > most && count > 0 {
                return Ok(count);
            }
            if bytes > most {
                return Err(LogError::TooBig {
                    index: entry.index,
                    bytes,
                    most,
                });
            }
        }
        Ok(entries.len())
    }

    /// Writes and syncs one batch, in a new segment if it does not fit into the current one.
    fn write_batch(
        &mut self,
        state: HardState,
        entries: &[LogEntry],
        bypassed: &BypassEntries,
    ) -> Result<(), LogError> {
        let entries_len: usize = entries.iter().map(format::entry_len).sum();
        let needs_state = |log: &Self| log.cursor.offset == 0 || state != log.hard_state;
        let len_with = |with_state: bool| HEADER + if with_state { HARD_STATE } else { 0 } + entries_len;
        if self.cursor.offset + format::padded(len_with(needs_state(self)) as u64) > self.geometry.segment_bytes {
            self.take_segment()?;
        }
        // Ask again, because a new segment must begin with the hard state.
        let with_state = needs_state(self);
        let len = len_with(with_state);
        let padded = format::padded(len as u64);
        // The records come before the header, because the header holds their hash.
        self.fill_records(with_state.then_some(&state), entries, bypassed, len..padded as usize);
        let chain = self.fill_header(entries, len);
        let (number, file) = self.newest_segment();
        if let Err(source) = file.write_synced(&self.buffer[..padded as usize], self.cursor.offset) {
            self.failed = true;
            return Err(LogError::io("writing and syncing", segment_path(number))(source));
        }
        // Readers see the batch, and the cursor moves, only after the batch is durable.
        self.publish_batch(entries, bypassed, number, padded);
        self.hard_state = state;
        self.written += padded;
        self.cursor = Cursor {
            offset: self.cursor.offset + padded,
            batch: self.cursor.batch + 1,
            chain,
        };
        Ok(())
    }

    /// Writes the batch's records into the buffer, after the space for the header. `padding` is the range from the end
    /// of the records to the end of the batch.
    fn fill_records(
        &mut self,
        state: Option<&HardState>,
        entries: &[LogEntry],
        bypassed: &BypassEntries,
        padding: std::ops::Range<usize>,
    ) {
        let len = padding.start;
        let padded = padding.end;
        self.buffer.grow(padded);
        let mut out = &mut self.buffer[HEADER..len];
        if let Some(state) = state {
            format::put_hard_state(&mut out, state);
        }
        for entry in entries {
            format::put_entry(&mut out, entry, bypassed.contains_key(&entry.index));
        }
        // Zero the padding, because the buffer may still hold bytes of an earlier, longer batch.
        self.buffer[len..padded].fill(0);
    }

    /// Writes the batch's header into the buffer. Returns the header's hash, which the next batch stores.
    fn fill_header(&mut self, entries: &[LogEntry], len: usize) -> Hash {
        let header = Header {
            log_id: self.shared.log_id,
            segment: self.newest_segment().0,
            batch: self.cursor.batch,
            chain: self.cursor.chain,
            before: self.entry_before(entries),
            first: entries.first().map_or(LogIndex::ZERO, |entry| entry.index),
            entries: u32::try_from(entries.len()).expect("a batch is far below 4 GiB"),
            records_len: u32::try_from(len - HEADER).expect("a batch is far below 4 GiB"),
            records_hash: format::hash(&self.buffer[HEADER..len]),
        };
        let bytes = header.encode();
        self.buffer[..HEADER].copy_from_slice(&bytes);
        format::hash(&bytes)
    }

    /// Returns the index and term of the entry before these entries, or of the log's last entry if there are none.
    fn entry_before(&self, entries: &[LogEntry]) -> (LogIndex, Term) {
        let held = self.shared.read();
        let index = entries
            .first()
            .map_or(held.index.last(), |entry| LogIndex(entry.index.0 - 1));
        (index, held.index.term(index).unwrap_or_default())
    }

    /// Returns the number and the file of the newest segment.
    fn newest_segment(&self) -> (u64, Arc<D::File>) {
        let held = self.shared.read();
        let newest = held.segments.back().expect("a segment is taken before the first batch");
        (newest.number, newest.file.clone())
    }

    /// Adds a batch that is now durable to the index, which makes it visible to readers.
    fn publish_batch(&self, entries: &[LogEntry], bypassed: &BypassEntries, segment: u64, len: u64) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return;
        };
        let mut held = self.shared.write();
        if first.index <= held.index.last() {
            let before = held.index.term(LogIndex(first.index.0 - 1));
            held.index.truncate(first.index, before);
        }
        for entry in entries {
            held.index.push_term(entry.index, entry.term);
            if entry.data.is_empty() {
                held.index.push_empty(entry.index);
            }
        }
        let small = |number: u64| u32::try_from(number).expect("segments are at most 2 GiB");
        let offset = small(self.cursor.offset);
        let len = small(len);
        let bypassed: u64 = bypassed
            .range(first.index..=last.index)
            .map(|(_, bypassed)| bypassed.bytes)
            .sum();
        held.index.push(BatchRef {
            bypassed: u32::try_from(bypassed).unwrap_or(u32::MAX),
            first: first.index,
            last: last.index,
            segment,
            offset,
            len,
        });
    }

    /// Starts a new segment for the next batch. It uses a free segment if there is one, and otherwise the oldest
    /// segment if none of its entries is needed.
    fn take_segment(&mut self) -> Result<(), LogError> {
        let Some(Free { path, file, damaged }) = self.free.pop().or_else(|| self.oldest_if_trimmed()) else {
            return Err(LogError::Full);
        };
        let number = self.newest_segment_number() + 1;
        let new_path = segment_path(number);
        tracing::debug!(from = path, to = new_path, "log: continuing in another segment");
        if damaged && let Err(source) = create::clear(&*file, self.geometry.segment_bytes) {
            self.failed = true;
            return Err(LogError::io("clearing corrupt data in", path)(source));
        }
        // A crash before the directory is synced leaves the file with either name. Its old batches cannot be mistaken
        // for new ones in either case, because their headers contain the old segment number.
        let renamed = self
            .disk
            .rename(&path, &new_path)
            .and_then(|()| self.disk.sync_dir(DIRECTORY));
        if let Err(source) = renamed {
            self.failed = true;
            return Err(LogError::io("renaming to", new_path)(source));
        }
        self.shared.write().segments.push_back(Segment { number, file });
        self.cursor.offset = 0;
        Ok(())
    }

    fn newest_segment_number(&self) -> u64 {
        self.shared.read().segments.back().map_or(0, |segment| segment.number)
    }

    /// Removes and returns the oldest segment if all its entries are trimmed. From then on, readers no longer find
    /// these entries.
    fn oldest_if_trimmed(&self) -> Option<Free<D::File>> {
        let mut held = self.shared.write();
        let oldest = held.segments.front()?.number;
        let needed = held.index.last_in(oldest).is_some_and(|last| last > self.trimmed);
        if needed || held.segments.len() < 2 {
            return None;
        }
        held.index.forget_segment(oldest);
        // A segment that may be corrupt is zeroed before it is reused. That includes the older segments that were
        // skipped when the log was opened, until `LogReader::read_older` has read them.
        let damaged = held.unread.is_some() || oldest <= held.damaged_to;
        held.segments.pop_front().map(|segment| segment.into_free(damaged))
    }
}

/// Stops a running `LogReader::read_older`, because another log may now take over the files.
impl<D: Disk> Drop for Log<D> {
    fn drop(&mut self) {
        self.shared.write().unread = None;
    }
}

/// Returns the entries as the log stores them. In an entry with a bypass, the record of that write replaces the
/// data.
fn with_records<'a>(entries: &'a [LogEntry], bypassed: &BypassEntries) -> Cow<'a, [LogEntry]> {
    let mut records = Cow::Borrowed(entries);
    for (index, bypassed) in bypassed {
        records.to_mut()[(index.0 - entries[0].index.0) as usize].data = bypassed.record.clone();
    }
    records
}

/// Returns the hard state for a batch that is not the last one of its append. Its commit index must not cover entries
/// that only a later batch contains.
fn intermediate_hard_state(target: HardState, current: HardState, entries: &[LogEntry]) -> HardState {
    let last = entries.last().map_or(current.commit, |entry| entry.index);
    HardState {
        commit: target.commit.min(last.max(current.commit)),
        ..target
    }
}
