//! The ancestry records the term of each committed log entry, and keeps that record long after the log is trimmed.
//!
//! The logs of two replicas are normally prefixes of one common log. A machine that is restored from a backup can break
//! that rule: it continues from an earlier point, and may use the same terms again for other entries. Comparing the
//! ancestries of two replicas detects such a fork.
//!
//! A term consists of sections. The term's first entry begins the first section, and each later empty entry begins the
//! next one. See docs/internals/adr/0044-one-history.md.

use crate::disk::Disk;
use crate::error::{LogError, StoreError};
use crate::log::LogReader;
use crate::log::effects::{Effect, Entry};
use crate::meta::{Change, Meta, stored_index};
use crate::store::Store;
use crate::store::entry_hashes::EntryHashes;
use crate::types::{LogIndex, Term};
use bytes::{Buf, BufMut, Bytes};
use parking_lot::MutexGuard;
use std::cmp::Ordering;

const SPANS: &[u8] = b"z ancestry";
/// The key of the applied index at which `SPANS` was last known to be current. Older releases apply entries without
/// updating either key.
const MAINTAINED_AT: &[u8] = b"z ancestry-at";
/// The key of the newest spans of the node from which this store was last resynced.
const SOURCE_TIP: &[u8] = b"z ancestry-source";
const VERSION: u8 = 2;
const SPAN_BYTES: usize = 40;
/// Version 1 of the encoding has no section number.
const VERSION_1_SPAN_BYTES: usize = 32;
/// The most spans in an ancestry. Older spans are dropped to make room.
const SPANS_MAX: usize = 1024;

/// A range of log entries in one section of a term. The section may continue after `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub term: Term,
    pub first: LogIndex,
    pub last: LogIndex,
    /// A hash of the section's first metadata change, or 0 if that is unknown. Changes contain timestamps in
    /// nanoseconds, so the hash differs between two uses of the same term.
    pub fingerprint: u64,
    /// The number of the section, counted from 1 in each term. It is 0 if the start of the term is unknown; the span
    /// may then cover several sections.
    pub section: u64,
}

impl Span {
    /// Returns the span of one entry, of which only the term is known.
    pub fn of_entry(index: LogIndex, term: Term) -> Self {
        Self {
            term,
            first: index,
            last: index,
            fingerprint: 0,
            section: 0,
        }
    }

    /// Returns true if no single log can have both spans.
    pub fn contradicts(&self, other: &Self) -> bool {
        match self.rank().cmp(&other.rank()) {
            _ if self.term == other.term && (self.section == 0 || other.section == 0) => false,
            Ordering::Less => self.last >= other.first,
            Ordering::Greater => other.last >= self.first,
            Ordering::Equal => {
                let are_known = self.fingerprint != 0 && other.fingerprint != 0;
                self.first != other.first || (are_known && self.fingerprint != other.fingerprint)
            }
        }
    }

    fn rank(&self) -> (Term, u64) {
        (self.term, self.section)
    }
}

/// Whether one replica has all committed entries of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Containment {
    All,
    LacksSome,
    /// The ancestry does not reach back far enough, for example because an older release wrote the store.
    Unknown,
}

/// A replica's spans, in log order. Nothing is known about the entries in a gap between two spans.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ancestry(pub Vec<Span>);

impl Ancestry {
    /// Returns the span that ends with the newest known entry.
    pub fn tip(&self) -> Option<Span> {
        self.0.last().copied()
    }

    /// Returns the term of an entry, even if the span of its section was dropped.
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        let (before, from) = self.0.split_at(self.0.partition_point(|span| span.last < index));
        let span = from.first()?;
        let is_inner = before.last().is_some_and(|before| before.term == span.term);
        (span.first <= index || is_inner).then_some(span.term)
    }

    /// Returns true if the replica that has the span `theirs` has committed different entries at the same log indexes.
    pub fn contradicts(&self, theirs: &Span) -> bool {
        self.0.iter().any(|own| own.contradicts(theirs))
    }

    /// Returns true if `theirs` has one of this ancestry's terms, but different entries in it. Unlike `contradicts`,
    /// this proves a fork even for uncommitted entries, because Raft replaces entries only with those of another term.
    pub fn has_other_use_of_term(&self, theirs: &Span) -> bool {
        let at = self.0.partition_point(|own| own.rank() < theirs.rank());
        let mut neighbours = self.0.iter().skip(at.saturating_sub(1)).take(3);
        neighbours.any(|own| own.term == theirs.term && own.contradicts(theirs))
    }

    /// Tells whether this replica has every committed entry of `other`.
    pub fn contains(&self, other: &Self) -> Containment {
        let (Some(own), Some(theirs)) = (self.tip(), other.tip()) else {
            return Containment::Unknown;
        };
        // The spans of a term's inner sections may have been dropped.
        let of_term = || self.0.iter().filter(|span| span.term == theirs.term);
        if theirs.last > own.last || other.0.iter().any(|span| self.contradicts(span)) {
            Containment::LacksSome
        } else if of_term().any(|span| span.first <= theirs.last) && of_term().any(|span| span.last >= theirs.last) {
            Containment::All
        } else {
            Containment::Unknown
        }
    }

    /// Adds an entry that is being applied, and returns true if the spans must be stored again. An entry that is
    /// already recorded, as during redo, changes nothing.
    pub(crate) fn record(&mut self, index: LogIndex, term: Term, data: &[u8], effects: &[Effect]) -> bool {
        if self.tip().is_some_and(|tip| index <= tip.last) {
            return false;
        }
        let is_new = self.extend(index, term, data.is_empty());
        let Some(tip) = self.tip_without_change() else {
            return is_new;
        };
        tip.fingerprint = fingerprint(effects);
        is_new || tip.fingerprint != 0
    }

    /// Adds a log entry, which replaces any entries from its index on. The entry may be uncommitted, so the resulting
    /// ancestry is only for comparisons.
    pub fn append(&mut self, index: LogIndex, term: Term, data: &Bytes) {
        if self.tip().is_some_and(|tip| index <= tip.last) {
            *self = std::mem::take(self).until(LogIndex(index.0.saturating_sub(1)));
        }
        self.extend(index, term, data.is_empty());
        if let Some(tip) = self.tip_without_change() {
            tip.fingerprint = fingerprint_of_encoded(index, data);
        }
    }

    /// If the ancestry is empty, as it is after an upgrade from an older release, starts it with the last applied
    /// entry. The start of the next term can then be recognised.
    pub(crate) fn begin_if_empty<D: Disk>(&mut self, log: &LogReader<D>, applied: LogIndex) {
        if let Some(term) = log.term(applied).filter(|term| term.0 > 0 && self.0.is_empty()) {
            self.push(Span::of_entry(applied, term));
        }
    }

    /// Appends the log's remaining entries, whether or not they are committed.
    pub fn with_log<D: Disk>(self, log: &LogReader<D>) -> Result<Self, LogError> {
        self.with_committed(log, log.last_index())
    }

    /// Appends the log's entries up to `committed`. The data of each section is read only up to its first change.
    pub fn with_committed<D: Disk>(mut self, log: &LogReader<D>, committed: LogIndex) -> Result<Self, LogError> {
        let (known, trimmed) = (self.tip().map_or(0, |tip| tip.last.0), log.first_index().0 - 1);
        for index in (known.max(trimmed) + 1..=committed.min(log.last_index()).0).map(LogIndex) {
            let (term, is_empty) = log.describe(index)?;
            self.extend(index, term, is_empty);
            if let Some(tip) = self.tip_without_change().filter(|_| !is_empty) {
                let entry = log.read_outlines(index, index.next(), 0)?.pop();
                // A new leader may have replaced the remaining entries in the meantime.
                let Some(entry) = entry.filter(|entry| entry.term == term) else {
                    break;
                };
                tip.fingerprint = fingerprint_of_encoded(index, &entry.data);
            }
        }
        Ok(self)
    }

    /// Returns the newest span if the start of its section is known and it has no fingerprint yet.
    fn tip_without_change(&mut self) -> Option<&mut Span> {
        self.0.last_mut().filter(|tip| tip.section != 0 && tip.fingerprint == 0)
    }

    /// Adds one entry to the spans, and returns true if it begins a new span.
    fn extend(&mut self, index: LogIndex, term: Term, is_empty: bool) -> bool {
        let section = match self.0.last_mut().filter(|tip| tip.last.next() == index) {
            None => u64::from(index == LogIndex(1)),
            Some(tip) if tip.term != term => 1,
            Some(tip) if is_empty && tip.section != 0 => tip.section.saturating_add(1),
            Some(tip) => {
                tip.last = index;
                return false;
            }
        };
        self.push(Span {
            section,
            ..Span::of_entry(index, term)
        });
        true
    }

    /// Appends a span. The spans stay sorted by `rank`, and their number stays within `SPANS_MAX`.
    fn push(&mut self, span: Span) {
        self.0.retain(|earlier| earlier.rank() < span.rank());
        while self.0.len() >= SPANS_MAX {
            // The inner sections of a term are dropped first. A flapping link creates many sections, and they must not
            // displace all earlier terms.
            let mut older = self.0[..SPANS_MAX / 2].windows(3);
            let inner = older.position(|spans| spans[0].term == spans[2].term);
            self.0.remove(inner.map_or(0, |before| before + 1));
        }
        self.0.push(span);
    }

    /// Forgets the entries after `last`.
    #[must_use]
    pub(crate) fn until(mut self, last: LogIndex) -> Self {
        self.0.retain(|span| span.first <= last);
        self.0.iter_mut().for_each(|span| span.last = span.last.min(last));
        self
    }

    /// Reads the stored ancestry. If it is missing, outdated or undecodable, the result is empty and proves nothing.
    pub(crate) fn load(meta: &impl Meta) -> Result<Self, StoreError> {
        let applied = stored_index(meta)?;
        let is_current = meta
            .get(MAINTAINED_AT)?
            .is_some_and(|at| at[..] == applied.0.to_le_bytes());
        let stored = meta.get(SPANS)?.filter(|_| is_current);
        let mut ancestry = stored.and_then(|bytes| Self::decode(&bytes)).unwrap_or_default();
        if let Some(tip) = ancestry.0.last_mut() {
            tip.last = tip.last.max(applied);
        }
        Ok(ancestry)
    }

    /// Loads the ancestry in order to extend it. If it is empty, the stored hashes of log entries (`EntryHashes`) are
    /// deleted, because an older release may have resynced the store without updating them.
    pub(crate) fn resume(meta: &impl Meta) -> Result<Self, StoreError> {
        let ancestry = Self::load(meta)?;
        if ancestry.0.is_empty() {
            EntryHashes::delete_stored(meta)?;
        }
        Ok(ancestry)
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (size, spans) = match bytes {
            [1, spans @ ..] => (VERSION_1_SPAN_BYTES, spans),
            [VERSION, spans @ ..] => (SPAN_BYTES, spans),
            _ => return None,
        };
        let decode = |mut bytes: &[u8]| {
            let [term, first, last, fingerprint] = std::array::from_fn(|_| bytes.get_u64_le());
            Span {
                term: Term(term),
                first: LogIndex(first),
                last: LogIndex(last),
                fingerprint,
                section: bytes.try_get_u64_le().unwrap_or(0),
            }
        };
        let is_whole = spans.len().is_multiple_of(size);
        is_whole.then(|| Self(spans.chunks_exact(size).map(decode).collect()))
    }

    pub fn encode(spans: &[Span]) -> Bytes {
        let mut bytes = Vec::with_capacity(1 + spans.len() * SPAN_BYTES);
        bytes.push(VERSION);
        for span in spans {
            for number in [span.term.0, span.first.0, span.last.0, span.fingerprint, span.section] {
                bytes.put_u64_le(number);
            }
        }
        bytes.into()
    }

    /// Returns the metadata change that stores the spans. The same batch must also contain `maintained_at`.
    pub(crate) fn change(&self) -> Change {
        Change::Put(Bytes::from_static(SPANS), Self::encode(&self.0))
    }

    /// Returns the metadata change that stores the newest spans of a resync's source. They are cut off at `joined`,
    /// because the resync has transferred no change from a later entry.
    pub(crate) fn source_tip(newest: [Option<Span>; 2], joined: LogIndex) -> Change {
        let spans = Self(newest.into_iter().flatten().collect()).until(joined);
        Change::Put(Bytes::from_static(SOURCE_TIP), Self::encode(&spans.0))
    }

    /// Returns the metadata change that marks the spans as current. Every batch that sets the applied index needs it.
    pub(crate) fn maintained_at(applied: LogIndex) -> Change {
        Change::Put(
            Bytes::from_static(MAINTAINED_AT),
            Bytes::copy_from_slice(&applied.0.to_le_bytes()),
        )
    }
}

impl<D: Disk, M: Meta> Store<D, M> {
    pub(crate) fn lock_ancestry(&self) -> MutexGuard<'_, Ancestry> {
        self.ancestry.lock()
    }

    pub(crate) fn load_ancestry(&self) -> Result<(), StoreError> {
        *self.lock_ancestry() = Ancestry::resume(&self.meta)?;
        let stored = self.meta.get(SOURCE_TIP)?;
        if let Some(tip) = stored.and_then(|bytes| Ancestry::decode(&bytes)) {
            self.source_tip.get_or_init(|| tip);
        }
        Ok(())
    }

    /// Loads the entry hashes. If the store has no ancestry, starts one at the last applied entry. Call this after
    /// `Applier::new` and before redo.
    pub fn begin_ancestry(&self, log: &LogReader<D>) -> Result<(), StoreError> {
        self.lock_ancestry().begin_if_empty(log, self.applied());
        self.hashes.load(&self.meta, log, self.checkpointed())
    }

    /// Returns the newest entries whose changes came with the last resync, or `None` once they are applied from the
    /// log.
    ///
    /// The source keeps changing during a resync, so the store becomes consistent only by applying exactly these
    /// entries. They are not part of the ancestry, because another resync may overwrite their changes without losing
    /// anything.
    pub fn awaited_entries(&self) -> Option<Span> {
        self.awaited_spans().last().copied()
    }

    /// Returns `awaited_entries` and the span before it.
    pub fn awaited_spans(&self) -> &[Span] {
        let is_awaited = |spans: &&Ancestry| spans.tip().is_some_and(|tip| tip.last > self.applied());
        self.source_tip.get().filter(is_awaited).map_or(&[], |spans| &spans.0)
    }

    /// Returns the ancestry of the entries that were applied.
    pub fn ancestry(&self) -> Ancestry {
        self.lock_ancestry().clone()
    }

    /// Returns the newest entries whose changes this store has.
    pub fn ancestry_tip(&self) -> Option<Span> {
        let tips = [self.awaited_entries(), self.lock_ancestry().tip()];
        tips.into_iter().flatten().max_by_key(|tip| tip.last)
    }

    /// Returns the first applied entry whose term is at least `term`.
    pub fn first_entry_since(&self, term: Term) -> Option<Span> {
        let ancestry = self.lock_ancestry();
        let span = *ancestry.0.get(ancestry.0.partition_point(|span| span.term < term))?;
        Some(Span {
            last: span.first,
            ..span
        })
    }
}

/// Returns the fingerprint of an encoded entry. An empty entry does not decode, and gives 0.
fn fingerprint_of_encoded(index: LogIndex, data: &Bytes) -> u64 {
    Entry::decode(index, data).map_or(0, |entry| fingerprint(&entry.effects))
}

/// Hashes the keys and values that an entry puts, or returns 0 if it puts none. File data is left out, because the
/// entries that redo reads lack their bypassed blocks.
fn fingerprint(effects: &[Effect]) -> u64 {
    let mut hash = blake3::Hasher::new();
    for effect in effects {
        if let Effect::Put { key, value } = effect {
            hash.update(key).update(value);
        }
    }
    match hash.count() {
        0 => 0,
        _ => hash.finalize().as_bytes().as_slice().get_u64_le().max(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;
    use crate::disk::{DiskFile, OpenHow};
    use crate::log::{Geometry, Log, LogEntry};
    use crate::meta::key::APPLIED;
    use crate::meta::sim::SimMeta;
    use proptest::prelude::*;

    /// Builds log entries from pairs of a term and the value to put. The value 0 gives an empty entry.
    fn entries_of(values: &[(u64, u8)]) -> Vec<LogEntry> {
        let entry = |(&(term, value), index): (&(u64, u8), u64)| {
            let (term, index, key) = (Term(term), LogIndex(index), Bytes::from_static(b"k"));
            let effects = vec![Effect::Put {
                key,
                value: vec![value].into(),
            }];
            let data = if value == 0 {
                Bytes::new()
            } else {
                Entry { term, effects }.encode()
            };
            LogEntry {
                index,
                term,
                kind: 0,
                data,
            }
        };
        values.iter().zip(1..).map(entry).collect()
    }

    fn of(values: &[(u64, u8)], from: u64) -> Ancestry {
        let mut ancestry = Ancestry::default();
        for LogEntry { index, term, data, .. } in entries_of(values).into_iter().skip(from as usize - 1) {
            let effects = Entry::decode(index, &data)
                .map(|entry| entry.effects)
                .unwrap_or_default();
            ancestry.record(index, term, &data, &effects);
        }
        ancestry
    }

    fn log_of(disk: &SimDisk, values: &[(u64, u8)]) -> Log<SimDisk> {
        Log::format(
            disk.clone(),
            Geometry {
                segment_bytes: 512 << 10,
                segments: 4,
            },
            [7; 16],
        )
        .unwrap();
        let (mut log, _) = Log::open(disk.clone(), [7; 16], LogIndex::ZERO).unwrap();
        log.append(None, &entries_of(values)).unwrap();
        log
    }

    #[test]
    fn the_log_gives_the_same_ancestry_as_applying_it() {
        let disk = SimDisk::default();
        let mut log = log_of(&disk, &[(1, 0), (1, 1), (1, 0), (1, 2), (1, 0), (1, 0)]);
        let values = [(1, 0), (1, 1), (1, 0), (1, 2), (2, 0), (2, 3), (2, 0), (2, 4), (2, 5)];
        log.append(None, &entries_of(&values)[4..]).unwrap();
        let (reopened, _) = Log::open(disk, [7; 16], LogIndex::ZERO).unwrap();
        for reader in [log.reader(), reopened.reader()] {
            for (applied, committed) in (0..=9).flat_map(|end| (0..=end).map(move |start| (start, end))) {
                let read = of(&values[..applied], 1).with_committed(&reader, LogIndex(committed as u64));
                assert_eq!(read.unwrap(), of(&values[..committed], 1));
            }
        }
    }

    #[test]
    fn the_hashes_are_the_same_after_a_restart_from_any_checkpoint() {
        let values = [(1, 0), (1, 1), (1, 2), (1, 0), (1, 3), (2, 0), (2, 4)];
        let (log, running) = (log_of(&SimDisk::default(), &values).reader(), EntryHashes::default());
        for entry in entries_of(&values) {
            running.append(entry.index, &entry.data);
        }
        let all = |hashes: &EntryHashes| Vec::from_iter((1..=8).map(|index| hashes.get(LogIndex(index))));
        for checkpoint in (0..=7).map(LogIndex) {
            let (meta, restarted) = (SimMeta::new(), EntryHashes::default());
            running.save(&meta, LogIndex::ZERO, checkpoint).unwrap();
            restarted.load(&meta, &log, checkpoint).unwrap();
            assert_eq!(all(&restarted), all(&running));

            // This store has no ancestry, as if an older release had written it last.
            Ancestry::resume(&meta).unwrap();
            restarted.load_stored(&meta).unwrap();
            assert_eq!(all(&restarted), all(&EntryHashes::default()));
        }
    }

    #[test]
    fn the_first_term_after_an_upgrade_has_sections() {
        let values = [(1, 0), (1, 1), (2, 0), (2, 2), (2, 0)];
        let (log, mut ancestry) = (log_of(&SimDisk::default(), &values).reader(), Ancestry::default());
        ancestry.begin_if_empty(&log, LogIndex(2));
        let ancestry = ancestry.with_log(&log).unwrap();
        assert_eq!(Vec::from_iter(ancestry.0.iter().map(|span| span.section)), [0, 1, 2]);
    }

    #[test]
    fn an_unreadable_change_is_an_error() {
        let disk = SimDisk::default();
        let log = log_of(&disk, &[(1, 0), (1, 1)]);
        for name in disk.list("log").unwrap() {
            let file = disk.open(&format!("log/{name}"), OpenHow::default()).unwrap();
            file.write_at(&vec![0xff; 64 << 10], 0).unwrap();
        }
        let read = Ancestry::default().with_log(&log.reader());
        assert!(matches!(read, Err(LogError::Damaged { .. })), "{read:?}");
    }

    #[test]
    fn a_section_that_only_one_log_has_is_a_fork() {
        let original = of(&[(1, 0), (1, 1), (1, 2), (1, 3)], 1);
        let reverted = of(&[(1, 0), (1, 1), (1, 7), (1, 0), (1, 8)], 1);
        assert_eq!(reverted.contains(&original), Containment::LacksSome);
        assert!(original.has_other_use_of_term(&reverted.tip().unwrap()));
        assert!(reverted.has_other_use_of_term(&original.tip().unwrap()));
        let successor = of(&[(1, 0), (1, 1), (2, 0), (2, 9)], 1);
        assert!(!successor.0.iter().any(|span| original.has_other_use_of_term(span)));
    }

    #[test]
    fn many_sections_do_not_displace_earlier_terms() {
        let values = [vec![(1, 1), (2, 2)], vec![(3, 0); 3 * SPANS_MAX]].concat();
        let ancestry = of(&values, 1);
        assert_eq!(ancestry.0.len(), SPANS_MAX);
        assert_eq!(ancestry.term_at(LogIndex(100)), Some(Term(3)));
        assert_eq!(ancestry.contains(&of(&values[..1], 1)), Containment::All);
        assert_eq!(ancestry.contains(&of(&values[..100], 1)), Containment::All);
    }

    #[test]
    fn version_1_is_read_without_sections() {
        let expected = of(&[(1, 1), (1, 2), (1, 0), (1, 4)], 2);
        let spans = [1, 2, 4, 0].map(u64::to_le_bytes).concat();
        assert_eq!(Ancestry::decode(&[&[1], &spans[..]].concat()), Some(expected));
    }

    #[test]
    fn a_higher_term_and_index_do_not_hide_missing_entries() {
        let current = of(&[(1, 0), (1, 1), (1, 2), (2, 3)], 1);
        let restored = of(&[(1, 0), (2, 7), (2, 8), (2, 9), (3, 9)], 1);
        assert_eq!(restored.contains(&current), Containment::LacksSome);
        assert!(restored.contradicts(&current.tip().unwrap()) || current.contradicts(&restored.tip().unwrap()));
    }

    #[test]
    fn a_term_that_is_used_again_from_the_same_index_is_recognised() {
        let (current, restored) = (of(&[(1, 0), (2, 1)], 1), of(&[(1, 0), (2, 7), (2, 8)], 1));
        assert_eq!(restored.contains(&current), Containment::LacksSome);
    }

    #[test]
    fn entries_from_before_the_record_began_are_unknown() {
        let log = [(1, 0), (1, 1), (2, 2), (2, 3), (2, 4)];
        assert_eq!(of(&log, 4).contains(&of(&log[..2], 1)), Containment::Unknown);
        assert_eq!(of(&log, 4).contains(&of(&log[..4], 1)), Containment::All);
    }

    #[test]
    fn the_record_is_ignored_after_an_older_release_has_applied_entries() {
        let (meta, ancestry) = (SimMeta::new(), of(&[(1, 0), (2, 1)], 1));
        let applied = |index: u64| Change::Put(Bytes::from_static(APPLIED), index.to_le_bytes().to_vec().into());
        let batch = vec![ancestry.change(), Ancestry::maintained_at(LogIndex(3)), applied(3)];
        meta.write(batch).unwrap();
        assert_eq!(Ancestry::load(&meta).unwrap(), of(&[(1, 0), (2, 1), (2, 2)], 1));
        meta.write(vec![applied(4)]).unwrap();
        assert_eq!(Ancestry::load(&meta).unwrap(), Ancestry::default());
    }

    proptest! {
        #[test]
        fn a_prefix_is_never_a_conflict(
            steps in prop::collection::vec((0_u64..2, 0_u8..4), 1..30),
            (end, own_from, their_from) in (1_usize..30, 1_u64..30, 1_u64..30),
        ) {
            let mut term = 1;
            let log = Vec::from_iter(steps.iter().map(|(step, value)| { term += step; (term, *value) }));
            let prefix = &log[..end.min(log.len())];
            prop_assert_ne!(of(&log, own_from).contains(&of(prefix, their_from)), Containment::LacksSome);
            prop_assert_eq!(of(&log, 1).contains(&of(prefix, 1)), Containment::All);
        }
    }
}
