//! Records which leader's entries make up each part of the committed log, long after the log itself is gone.
//!
//! Two replicas of one file system normally hold prefixes of one log. Machines that are restored from backups can break
//! that: they continue from an earlier point, and may use the same terms again. Comparing the ancestry shows it.

use crate::disk::Disk;
use crate::error::StoreError;
use crate::log::LogReader;
use crate::log::effects::{Effect, Entry};
use crate::meta::{Change, Meta, stored_index};
use crate::store::Store;
use crate::types::{LogIndex, Term};
use bytes::{Buf, BufMut, Bytes};
use std::sync::{MutexGuard, PoisonError};

const SPANS: &[u8] = b"z ancestry";
/// Holds the applied index of the last batch that maintained `SPANS`. Older releases apply entries without doing that.
const MAINTAINED_AT: &[u8] = b"z ancestry-at";
/// Holds the newest span of the last resync's source.
const SOURCE_TIP: &[u8] = b"z ancestry-source";
const VERSION: u8 = 1;
const SPAN_BYTES: usize = 32;
/// Older terms are forgotten.
const SPANS_MAX: usize = 1024;

/// Committed entries that all have one term. The term may have further entries on both sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub term: Term,
    pub first: LogIndex,
    pub last: LogIndex,
    /// A hash of the term's first change to the metadata, or 0 if that is unknown. Changes carry the time in
    /// nanoseconds, so this tells two uses of one term apart.
    pub fingerprint: u64,
}

impl Span {
    /// Returns true if no single log can have both spans.
    pub fn contradicts(&self, other: &Self) -> bool {
        match self.term.cmp(&other.term) {
            std::cmp::Ordering::Less => self.last >= other.first,
            std::cmp::Ordering::Greater => other.last >= self.first,
            std::cmp::Ordering::Equal => {
                self.fingerprint != 0 && other.fingerprint != 0 && self.fingerprint != other.fingerprint
            }
        }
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

/// The spans are in log order. Entries between two of them are of unknown origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ancestry(pub Vec<Span>);

impl Ancestry {
    /// Returns the span that ends with the newest known entry.
    pub fn tip(&self) -> Option<Span> {
        self.0.last().copied()
    }

    /// Returns true if the replica with that span has committed other entries than this one at the same place.
    pub fn contradicts(&self, theirs: &Span) -> bool {
        self.0.iter().any(|own| own.contradicts(theirs))
    }

    /// Tells whether this replica has every committed entry of `other`.
    pub fn contains(&self, other: &Self) -> Containment {
        let (Some(own), Some(theirs)) = (self.tip(), other.tip()) else {
            return Containment::Unknown;
        };
        if theirs.last > own.last || other.0.iter().any(|span| self.contradicts(span)) {
            Containment::LacksSome
        } else if self
            .0
            .iter()
            .any(|span| (span.first..=span.last).contains(&theirs.last))
        {
            Containment::All
        } else {
            Containment::Unknown
        }
    }

    /// Adds an entry that is being applied, and returns true if the spans must be stored. Redo changes nothing.
    pub(crate) fn record(&mut self, index: LogIndex, term: Term, effects: &[Effect]) -> bool {
        if self.tip().is_some_and(|tip| index <= tip.last) {
            return false;
        }
        let is_new = self.extend(index, term);
        let Some(tip) = self.tip_without_change() else {
            return is_new;
        };
        tip.fingerprint = fingerprint(effects);
        is_new || tip.fingerprint != 0
    }

    /// Adds an entry of the log, which replaces all from its index on. The result is only for comparisons.
    ///
    /// `data` is called only while the term has no fingerprint. After a gap or an unreadable entry the record starts again,
    /// so that no later change is taken for the term's first.
    pub fn append(&mut self, index: LogIndex, term: Term, data: impl FnOnce() -> Option<Bytes>) {
        if self.tip().is_some_and(|tip| index <= tip.last) {
            *self = std::mem::take(self).until(LogIndex(index.0.saturating_sub(1)));
        }
        if self.tip().is_some_and(|tip| index != tip.last.next()) {
            self.0.clear();
        }
        self.extend(index, term);
        let Some(tip) = self.tip_without_change() else { return };
        match data() {
            // Raft's own entry at the start of a term is empty, and does not decode.
            Some(data) => tip.fingerprint = Entry::decode(index, &data).map_or(0, |it| fingerprint(&it.effects)),
            None => self.0.clear(),
        }
    }

    /// Appends the log's remaining entries. It reads each term up to its first change.
    #[must_use]
    pub fn with_log<D: Disk>(mut self, log: &LogReader<D>) -> Self {
        let first = self.tip().map_or(log.first_index(), |tip| tip.last.next());
        for index in (first.0..=log.last_index().0).map(LogIndex) {
            let data = || Some(log.read_outlines(index, index.next(), 0).ok()?.pop()?.data);
            if let Some(term) = log.term(index) {
                self.append(index, term, data);
            }
        }
        self
    }

    /// Returns the tip if its term is known from the start, and has had no change.
    fn tip_without_change(&mut self) -> Option<&mut Span> {
        let knows_start = match self.0[..] {
            [.., before, tip] => before.last.next() == tip.first,
            _ => self.0.first()?.first == LogIndex(1),
        };
        self.0.last_mut().filter(|tip| knows_start && tip.fingerprint == 0)
    }

    /// Returns true if this begins a span.
    fn extend(&mut self, index: LogIndex, term: Term) -> bool {
        if let Some(tip) = self.0.last_mut().filter(|tip| tip.term == term) {
            tip.last = index;
            return false;
        }
        self.0.drain(..self.0.len().saturating_sub(SPANS_MAX - 1));
        self.0.push(Span {
            term,
            first: index,
            last: index,
            fingerprint: 0,
        });
        true
    }

    /// Adds the last committed entry, which may not be applied yet. The result is only for comparisons.
    #[must_use]
    pub fn with_committed<D: Disk>(mut self, log: &LogReader<D>, committed: LogIndex) -> Self {
        if committed > self.tip().map_or(LogIndex::ZERO, |tip| tip.last)
            && let Some(term) = log.term(committed).filter(|term| term.0 > 0)
        {
            let logged = self.clone().with_log(log).until(committed).tip();
            self.extend(committed, term);
            if let (Some(tip @ Span { fingerprint: 0, .. }), Some(logged)) = (self.0.last_mut(), logged) {
                tip.fingerprint = logged.fingerprint;
            }
        }
        self
    }

    /// Forgets the entries after `last`.
    #[must_use]
    pub(crate) fn until(mut self, last: LogIndex) -> Self {
        self.0.retain(|span| span.first <= last);
        self.0.iter_mut().for_each(|span| span.last = span.last.min(last));
        self
    }

    /// A record that is missing, outdated or unreadable gives an empty ancestry, which proves nothing.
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

    fn decode(bytes: &[u8]) -> Option<Self> {
        let spans = bytes.strip_prefix(&[VERSION])?;
        let decode = |mut bytes: &[u8]| Span {
            term: Term(bytes.get_u64_le()),
            first: LogIndex(bytes.get_u64_le()),
            last: LogIndex(bytes.get_u64_le()),
            fingerprint: bytes.get_u64_le(),
        };
        let is_whole = spans.len().is_multiple_of(SPAN_BYTES);
        is_whole.then(|| Self(spans.chunks_exact(SPAN_BYTES).map(decode).collect()))
    }

    fn encode(&self) -> Bytes {
        let mut bytes = vec![VERSION];
        for span in &self.0 {
            for number in [span.term.0, span.first.0, span.last.0, span.fingerprint] {
                bytes.put_u64_le(number);
            }
        }
        bytes.into()
    }

    /// Stores the spans. The batch must also have `maintained_at`.
    pub(crate) fn change(&self) -> Change {
        Change::Put(Bytes::from_static(SPANS), self.encode())
    }

    /// Stores the tip of a resync's source. The resync has brought no change from beyond `joined`.
    pub(crate) fn source_tip(tip: Option<Span>, joined: LogIndex) -> Change {
        let spans = Self(Vec::from_iter(tip)).until(joined);
        Change::Put(Bytes::from_static(SOURCE_TIP), spans.encode())
    }

    /// Belongs into every batch that sets the applied index.
    pub(crate) fn maintained_at(applied: LogIndex) -> Change {
        Change::Put(
            Bytes::from_static(MAINTAINED_AT),
            Bytes::copy_from_slice(&applied.0.to_le_bytes()),
        )
    }
}

impl<D: Disk, M: Meta> Store<D, M> {
    pub(crate) fn lock_ancestry(&self) -> MutexGuard<'_, Ancestry> {
        self.ancestry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn load_ancestry(&self) -> Result<(), StoreError> {
        *self.lock_ancestry() = Ancestry::load(&self.meta)?;
        let stored = self.meta.get(SOURCE_TIP)?;
        if let Some(tip) = stored.and_then(|bytes| Ancestry::decode(&bytes)?.tip()) {
            self.source_tip.get_or_init(|| tip);
        }
        Ok(())
    }

    /// Returns the newest entries whose changes a resync has brought, until they are applied from the log too.
    ///
    /// The source keeps changing during a resync, so the store becomes consistent only with exactly these entries. They
    /// are no part of the ancestry, because another resync may overwrite their changes without losing anything.
    pub fn awaited_entries(&self) -> Option<Span> {
        self.source_tip.get().copied().filter(|tip| tip.last > self.applied())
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

    /// Returns the first applied entry whose term is at least this one.
    pub fn first_entry_since(&self, term: Term) -> Option<Span> {
        let ancestry = self.lock_ancestry();
        let span = *ancestry.0.get(ancestry.0.partition_point(|span| span.term < term))?;
        Some(Span {
            last: span.first,
            ..span
        })
    }

    pub fn ancestry_contradicts(&self, theirs: &Span) -> bool {
        self.awaited_entries().is_some_and(|own| own.contradicts(theirs)) || self.lock_ancestry().contradicts(theirs)
    }
}

/// Returns 0 for an entry that puts no key. File data is left out, because redo does not have placed blocks.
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
    use crate::meta::key::APPLIED;
    use crate::meta::sim::SimMeta;
    use proptest::prelude::*;

    /// Each entry is a term and the value that it puts.
    fn of(entries: &[(u64, u8)], from: u64) -> Ancestry {
        let mut ancestry = Ancestry::default();
        for ((term, value), index) in entries.iter().zip(1..).filter(|(_, index)| *index >= from) {
            let (key, value) = (Bytes::from_static(b"k"), Bytes::from(vec![*value]));
            ancestry.record(LogIndex(index), Term(*term), &[Effect::Put { key, value }]);
        }
        ancestry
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
            steps in prop::collection::vec((0_u64..2, any::<u8>()), 1..30),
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
