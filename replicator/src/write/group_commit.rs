//! Delays log writes until a caller waits for them or enough have accumulated to justify a sync. Each batch costs one
//! wake-up of the log worker and one disk write.

use crate::raft::core::Persist;
use holdfast_storage::log::{HardState, effects};

/// The longest delay. It limits how much received but unsynced data the batching exposes to a crash of all three nodes.
const DELAY_MS_MAX: u64 = 25;
/// A batch of this size is written without further delay.
const BATCH_BYTES: usize = 1 << 20;

/// The writes that the Raft core has requested and that have not been handed to the log worker yet.
#[derive(Default)]
pub struct GroupCommit {
    persists: Vec<Persist>,
    bytes: usize,
    /// When the oldest write of the batch arrived.
    since_ms: u64,
    urgent: bool,
    /// The term and vote that were pushed last.
    term_and_vote: (u64, u64),
}

impl GroupCommit {
    /// `stable` is the hard state that is already on disk.
    pub fn new(stable: &HardState) -> Self {
        Self {
            term_and_vote: (stable.term.0, stable.vote),
            ..Self::default()
        }
    }

    pub fn push(&mut self, persist: Persist, now_ms: u64) {
        // Three kinds of writes are urgent. Peers wait for a new term or vote. A promotion waits for the empty entry
        // that begins a term. A check of the replicas waits for each of its entries.
        if let Some(state) = &persist.hard_state {
            self.urgent |= self.term_and_vote != (state.term.0, state.vote);
            self.term_and_vote = (state.term.0, state.vote);
        }
        self.urgent |= persist
            .entries
            .iter()
            .any(|entry| entry.data.is_empty() || effects::is_check(&entry.data));
        self.bytes += persist.entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        if self.persists.is_empty() {
            self.since_ms = now_ms;
        }
        self.persists.push(persist);
    }

    /// Marks the current batch as urgent. Later writes are not affected.
    pub fn hurry(&mut self) {
        self.urgent |= !self.persists.is_empty();
    }

    /// Takes the batch, in order, if it is due.
    pub fn due(&mut self, now_ms: u64) -> Option<Vec<Persist>> {
        if self.persists.is_empty() {
            return None;
        }
        let is_due = self.urgent || self.bytes >= BATCH_BYTES || now_ms >= self.since_ms + DELAY_MS_MAX;
        if !is_due {
            return None;
        }
        self.urgent = false;
        self.bytes = 0;
        Some(std::mem::take(&mut self.persists))
    }

    /// Takes the batch even if it is not due.
    pub fn rest(&mut self) -> Vec<Persist> {
        self.bytes = 0;
        std::mem::take(&mut self.persists)
    }

    /// Returns the remaining delay, or `None` if the batch is empty.
    pub fn left_ms(&self, now_ms: u64) -> Option<u64> {
        (!self.persists.is_empty()).then(|| (self.since_ms + DELAY_MS_MAX).saturating_sub(now_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_storage::log::LogEntry;
    use holdfast_storage::types::{LogIndex, Term};

    fn entry(number: u64, len: usize) -> Persist {
        Persist {
            number,
            hard_state: None,
            entries: vec![LogEntry {
                index: LogIndex(number),
                term: Term(1),
                kind: 0,
                data: vec![1; len].into(),
            }],
        }
    }

    fn numbers(due: Option<Vec<Persist>>) -> Vec<u64> {
        due.unwrap_or_default().iter().map(|persist| persist.number).collect()
    }

    #[test]
    fn writes_without_a_waiter_are_batched() {
        let mut group_commit = GroupCommit::default();
        group_commit.push(entry(1, 10), 100);
        group_commit.push(entry(2, 10), 103);
        assert_eq!(group_commit.left_ms(103), Some(22));
        assert!(group_commit.due(124).is_none());
        assert_eq!(numbers(group_commit.due(125)), [1, 2]);
        assert_eq!(group_commit.left_ms(125), None);
    }

    #[test]
    fn hurry_releases_only_the_current_batch() {
        let mut group_commit = GroupCommit::default();
        group_commit.hurry();
        group_commit.push(entry(1, 10), 100);
        assert!(group_commit.due(100).is_none(), "nobody waits for what came later");
        group_commit.push(entry(2, 10), 100);
        group_commit.hurry();
        assert_eq!(numbers(group_commit.due(100)), [1, 2]);
        group_commit.push(entry(3, 10), 100);
        assert!(group_commit.due(100).is_none());
    }

    #[test]
    fn votes_first_entries_and_large_batches_are_not_delayed() {
        let mut group_commit = GroupCommit::default();
        group_commit.push(entry(1, 0), 100);
        assert_eq!(numbers(group_commit.due(100)), [1]);
        group_commit.push(entry(2, BATCH_BYTES), 100);
        assert_eq!(numbers(group_commit.due(100)), [2]);
        let state = HardState {
            term: Term(2),
            vote: 3,
            ..HardState::default()
        };
        let vote = |number, commit| Persist {
            number,
            hard_state: Some(HardState { commit, ..state }),
            entries: entry(number, 1).entries,
        };
        group_commit.push(vote(3, LogIndex(1)), 100);
        assert_eq!(numbers(group_commit.due(100)), [3]);
        group_commit.push(vote(4, LogIndex(2)), 100);
        assert!(group_commit.due(100).is_none(), "the commit alone hurries nobody");
    }
}
