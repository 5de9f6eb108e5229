//! Detects a fork between two logs before a node accepts a Raft message.
//!
//! Raft assumes that two entries with the same index and term are equal, but nodes that were restored from backups can
//! use a term again. Two things in the messages reveal that (docs/internals/adr/0044-one-history.md):
//!
//! - Each append carries the end of the sender's *ancestry* in its `context` field, which raft-rs does not use. An
//!   ancestry is a list of *spans*: ranges of entries of one term, each with a hash of its first change. It is built
//!   from the log and not from the store, because neither node may have applied the entries that differ.
//! - Every message carries the hash of one entry. The hashes form a chain, so each also covers earlier entries.

use crate::raft::wire::RaftMessage;
use bytes::Bytes;
use holdfast_proto::history::EntryHash;
use holdfast_storage::store::ancestry::{Ancestry, Span};
use holdfast_storage::store::entry_hashes::{ChainHash, EntryHashes};
use holdfast_storage::types::{LogIndex, Term};
use raft::eraftpb::{Entry, Message, MessageType};

/// A context begins with its version, and the term and first index of its first span.
const START_BYTES: usize = 17;

/// Identifies the entries of one log, as far as `ancestry` reaches.
#[derive(Default)]
pub(crate) struct Fingerprints {
    pub(crate) ancestry: Ancestry,
    pub(crate) hashes: EntryHashes,
}

impl Fingerprints {
    /// Records entries that were added to the log, or have replaced others.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        for entry in entries {
            self.ancestry
                .append(LogIndex(entry.index), Term(entry.term), &entry.data);
            self.hashes.append(LogIndex(entry.index), &entry.data);
        }
    }

    /// Returns the context of an append whose entries follow this index.
    pub(crate) fn encode_since(&self, index: u64) -> Bytes {
        let Ancestry(spans) = &self.ancestry;
        Ancestry::encode(&spans[spans.partition_point(|span| span.last.0 < index)..])
    }

    /// Returns the last index that the ancestry covers, or zero.
    pub(crate) fn last(&self) -> u64 {
        self.ancestry.tip().map_or(0, |tip| tip.last.0)
    }

    /// Returns the term and the hash of an entry, if both are known.
    pub(crate) fn hash_at(&self, index: u64) -> Option<EntryHash> {
        let Term(term) = self.ancestry.term_at(LogIndex(index))?;
        let ChainHash(hash) = Some(self.hashes.get(LogIndex(index))).filter(|hash| hash.is_known())?;
        Some(EntryHash { index, term, hash })
    }

    /// Returns true if this log has an entry with that index and term, but differs up to there.
    pub(crate) fn differ_at(&self, theirs: &EntryHash) -> bool {
        let differs = |own: EntryHash| own.term == theirs.term && own.hash != theirs.hash;
        ChainHash(theirs.hash).is_known() && self.hash_at(theirs.index).is_some_and(differs)
    }

    /// Returns true if the message comes from a log in which some term was used differently.
    pub(crate) fn contradict(&self, raft: &RaftMessage) -> bool {
        let message = &raft.message;
        let previous = raft.hash.filter(|previous| previous.term == message.log_term);
        let mut chain = ChainHash(previous.map_or(0, |previous| previous.hash));
        // Raft would skip the entries that this log seems to have already, so their hashes are compared too.
        let last = self.last();
        let overlap = message.entries.iter().take_while(|entry| entry.index <= last);
        let overlap = overlap.map(|entry| {
            chain = chain.then(&entry.data);
            let (index, term, hash) = (entry.index, entry.term, chain.0);
            EntryHash { index, term, hash }
        });
        raft.hash
            .into_iter()
            .chain(overlap)
            .any(|theirs| self.differ_at(&theirs))
            || (of_append(message).iter()).any(|span| self.ancestry.has_other_use_of_term(span))
    }
}

/// Returns the spans that an append carries. Other messages have none.
pub(crate) fn of_append(message: &Message) -> Vec<Span> {
    match message.msg_type {
        MessageType::MsgAppend => Ancestry::decode(&message.context).unwrap_or_default().0,
        _ => Vec::new(),
    }
}

/// Returns true if the context of a leader's later append has all the spans that an earlier one has. That is the case
/// if both begin with the same span.
pub(crate) fn covers(later: &Message, earlier: &Message) -> bool {
    later.context.get(..START_BYTES) == earlier.context.get(..START_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_storage::log::effects::{self, Effect};
    use proptest::prelude::*;

    /// Each entry is a term and the value that it puts. One with the value 0 is empty.
    fn entries(log: &[(u64, u8)]) -> Vec<Entry> {
        let entry = |(&(term, value), index): (&(u64, u8), u64)| {
            let mut entry = Entry::default();
            (entry.term, entry.index) = (term, index);
            if value != 0 {
                let (key, value) = (Bytes::from_static(b"k"), Bytes::from(vec![value]));
                let (term, effects) = (Term(term), vec![Effect::Put { key, value }]);
                entry.data = effects::Entry { term, effects }.encode();
            }
            entry
        };
        log.iter().zip(1..).map(entry).collect()
    }

    fn of(log: &[(u64, u8)]) -> Fingerprints {
        let mut known = Fingerprints::default();
        known.append(&entries(log));
        known
    }

    fn append_after(log: &[(u64, u8)], index: usize) -> RaftMessage {
        let mut message = Message::default();
        message.msg_type = MessageType::MsgAppend;
        message.context = of(log).encode_since(index as u64);
        message.entries = entries(log).split_off(index).into();
        (message.index, message.log_term) = (index as u64, log[index - 1].0);
        RaftMessage {
            message,
            last_index: log.len() as u64,
            hash: of(log).hash_at(index as u64),
            ..RaftMessage::default()
        }
    }

    #[test]
    fn a_fork_inside_a_section_is_recognised_wherever_the_append_starts() {
        let reverted = [(1, 0), (1, 1), (1, 7), (1, 3), (1, 8), (2, 0)];
        let own = of(&[(1, 0), (1, 1), (1, 2), (1, 3)]);
        assert!((2..=4).all(|index| own.contradict(&append_after(&reverted, index))));
    }

    #[test]
    fn entries_that_another_term_replaces_are_no_fork() {
        let successor = [(1, 0), (1, 1), (2, 0), (2, 7), (2, 8)];
        let own = of(&[(1, 0), (1, 1), (1, 2), (1, 3)]);
        assert!(!(1..=5).any(|index| own.contradict(&append_after(&successor, index))));
    }

    #[test]
    fn an_append_from_another_use_of_a_term_is_recognised_wherever_it_starts() {
        let restored = [(1, 1), (2, 0), (2, 7), (2, 8), (3, 0), (3, 9)];
        for own_value in [0, 5] {
            let own = of(&[(1, 1), (2, 0), (2, own_value)]);
            assert!((1..=3).all(|index| own.contradict(&append_after(&restored, index))));
        }
    }

    #[test]
    fn the_context_keeps_its_encoding() {
        let hash = u64::from_le_bytes(*blake3::hash(b"k\x07").as_bytes().first_chunk().unwrap());
        let spans = [2, 2, 4, hash, 1, 2, 5, 5, 0, 2].map(u64::to_le_bytes).concat();
        let log = [(1, 1), (2, 0), (2, 7), (2, 8), (2, 0)];
        assert_eq!(of(&log).encode_since(3), [&[2], &spans[..]].concat());
    }

    #[test]
    fn a_later_context_covers_an_earlier_one_of_the_same_section() {
        let log = [(1, 0), (1, 1), (1, 0), (1, 2)];
        let earlier = append_after(&log[..2], 1).message;
        assert!(covers(&append_after(&log, 2).message, &earlier));
        assert!(!covers(&append_after(&log, 3).message, &earlier));
    }

    proptest! {
        /// The follower has seen any ranges of the leader's log, with gaps and repetitions.
        #[test]
        fn one_log_never_contradicts_itself(
            steps in prop::collection::vec((0_u64..2, 0_u8..4), 20),
            ranges in prop::collection::vec((0_usize..20, 0_usize..20), 1..4),
            after in 1_usize..=20,
        ) {
            let mut term = 1;
            let log = Vec::from_iter(steps.iter().map(|(step, value)| { term += step; (term, *value) }));
            let mut own = Fingerprints::default();
            for (start, count) in ranges {
                own.append(&entries(&log)[start..log.len().min(start + count)]);
                prop_assert!(!own.contradict(&append_after(&log, after)));
            }
        }
    }
}
