//! Combines everything that was submitted during the previous sync into one log write and sync.

use crate::raft::core::Persist;
use holdfast_storage::log::{HardState, LogEntry};
use std::collections::VecDeque;

/// One or more `Persist` requests of the Raft core, merged into one write.
#[derive(Default)]
pub struct Batch {
    /// The number of the last `Persist` in the batch, or zero if it is empty.
    pub number: u64,
    /// The newest hard state among them.
    pub hard_state: Option<HardState>,
    pub entries: Vec<LogEntry>,
    bytes: usize,
}

impl Batch {
    /// Takes the next batch from `waiting`. It ends at about `max_bytes`, or before entries that replace earlier ones.
    pub fn next(waiting: &mut VecDeque<Persist>, max_bytes: usize) -> Option<Self> {
        let mut batch = Self::default();
        while let Some(persist) = waiting.pop_front() {
            if let Err(persist) = batch.join(persist, max_bytes) {
                waiting.push_front(persist);
                break;
            }
        }
        (batch.number > 0).then_some(batch)
    }

    /// Adds `next` if it continues the batch and fits. Otherwise returns it.
    fn join(&mut self, next: Persist, max_bytes: usize) -> Result<(), Persist> {
        let follows = match (self.entries.last(), next.entries.first()) {
            (Some(last), Some(first)) => first.index == last.index.next(),
            _ => true,
        };
        let bytes: usize = next.entries.iter().map(|entry| entry.data.len()).sum();
        if !follows || (self.bytes > 0 && self.bytes + bytes > max_bytes) {
            return Err(next);
        }
        self.number = next.number;
        self.hard_state = next.hard_state.or(self.hard_state);
        self.entries.extend(next.entries);
        self.bytes += bytes;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_storage::types::{LogIndex, Term};

    fn persist(number: u64, term: Option<u64>, indexes: &[u64]) -> Persist {
        let entry = |index: &u64| LogEntry {
            index: LogIndex(*index),
            term: Term(1),
            kind: 0,
            data: vec![0; 100].into(),
        };
        Persist {
            number,
            hard_state: term.map(|term| HardState {
                term: Term(term),
                ..HardState::default()
            }),
            entries: indexes.iter().map(entry).collect(),
        }
    }

    #[test]
    fn conflicting_entries_start_a_new_batch() {
        let mut waiting = VecDeque::from([
            persist(1, Some(4), &[5, 6]),
            persist(2, None, &[7]),
            persist(3, Some(5), &[]),
            persist(4, None, &[6, 7]),
        ]);
        let first = Batch::next(&mut waiting, 1000).unwrap();
        assert_eq!((first.number, first.entries.len()), (3, 3));
        assert_eq!(first.hard_state.unwrap().term, Term(5), "the newest");
        let second = Batch::next(&mut waiting, 1000).unwrap();
        assert_eq!((second.number, second.entries[0].index), (4, LogIndex(6)));
        assert!(Batch::next(&mut waiting, 1000).is_none());
    }

    #[test]
    fn a_batch_respects_the_size_limit_and_is_never_empty() {
        let mut waiting = (1..=5).map(|number| persist(number, None, &[number])).collect();
        let numbers: Vec<u64> = std::iter::from_fn(|| Some(Batch::next(&mut waiting, 250)?.number)).collect();
        assert_eq!(numbers, [2, 4, 5]);
        waiting.push_back(persist(6, None, &[6]));
        assert_eq!(Batch::next(&mut waiting, 1).unwrap().number, 6);
    }
}
