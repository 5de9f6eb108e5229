//! Opens a log: reads its segments, follows the hash chain and truncates a torn tail. `format` describes
//! segments, batches and the chain. The *torn tail* is a last batch that a crash left incomplete.
//!
//! What happens to a bad batch depends on where it is:
//!
//! - If no later batch follows it, corruption cannot be told from a torn write, and the batch is truncated. That is an
//!   error only if the log then ends below the checkpoint, or below the commit index that the remaining batches record.
//! - If a later batch follows, it is corrupt. The segments up to it are skipped if the remaining ones hold every entry
//!   above the checkpoint. Otherwise the log cannot be opened.

use super::bypass::{Bypass, record};
use super::create::read_description;
use super::format::{self, BadRecord, Geometry, HEADER, Hash, Header, NoHeader, Record};
use super::grow;
use super::index::{BatchRef, Index};
use super::older::{self, Unread};
use super::segments::{Files, Free, Held, Segment, segment_path};
use super::{Extent, HardState, Recovered};
use crate::disk::aligned::AlignedBuf;
use crate::disk::{Disk, DiskFile};
use crate::error::{LogError, is_unreadable};
use crate::types::{BLOCK, LogIndex, Term};
use std::collections::BTreeMap;
use std::io;

/// The number of bytes that the scanner reads at once. It reads more for a longer batch.
const WINDOW: u64 = 1 << 20;
/// The most unreadable blocks that are tolerated after the end of the log. More than this means that the disk or its
/// cable has failed.
const UNREADABLE_BLOCKS_MAX: u32 = 256;

/// Describes the next batch: its offset in the newest segment (if it fits there), its number, and the hash of the
/// previous batch's header.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cursor {
    pub(super) offset: u64,
    pub(super) batch: u64,
    pub(super) chain: Hash,
}

/// What the writer needs to continue an opened log.
pub(super) struct Opened<F> {
    pub(super) geometry: Geometry,
    pub(super) held: Held<F>,
    pub(super) free: Vec<Free<F>>,
    pub(super) cursor: Cursor,
    pub(super) recovered: Recovered,
    /// For the entries above the checkpoint: the blocks that are in a data file instead of the log (see `bypass`).
    pub(super) bypasses: BTreeMap<LogIndex, Bypass>,
}

/// Opens the log with this id. The entries up to `checkpoint` may be absent.
pub(super) fn open<D: Disk>(
    disk: &D,
    log_id: Hash,
    checkpoint: LogIndex,
    extent: Extent,
) -> Result<Opened<D::File>, LogError> {
    // Check the id first, because the later steps change files, and must not change those of another log.
    let (found, geometry) = read_description(disk)?;
    if found != log_id {
        let hex = |id: Hash| format!("{:032x}", u128::from_be_bytes(id));
        return Err(LogError::OtherLog {
            found: hex(found),
            expected: hex(log_id),
        });
    }
    // Complete or undo an interrupted growth, so that the segment files match the geometry.
    grow::finish(disk, geometry)?;
    let Files { mut used, mut free } = Files::open(disk, geometry)?;
    // Scan without changing anything. The quick scan of the recent segments falls back to a scan of all.
    let all = used.make_contiguous();
    let recent = match extent {
        Extent::Recent => scan_recent(log_id, geometry, all, checkpoint),
        Extent::All => None,
    };
    let (Intact { replay, end }, skipped, unread) = match recent {
        Some((intact, unread)) => (intact, None, Some(unread)),
        None => {
            let (intact, skipped) = scan_all(log_id, geometry, all, checkpoint)?;
            (intact, skipped, None)
        }
    };
    let Replay {
        index,
        hard_state,
        batch,
        chain,
        bypasses,
        ..
    } = replay;
    let skip_message = skipped.map(|Skipped { segments, location }| {
        // The writer takes free segments from the end of the list. Reverse them so that it reuses the lowest number
        // first, which keeps the segment numbers free of gaps.
        let damaged = true;
        free.extend(used.drain(..segments).rev().map(|segment| segment.into_free(damaged)));
        let first = index.first();
        tracing::warn!(what = location, %first, "log: corruption in checkpointed entries; no data is lost, and the log now starts after them");
        format!("{location}; everything up to there is checkpointed, so the log now starts at entry {first}")
    });
    // Truncate only after the scan has shown that no later batch follows, so that corruption in the middle of the log
    // is not taken for a torn tail.
    let torn = truncate_torn_tail(used.make_contiguous(), &end, index.last())?;
    // A log that was never written to has no segment in use. An offset at the segment's end makes the first batch take
    // one.
    let at_newest = end.segment + 1 == used.len();
    let offset = if used.is_empty() {
        geometry.segment_bytes
    } else if at_newest {
        end.offset
    } else {
        // The chain ends before the newest segment, which is therefore empty.
        0
    };
    let last = index.last();
    let recovered = Recovered {
        hard_state,
        first: index.first(),
        last,
        last_term: index.term(last).unwrap_or_default(),
        torn,
        passed: skip_message,
    };
    let cursor = Cursor {
        offset,
        batch: batch + 1,
        chain,
    };
    Ok(Opened {
        geometry,
        held: Held {
            index,
            segments: used,
            unread,
            damaged_to: 0,
        },
        free,
        cursor,
        recovered,
        bypasses,
    })
}

/// The position where the hash chain ends, and the torn batches that were found there.
#[derive(Default)]
struct End {
    /// The position in the list of segments in use, not the segment's number.
    segment: usize,
    offset: u64,
    torn: Vec<Torn>,
}

/// The intact part of the log.
struct Intact {
    replay: Replay,
    end: End,
}

/// The oldest segments, which are skipped because one of them is corrupt and none of them is needed.
struct Skipped {
    segments: usize,
    /// Where the corruption is, and what was found there.
    location: String,
}

/// Scans only the recent segments, as if the older ones had already been reused. Returns `None` if no segment can be
/// skipped or if the scan finds a problem. The caller then scans the whole log, which gives a better diagnosis.
fn scan_recent<F: DiskFile>(
    log_id: Hash,
    geometry: Geometry,
    used: &[Segment<F>],
    checkpoint: LogIndex,
) -> Option<(Intact, Unread)> {
    let (skipped, unread) = older::unneeded(log_id, geometry, used, checkpoint)?;
    let scanned = Scanner::new(log_id, geometry, &used[skipped..]).scan(checkpoint);
    let mut intact = scanned.ok().filter(|intact| intact.replay.batch > 0)?;
    intact.end.segment += skipped;
    intact.end.torn.iter_mut().for_each(|torn| torn.segment += skipped);
    Some((intact, unread))
}

/// Scans the whole log. If it is corrupt, scans only the segments after the corruption, which must hold every entry
/// that is not checkpointed. Every segment has the hard state, so the result looks like a log whose older segments were
/// reused.
fn scan_all<F: DiskFile>(
    log_id: Hash,
    geometry: Geometry,
    used: &[Segment<F>],
    checkpoint: LogIndex,
) -> Result<(Intact, Option<Skipped>), LogError> {
    let mut scanner = Scanner::new(log_id, geometry, used);
    let why = match scanner.scan(checkpoint) {
        Ok(intact) => return Ok((intact, None)),
        Err(why) => why,
    };
    let location = match &why {
        LogError::Damaged { path, offset, what } => format!("{path} offset {offset}: {what}"),
        LogError::Io { path, source, .. } => format!("{path}: {source}"),
        _ => return Err(why),
    };
    let mut segments = scanner.segments_to_skip();
    while segments < used.len() {
        let mut scanner = Scanner::new(log_id, geometry, &used[segments..]);
        match scanner.scan(checkpoint) {
            // Require at least one batch, because otherwise the hard state would be lost.
            Ok(intact) if intact.replay.batch > 0 => {
                return Ok((intact, Some(Skipped { segments, location })));
            }
            Ok(_) => break,
            Err(_) => segments += scanner.segments_to_skip(),
        }
    }
    Err(why)
}

/// A batch that was not written completely, or that cannot be read.
struct Torn {
    segment: usize,
    offset: u64,
    what: String,
}

/// What the scanner finds at the position where the next batch should start.
enum BatchAt {
    Batch(Header),
    Nothing,
    Torn(String),
}

/// Reads the batches of consecutive segments through one buffer.
pub(super) struct Scanner<'a, F> {
    log_id: Hash,
    geometry: Geometry,
    segments: &'a [Segment<F>],
    buffer: AlignedBuf,
    /// The range that the buffer holds: the position in `segments`, the offset and the length.
    window: Option<(usize, u64, u64)>,
    /// A position in `segments` and an offset. A large read has failed there, so below that offset the scanner reads
    /// only the requested bytes.
    narrow: Option<(usize, u64)>,
    /// The position in `segments` of the segment that the last error is about.
    failed_segment: usize,
}

impl<'a, F: DiskFile> Scanner<'a, F> {
    pub(super) fn new(log_id: Hash, geometry: Geometry, segments: &'a [Segment<F>]) -> Self {
        Self {
            log_id,
            geometry,
            segments,
            buffer: AlignedBuf::default(),
            window: None,
            narrow: None,
            failed_segment: 0,
        }
    }

    /// Follows the hash chain to its end, and then verifies that this is really the end and that no entry is missing.
    fn scan(&mut self, checkpoint: LogIndex) -> Result<Intact, LogError> {
        let mut replay = Replay {
            checkpoint,
            ..Replay::default()
        };
        let end = self.follow(&mut replay)?;
        self.refuse_batches_after(&end, replay.batch)?;
        replay.refuse_gaps(checkpoint)?;
        Ok(Intact { replay, end })
    }

    /// Follows the chain in `replay` through these segments to its end. Returns true if they start with the chain's
    /// next batch and no error occurs.
    pub(super) fn continues_chain(mut self, replay: &mut Replay) -> bool {
        self.follow(replay).is_ok_and(|end| end.offset > 0)
    }

    /// Returns how many segments to skip before a failed scan is retried. The next scan starts with the failed
    /// segment, or after it if the failed scan already started there.
    ///
    /// The failed segment gets this second try because it may be intact and only fail to continue the segments before
    /// it. Segments that an earlier start has skipped keep their names until the writer reuses them, so they are
    /// scanned again although they are not part of the log.
    fn segments_to_skip(&self) -> usize {
        self.failed_segment.max(1)
    }

    /// Adds one batch after the other to `replay`, and returns where the chain ends.
    fn follow(&mut self, replay: &mut Replay) -> Result<End, LogError> {
        let mut end = End::default();
        while end.segment < self.segments.len() {
            let here = self.batch_at(end.segment, end.offset, replay)?;
            if let BatchAt::Batch(header) = here {
                self.replay(&header, end.segment, end.offset, replay)?;
                end.offset += header.disk_len();
                continue;
            }
            if let BatchAt::Torn(what) = here {
                end.torn.push(Torn {
                    segment: end.segment,
                    offset: end.offset,
                    what,
                });
            }
            let next = end.segment + 1;
            // The chain either continues at the start of the next segment or ends here.
            if end.offset == 0 || next == self.segments.len() {
                break;
            }
            match self.batch_at(next, 0, replay)? {
                BatchAt::Batch(_) => {
                    end = End {
                        segment: next,
                        ..End::default()
                    }
                }
                BatchAt::Torn(what) => {
                    end.torn.push(Torn {
                        segment: next,
                        offset: 0,
                        what,
                    });
                    break;
                }
                BatchAt::Nothing => break,
            }
        }
        Ok(end)
    }

    /// Checks whether the batch that `replay` expects next starts at this position and is complete.
    fn batch_at(&mut self, segment: usize, offset: u64, replay: &Replay) -> Result<BatchAt, LogError> {
        if offset + BLOCK > self.geometry.segment_bytes {
            return Ok(BatchAt::Nothing);
        }
        // A power failure during a write can leave the block unreadable, so an unreadable block counts as torn.
        let unreadable = |source: io::Error| Ok(BatchAt::Torn(format!("it is unreadable: {source}")));
        let header = match self.bytes(segment, offset, BLOCK).map(Header::decode) {
            Ok(Ok(header)) => header,
            Err(LogError::Io { source, .. }) if is_unreadable(&source) => return unreadable(source),
            Err(error) => return Err(error),
            Ok(Err(NoHeader::Broken)) => return Ok(BatchAt::Torn("checksum mismatch in the header".to_owned())),
            Ok(Err(NoHeader::Other)) => return Ok(BatchAt::Nothing),
        };
        let number = self.segments[segment].number;
        // A valid header with another id or number is left over from an earlier use of the file.
        let expected = replay.expects(number);
        let is_other_batch = expected.is_some_and(|expected| expected != header.batch);
        if header.log_id != self.log_id || header.segment != number || is_other_batch {
            return Ok(BatchAt::Nothing);
        }
        if header.disk_len() > self.geometry.segment_bytes - offset {
            return Ok(BatchAt::Torn("its length exceeds the segment".to_owned()));
        }
        let hash = header.records_hash;
        let len = HEADER + header.records_len as usize;
        let found = match self.bytes(segment, offset, header.disk_len()) {
            Ok(bytes) => format::hash(&bytes[HEADER..len]),
            Err(LogError::Io { source, .. }) if is_unreadable(&source) => return unreadable(source),
            Err(error) => return Err(error),
        };
        if found != hash {
            let what = format!(
                "batch {} of {} bytes with {} entries from {} is incomplete",
                header.batch,
                header.disk_len(),
                header.entries,
                header.first
            );
            return Ok(BatchAt::Torn(what));
        }
        // A complete batch with the right number and the wrong chain cannot result from a torn write.
        if expected.is_some() && header.chain != replay.chain {
            return Err(self.damaged(segment, offset, "the batch does not follow the previous one".to_owned()));
        }
        Ok(BatchAt::Batch(header))
    }

    /// Adds a batch that `batch_at` has verified to `replay`.
    fn replay(&mut self, header: &Header, segment: usize, offset: u64, replay: &mut Replay) -> Result<(), LogError> {
        let number = self.segments[segment].number;
        let bytes = self.bytes(segment, offset, header.disk_len())?;
        let records = &bytes[HEADER..HEADER + header.records_len as usize];
        let location = Location {
            segment: number,
            offset: u32::try_from(offset).expect("segments are at most 2 GiB"),
        };
        let done = replay.batch(header, records, location, format::hash(&bytes[..HEADER]));
        done.map_err(|what| self.damaged(segment, offset, what))
    }

    /// Fails if a later batch exists after the end of the chain. Batches are written strictly in order, so a bad batch
    /// that is followed by a valid one is corruption and not a torn tail.
    ///
    /// Unreadable blocks after the end are ignored, because they hold nothing that is needed unless such a later batch
    /// exists.
    fn refuse_batches_after(&mut self, end: &End, last_batch: u64) -> Result<(), LogError> {
        let mut offset = end.offset;
        let mut unreadable = 0;
        for segment in end.segment..self.segments.len() {
            while offset + BLOCK <= self.geometry.segment_bytes {
                let number = self.segments[segment].number;
                let header = match self.bytes(segment, offset, BLOCK) {
                    Ok(block) => Header::decode(block),
                    Err(LogError::Io { .. }) if unreadable < UNREADABLE_BLOCKS_MAX => {
                        unreadable += 1;
                        Err(NoHeader::Other)
                    }
                    Err(error) => return Err(error),
                };
                if let Ok(header) = header {
                    // An old batch number in a later segment means that the earlier segments are not that segment's
                    // real predecessors.
                    let is_repeated = segment > end.segment && header.batch <= last_batch;
                    let is_later = header.batch > last_batch + 1 || is_repeated;
                    if header.log_id == self.log_id && header.segment == number && is_later {
                        let found = format!("batch {} is in {number:016x}.seg at {offset}", header.batch);
                        let missing = last_batch + 1;
                        let what = format!("batch {missing} should start here but is unreadable, and {found}");
                        self.failed_segment = end.segment;
                        return Err(self.damaged(end.segment, end.offset, what));
                    }
                }
                offset += BLOCK;
            }
            offset = 0;
        }
        // At most one segment can be empty, because the writer starts a new one only when the next batch does not fit
        // into the current one.
        let empty = self
            .segments
            .len()
            .saturating_sub(end.segment + usize::from(end.offset > 0));
        let never_began = last_batch == 0 && self.segments.iter().any(|segment| segment.number != 1);
        if empty > 1 || never_began {
            self.failed_segment = end.segment.min(self.segments.len() - 1);
            return Err(self.damaged(
                end.segment,
                end.offset,
                "the segments after this one are empty".to_owned(),
            ));
        }
        Ok(())
    }

    /// Reads a range of a segment through the buffer. `offset` and `len` must be multiples of the block size, and the
    /// range must lie within the segment.
    fn bytes(&mut self, segment: usize, offset: u64, len: u64) -> Result<&[u8], LogError> {
        self.failed_segment = segment;
        let inside =
            |(at, from, count): (usize, u64, u64)| at == segment && from <= offset && offset + len <= from + count;
        if !self.window.is_some_and(inside) {
            let is_narrow = self.narrow.is_some_and(|(at, until)| at == segment && offset < until);
            let wide = if is_narrow { len } else { len.max(WINDOW) };
            let mut count = wide.min(self.geometry.segment_bytes - offset);
            self.buffer.grow(count as usize);
            let path = || segment_path(self.segments[segment].number);
            let file = &self.segments[segment].file;
            let mut read = file.read_at(&mut self.buffer[..count as usize], offset);
            // The unreadable block may lie outside the requested range, so try again with only that range.
            if read.is_err() && count > len {
                self.narrow = Some((segment, offset + count));
                count = len;
                read = file.read_at(&mut self.buffer[..count as usize], offset);
            }
            self.window = None;
            let read_bytes = read.map_err(|source| LogError::io("reading", path())(source))?;
            if (read_bytes as u64) < count {
                return Err(self.damaged(segment, offset, "the file is too short".to_owned()));
            }
            self.window = Some((segment, offset, count));
        }
        let (_, from, _) = self.window.expect("just read");
        let begin = (offset - from) as usize;
        Ok(&self.buffer[begin..begin + len as usize])
    }

    fn damaged(&self, segment: usize, offset: u64, what: String) -> LogError {
        LogError::Damaged {
            path: segment_path(self.segments[segment].number),
            offset,
            what,
        }
    }
}

/// The state that is built from the batches scanned so far.
pub(super) struct Replay {
    pub(super) index: Index,
    hard_state: HardState,
    /// The number of the last batch scanned, or 0 before the first.
    pub(super) batch: u64,
    pub(super) chain: Hash,
    /// The bypasses of the entries above `checkpoint`.
    bypasses: BTreeMap<LogIndex, Bypass>,
    /// The default is the highest index, so that no bypasses are collected when `older` reads checkpointed segments.
    checkpoint: LogIndex,
}

#[derive(Clone, Copy)]
struct Location {
    segment: u64,
    offset: u32,
}

impl Default for Replay {
    fn default() -> Self {
        let index = Index::after(LogIndex::ZERO, None);
        Self {
            index,
            hard_state: HardState::default(),
            batch: 0,
            chain: Hash::default(),
            bypasses: BTreeMap::new(),
            checkpoint: LogIndex(u64::MAX),
        }
    }
}

/// Returns `None` for the term 0, which stands for an unknown term in a header.
fn known_term(term: Term) -> Option<Term> {
    (term != Term(0)).then_some(term)
}

impl Replay {
    /// Returns the number that the next batch must have. Returns `None` for the first batch of a log whose segment 1
    /// has been reused, because that batch can have any number.
    fn expects(&self, segment: u64) -> Option<u64> {
        (self.batch != 0 || segment == 1).then_some(self.batch + 1)
    }

    /// Adds one batch. `hash` is the hash of its header. An error describes how the batch contradicts the log.
    fn batch(&mut self, header: &Header, records: &[u8], location: Location, hash: Hash) -> Result<(), String> {
        if self.batch == 0 {
            self.index = Index::after(header.before.0, known_term(header.before.1));
        }
        // The batch may replace older entries after a Raft conflict. Their bypasses are dropped with them.
        if header.entries > 0 {
            self.continue_index_at(header)?;
            self.bypasses.split_off(&header.first);
        }
        let mut next = header.first;
        let mut bypassed = 0;
        for record in format::records(records) {
            match record.map_err(|BadRecord { at }| format!("the record at byte {at} of the batch is unreadable"))? {
                Record::HardState(state) => self.hard_state = state,
                Record::Entry {
                    index,
                    term,
                    data,
                    is_bypass,
                    ..
                } => {
                    if index != next || header.entries == 0 {
                        return Err(format!("expected entry {next}, got entry {index}"));
                    }
                    let is_empty = data.is_empty();
                    if is_bypass {
                        let record = record::Record::decode(&records[data]);
                        let bypass = record.ok_or_else(|| format!("entry {index} is unreadable"))?.bypass;
                        bypassed += bypass.bytes();
                        if index > self.checkpoint {
                            self.bypasses.insert(index, bypass);
                        }
                    }
                    self.index.push_term(index, term);
                    if is_empty {
                        self.index.push_empty(index);
                    }
                    next = index.next();
                }
            }
        }
        if next.0 - header.first.0 != u64::from(header.entries) {
            return Err(format!("the batch does not have {} entries", header.entries));
        }
        if header.entries > 0 {
            let first = header.first;
            let last = LogIndex(next.0 - 1);
            let len = header.disk_len();
            let len = u32::try_from(len).expect("segments are at most 2 GiB");
            self.index.push(BatchRef {
                first,
                last,
                segment: location.segment,
                offset: location.offset,
                len,
                bypassed: u32::try_from(bypassed).unwrap_or(u32::MAX),
            });
        }
        self.batch = header.batch;
        self.chain = hash;
        Ok(())
    }

    /// Makes the index end just before the batch's first entry, or fails if that would leave a gap.
    fn continue_index_at(&mut self, header: &Header) -> Result<(), String> {
        let before = header.before.0;
        let term = known_term(header.before.1);
        let last = self.index.last();
        if header.first != before.next() {
            return Err(format!("entries start at {} after {before}", header.first));
        }
        if before < last {
            self.index.truncate(header.first, term);
        } else if before > last && self.index.is_empty() {
            // The node got the state up to `before` without this log, for example by a resync.
            self.index = Index::after(before, term);
        } else if before > last {
            return Err(format!(
                "entries start at {}, but the previous ones end at {last}",
                header.first
            ));
        }
        Ok(())
    }

    /// Fails if entries are missing. The log must continue from the checkpoint without a gap, and it must
    /// reach both the checkpoint and the commit index.
    fn refuse_gaps(&self, checkpoint: LogIndex) -> Result<(), LogError> {
        let first = self.index.first();
        let last = self.index.last();
        if first > checkpoint.next() {
            return Err(LogError::Trimmed {
                index: checkpoint.next(),
                first,
            });
        }
        let needed = checkpoint.max(self.hard_state.commit);
        if last < needed {
            return Err(LogError::Lost { last, needed });
        }
        Ok(())
    }
}

/// Zeroes the header of each torn batch at the end of the log, so that the batch can never be read again. Returns a
/// message that describes what was truncated.
fn truncate_torn_tail<F: DiskFile>(
    segments: &[Segment<F>],
    end: &End,
    last: LogIndex,
) -> Result<Option<String>, LogError> {
    let mut messages = Vec::new();
    for Torn { segment, offset, what } in &end.torn {
        let Segment { number, file } = &segments[*segment];
        let path = segment_path(*number);
        tracing::warn!(path, offset, %last, what, "log: truncated a torn write after the last complete entry");
        messages.push(format!("{path} offset {offset}: {what}; truncated after entry {last}"));
        let zeros = AlignedBuf::zeroed(BLOCK as usize);
        file.write_synced(&zeros, *offset)
            .map_err(LogError::io("truncating a torn write in", path))?;
    }
    Ok((!messages.is_empty()).then(|| messages.join("; ")))
}
