//! Merges adjacent and overlapping writes to a file within one batch into a *run*. A hundred small appends to a
//! recording become one write, and so do a database's repeated writes to the last page of its log.

use crate::types::{Ino, LogIndex};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The longest run that merging creates. It is below the length from which writes bypass the page cache, because this
/// data is soon read again.
const RUN_MAX: usize = 128 << 10;
/// When all runs together exceed this size, they are written.
const BYTES_MAX: usize = 32 << 20;

/// A contiguous range of bytes to be written to one file.
#[derive(Debug)]
pub(super) struct Run {
    /// The index of the first entry in the run.
    pub(super) index: LogIndex,
    pub(super) offset: u64,
    len: usize,
    /// The first write, and the later ones with their positions in the run. They are copied only once, by `assemble`.
    first: Bytes,
    later: Vec<(usize, Bytes)>,
}

impl Run {
    fn new(index: LogIndex, offset: u64, first: Bytes) -> Self {
        Self {
            index,
            offset,
            len: first.len(),
            first,
            later: Vec::new(),
        }
    }

    /// Returns the bytes of the run. `scratch` is memory that the caller reuses.
    pub(super) fn assemble<'a>(&'a self, scratch: &'a mut Vec<u8>) -> &'a [u8] {
        if self.later.is_empty() {
            return &self.first;
        }
        scratch.clear();
        scratch.extend_from_slice(&self.first);
        for (at, data) in &self.later {
            let (over, beyond) = data.split_at((scratch.len() - at).min(data.len()));
            scratch[*at..at + over.len()].copy_from_slice(over);
            scratch.extend_from_slice(beyond);
        }
        scratch
    }

    /// Adds a newer write that overlaps this run or continues it. Returns false if the write starts before the run,
    /// would leave a gap, or would make the run too long.
    fn join(&mut self, offset: u64, data: &Bytes) -> bool {
        let Some(at) = offset.checked_sub(self.offset) else {
            return false;
        };
        if at > self.len as u64 || at as usize + data.len() > RUN_MAX {
            return false;
        }
        let at = at as usize;
        // Drop the previous write if this one covers it. A database rewrites the last page of its log at each commit.
        self.later
            .pop_if(|(before_at, before)| *before_at == at && before.len() <= data.len());
        self.later.push((at, data.clone()));
        self.len = self.len.max(at + data.len());
        true
    }
}

/// The unwritten runs, at most one for each file.
#[derive(Default)]
pub(super) struct Runs {
    runs: BTreeMap<Ino, Run>,
    bytes: usize,
}

impl Runs {
    /// Adds a write. If it cannot be merged, returns the file's previous run, which the caller must write first.
    pub(super) fn push(&mut self, index: LogIndex, ino: Ino, offset: u64, data: &Bytes) -> Option<Run> {
        if let Some(run) = self.runs.get_mut(&ino) {
            let before = run.len;
            if run.join(offset, data) {
                self.bytes += run.len - before;
                return None;
            }
        }
        self.bytes += data.len();
        let former = self.runs.insert(ino, Run::new(index, offset, data.clone()));
        self.forget(former)
    }

    /// Removes and returns a file's run. The caller must write it before making any other change to the file.
    pub(super) fn take(&mut self, ino: Ino) -> Option<Run> {
        let run = self.runs.remove(&ino);
        self.forget(run)
    }

    fn forget(&mut self, run: Option<Run>) -> Option<Run> {
        self.bytes -= run.as_ref().map_or(0, |run| run.len);
        run
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes > BYTES_MAX
    }

    pub(super) fn take_all(&mut self) -> BTreeMap<Ino, Run> {
        self.bytes = 0;
        std::mem::take(&mut self.runs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Writing the runs in the order in which they are returned gives the same file as the individual writes.
        #[test]
        fn runs_write_what_the_writes_would(writes in prop::collection::vec((0usize..400, 0usize..90, any::<u8>()), 1..60), taken in 0usize..60) {
            let mut plain = vec![0u8; 1000];
            let mut joined = vec![0u8; 1000];
            let mut runs = Runs::default();
            let mut put = |run: Run| joined[run.offset as usize..][..run.len].copy_from_slice(run.assemble(&mut Vec::new()));
            for (number, (at, len, fill)) in writes.iter().enumerate() {
                plain[*at..at + len].fill(*fill);
                runs.push(LogIndex(number as u64), Ino(7), *at as u64, &Bytes::from(vec![*fill; *len])).map(&mut put);
                if number == taken {
                    runs.take(Ino(7)).map(&mut put);
                }
            }
            let bytes = runs.bytes;
            let rest = runs.take_all();
            prop_assert_eq!(bytes, rest.values().map(|run| run.len).sum::<usize>());
            rest.into_values().for_each(&mut put);
            prop_assert_eq!(plain, joined);
        }
    }

    #[test]
    fn a_run_ends_at_its_longest_and_keeps_its_first_index() {
        let mut runs = Runs::default();
        let piece = Bytes::from(vec![1; RUN_MAX / 2]);
        assert!(runs.push(LogIndex(5), Ino(2), 0, &piece).is_none());
        assert!(runs.push(LogIndex(6), Ino(2), piece.len() as u64, &piece).is_none());
        let full = runs
            .push(LogIndex(7), Ino(2), 2 * piece.len() as u64, &piece)
            .expect("the run was full");
        assert_eq!((full.index, full.offset, full.len), (LogIndex(5), 0, RUN_MAX));
        assert_eq!(runs.take(Ino(2)).map(|run| run.index), Some(LogIndex(7)));
    }
}
