//! Tells two uses of one term apart before a follower accepts entries.
//!
//! Raft takes two entries with the same index and term for equal, but nodes that were restored from backups can use a
//! term again. Each append therefore carries the end of the sender's ancestry in its context, which raft-rs does not use.
//! It comes from the log, because neither side may have applied the entries that differ.

use bytes::Bytes;
use holdfast_storage::store::ancestry::{Ancestry, Span};
use holdfast_storage::types::{LogIndex, Term};
use raft::eraftpb::{Entry, Message, MessageType};

/// A context begins with its version, and the term and first index of its first span.
const START_BYTES: usize = 17;

/// The ancestry of all entries, including those that are not committed.
#[derive(Default)]
pub(crate) struct Fingerprints(pub(crate) Ancestry);

impl Fingerprints {
    /// Records entries that were added to the log, or have replaced others.
    pub(crate) fn append<'a>(&mut self, entries: impl IntoIterator<Item = &'a Entry>) {
        for entry in entries {
            self.0.append(LogIndex(entry.index), Term(entry.term), &entry.data);
        }
    }

    /// Returns the context of an append whose entries follow this index.
    pub(crate) fn encode_since(&self, index: u64) -> Bytes {
        let Ancestry(spans) = &self.0;
        Ancestry::encode(&spans[spans.partition_point(|span| span.last.0 < index)..])
    }

    /// Returns true if the message is an append from a log in which some term was used differently.
    pub(crate) fn contradict(&self, message: &Message) -> bool {
        let theirs = of_append(message);
        let differs = |known: &Self| theirs.iter().any(|span| known.0.has_other_use_of_term(span));
        let Some(tip) = self.0.tip().filter(|tip| tip.section != 0 && tip.fingerprint == 0) else {
            return differs(self);
        };
        // This log may have entries that change nothing where the sender's log has the section's first change.
        let mut extended = Self(Ancestry(vec![tip]));
        let is_new = |entry: &&Entry| entry.term == tip.term.0 && entry.index > tip.last.0;
        extended.append(message.entries.iter().filter(is_new));
        differs(self) || differs(&extended)
    }
}

/// Returns the spans that an append carries. Other messages and older releases have none.
pub(crate) fn of_append(message: &Message) -> Vec<Span> {
    match message.msg_type {
        MessageType::MsgAppend => Ancestry::decode(&message.context).unwrap_or_default().0,
        _ => Vec::new(),
    }
}

/// Returns true if the context of a leader's later append has all that an earlier one has.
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

    fn append_after(log: &[(u64, u8)], index: usize) -> Message {
        let mut message = Message::default();
        message.msg_type = MessageType::MsgAppend;
        message.context = of(log).encode_since(index as u64);
        message.entries = entries(log).split_off(index).into();
        message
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
        let earlier = append_after(&log[..2], 1);
        assert!(covers(&append_after(&log, 2), &earlier));
        assert!(!covers(&append_after(&log, 3), &earlier));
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
                own.append(entries(&log).iter().skip(start).take(count));
                prop_assert!(!own.contradict(&append_after(&log, after)));
            }
        }
    }
}
