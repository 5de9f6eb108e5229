//! The in-memory index of the log: where each entry is on disk, and which term it has. The index keeps one small record
//! per batch and does no I/O.
//!
//! `log::format` describes the segments, and the batches in which entries are written.

use crate::types::{LogIndex, Term};
use std::collections::VecDeque;

/// The location of entries `first..=last`: the batch at `offset` in segment `segment`. The batch may also hold later
/// entries that have since been replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchRef {
    pub(super) first: LogIndex,
    pub(super) last: LogIndex,
    pub(super) segment: u64,
    pub(super) offset: u32,
    /// The batch's length in bytes, including padding.
    pub(super) len: u32,
    /// The number of bytes of its entries that bypassed the log and are in data files.
    pub(super) bypassed: u32,
}

impl BatchRef {
    /// Returns how many bytes must be read from disk to get the batch's entries.
    pub(super) fn bytes(&self) -> u64 {
        u64::from(self.len) + u64::from(self.bypassed)
    }

    pub(super) fn end(&self) -> u64 {
        u64::from(self.offset) + u64::from(self.len)
    }
}

#[derive(Debug)]
pub(super) struct Index {
    /// The batches, in ascending order of both log index and position on disk.
    batches: VecDeque<BatchRef>,
    /// The index of the entry before the oldest one in the log, and its term if that is known.
    before: (LogIndex, Option<Term>),
    /// The first index and the term of each run of entries that share a term.
    runs: VecDeque<(LogIndex, Term)>,
    /// The entries that have no data, in ascending order.
    empty_entries: Vec<LogIndex>,
}

impl Index {
    /// Returns an empty index whose first entry will directly follow `before`.
    pub(super) fn after(before: LogIndex, term: Option<Term>) -> Self {
        Self {
            batches: VecDeque::new(),
            before: (before, known(before, term)),
            runs: VecDeque::new(),
            empty_entries: Vec::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Returns the index of the oldest entry, or of the next entry if the log is empty.
    pub(super) fn first(&self) -> LogIndex {
        self.before.0.next()
    }

    pub(super) fn last(&self) -> LogIndex {
        self.batches.back().map_or(self.before.0, |batch| batch.last)
    }

    pub(super) fn term(&self, index: LogIndex) -> Option<Term> {
        if index == self.before.0 {
            return self.before.1;
        }
        if index < self.before.0 || index > self.last() {
            return None;
        }
        let after = self.runs.partition_point(|(first, _)| *first <= index);
        after.checked_sub(1).map(|run| self.runs[run].1)
    }

    /// Removes all entries from `from` on, because others replace them. `before_term` is the term of the entry before
    /// `from`. It is used only if that entry is no longer in the index.
    pub(super) fn truncate(&mut self, from: LogIndex, before_term: Option<Term>) {
        while self.batches.back().is_some_and(|batch| batch.first >= from) {
            self.batches.pop_back();
        }
        while self.runs.back().is_some_and(|(first, _)| *first >= from) {
            self.runs.pop_back();
        }
        self.empty_entries.retain(|index| *index < from);
        let keep = LogIndex(from.0 - 1);
        if let Some(batch) = self.batches.back_mut() {
            batch.last = batch.last.min(keep);
        } else if keep < self.before.0 {
            self.before = (keep, known(keep, before_term));
        }
    }

    /// Adds the next batch, which must start directly after the last entry.
    pub(super) fn push(&mut self, batch: BatchRef) {
        debug_assert_eq!(batch.first, self.last().next());
        self.batches.push_back(batch);
    }

    /// Records an entry's term. Call it for each entry of a batch, in order, before `push`.
    pub(super) fn push_term(&mut self, index: LogIndex, term: Term) {
        if self.runs.back().is_none_or(|(_, last)| *last != term) {
            self.runs.push_back((index, term));
        }
    }

    /// Records that the entry whose term was pushed last has no data.
    pub(super) fn push_empty(&mut self, index: LogIndex) {
        self.empty_entries.push(index);
    }

    pub(super) fn is_empty_entry(&self, index: LogIndex) -> bool {
        self.empty_entries.binary_search(&index).is_ok()
    }

    /// Returns a segment's last entry, ignoring replaced entries, or `None` if it has no others.
    pub(super) fn last_in(&self, segment: u64) -> Option<LogIndex> {
        let after = self.batches.partition_point(|batch| batch.segment <= segment);
        let batch = self.batches.get(after.checked_sub(1)?)?;
        (batch.segment == segment).then_some(batch.last)
    }

    /// Removes the entries of the oldest segment, which is about to be reused.
    pub(super) fn forget_segment(&mut self, segment: u64) {
        let Some(last) = self.last_in(segment) else { return };
        let term = self.term(last);
        while self.batches.front().is_some_and(|batch| batch.segment <= segment) {
            self.batches.pop_front();
        }
        self.before = (last, term);
        self.empty_entries.retain(|index| *index > last);
        // Keep the run that contains the oldest remaining entry, even if the run starts before that entry.
        while self.runs.get(1).is_some_and(|(first, _)| *first <= last.next()) {
            self.runs.pop_front();
        }
        if self.batches.is_empty() {
            self.runs.clear();
        }
    }

    /// Puts the index of the older segments in front of this one, unless there would be a gap between them. Where the
    /// two overlap, the entries of `older` have since been replaced and are dropped.
    pub(super) fn prepend(&mut self, mut older: Self) {
        older.truncate(self.first(), None);
        if older.is_empty() || older.last() != self.before.0 {
            return;
        }
        older.batches.append(&mut self.batches);
        older.runs.append(&mut self.runs);
        older.empty_entries.append(&mut self.empty_entries);
        *self = older;
    }

    /// Returns the total size of the batches whose last entry is above `after` and at most `up_to`.
    pub(super) fn bytes_between(&self, after: LogIndex, up_to: LogIndex) -> u64 {
        let behind = |index| self.batches.partition_point(|batch| batch.last <= index);
        let batches = self.batches.range(behind(after)..behind(up_to.max(after)));
        batches.map(BatchRef::bytes).sum()
    }

    /// Returns the batch that holds an entry.
    pub(super) fn find(&self, index: LogIndex) -> Option<BatchRef> {
        let after = self.batches.partition_point(|batch| batch.first <= index);
        let batch = self.batches.get(after.checked_sub(1)?)?;
        (index <= batch.last).then_some(*batch)
    }
}

fn known(index: LogIndex, term: Option<Term>) -> Option<Term> {
    if index == LogIndex::ZERO { Some(Term(0)) } else { term }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(first: u64, last: u64, segment: u64) -> BatchRef {
        BatchRef {
            first: LogIndex(first),
            last: LogIndex(last),
            segment,
            offset: 0,
            len: 4096,
            bypassed: 0,
        }
    }

    /// Returns an index of entries 1..=9, in three batches and two segments. Entries 1..=4 have term 1, and entries
    /// 5..=9 have term 2.
    fn nine() -> Index {
        let mut index = Index::after(LogIndex::ZERO, None);
        for (first, last, segment) in [(1, 3, 1), (4, 6, 1), (7, 9, 2)] {
            for entry in first..=last {
                index.push_term(LogIndex(entry), Term(if entry < 5 { 1 } else { 2 }));
            }
            index.push(batch(first, last, segment));
        }
        index
    }

    #[test]
    fn each_entry_is_found_with_its_term() {
        let index = nine();
        assert_eq!(index.find(LogIndex(4)), Some(batch(4, 6, 1)));
        assert_eq!(index.find(LogIndex(10)), None);
        assert_eq!(
            (0..11)
                .map(|at| index.term(LogIndex(at)).map(|term| term.0))
                .collect::<Vec<_>>(),
            [
                Some(0),
                Some(1),
                Some(1),
                Some(1),
                Some(1),
                Some(2),
                Some(2),
                Some(2),
                Some(2),
                Some(2),
                None
            ]
        );
    }

    #[test]
    fn a_conflict_cuts_inside_a_batch() {
        let mut index = nine();
        index.truncate(LogIndex(5), None);
        assert_eq!(
            (index.last(), index.find(LogIndex(5)), index.term(LogIndex(5))),
            (LogIndex(4), None, None)
        );
        index.push_term(LogIndex(5), Term(3));
        index.push(batch(5, 5, 2));
        assert_eq!(
            (index.term(LogIndex(4)), index.term(LogIndex(5))),
            (Some(Term(1)), Some(Term(3)))
        );
        assert_eq!(
            (index.last_in(1), index.last_in(2)),
            (Some(LogIndex(4)), Some(LogIndex(5)))
        );
    }

    #[test]
    fn a_forgotten_segment_leaves_the_term_before_the_first() {
        let mut index = nine();
        index.forget_segment(1);
        assert_eq!((index.first(), index.last()), (LogIndex(7), LogIndex(9)));
        assert_eq!(
            (index.term(LogIndex(6)), index.term(LogIndex(5))),
            (Some(Term(2)), None)
        );
        index.forget_segment(2);
        assert_eq!((index.first(), index.last()), (LogIndex(10), LogIndex(9)));
        assert_eq!(index.term(LogIndex(9)), Some(Term(2)));
        index.push_term(LogIndex(10), Term(2));
        index.push(batch(10, 10, 3));
        assert_eq!(index.term(LogIndex(10)), Some(Term(2)));
    }
}
