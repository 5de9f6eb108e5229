//! Tells two uses of one term apart before a follower accepts entries.
//!
//! Raft takes two entries with the same index and term for equal, but nodes that were restored from backups can use a
//! term again. Each append therefore carries the fingerprints of its terms in its context, which raft-rs does not use.
//! They come from the log, because neither side may have applied the term's first change yet.

use bytes::{Buf, BufMut, Bytes};
use holdfast_storage::store::ancestry::{Ancestry, Span};
use holdfast_storage::types::{LogIndex, Term};
use raft::eraftpb::{Entry, Message, MessageType};

/// The size of a term and its fingerprint.
const RECORD_BYTES: usize = 16;

/// The ancestry of all entries, including those that are not committed.
#[derive(Default)]
pub(crate) struct Fingerprints(pub(crate) Ancestry);

impl Fingerprints {
    /// Records entries that were added to the log, or have replaced others.
    pub(crate) fn append<'a>(&mut self, entries: impl IntoIterator<Item = &'a Entry>) {
        for entry in entries {
            let data = || Some(entry.data.clone());
            self.0.append(LogIndex(entry.index), Term(entry.term), data);
        }
    }

    /// Returns the context of an append whose entries follow one of this term.
    pub(crate) fn encode_since(&self, term: u64) -> Bytes {
        let mut context = Vec::new();
        for span in self.since(term).iter().filter(|span| span.fingerprint != 0) {
            context.put_u64_le(span.term.0);
            context.put_u64_le(span.fingerprint);
        }
        context.into()
    }

    /// Returns true if the message is an append from a log in which some term began with another change.
    pub(crate) fn contradict(&self, message: &Message) -> bool {
        let (MessageType::MsgAppend, Some(tip)) = (message.msg_type, self.0.tip()) else {
            return false;
        };
        let differs = |known: &Self| {
            message.context.chunks_exact(RECORD_BYTES).any(|mut record| {
                let (term, theirs) = (record.get_u64_le(), record.get_u64_le());
                let own = known.since(term).first();
                own.is_some_and(|own| own.term.0 == term && ![0, theirs].contains(&own.fingerprint))
            })
        };
        if tip.fingerprint != 0 || message.context.is_empty() {
            return differs(self);
        }
        // This log may have entries that change nothing where the sender's log has its first change.
        let Ancestry(spans) = &self.0;
        let mut extended = Self(Ancestry(spans[spans.len().saturating_sub(2)..].to_vec()));
        let is_new = |entry: &&Entry| entry.term == tip.term.0 && entry.index > tip.last.0;
        extended.append(message.entries.iter().filter(is_new));
        differs(self) || differs(&extended)
    }

    fn since(&self, term: u64) -> &[Span] {
        let Ancestry(spans) = &self.0;
        &spans[spans.partition_point(|span| span.term.0 < term)..]
    }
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
        message.context = of(log).encode_since(log[index - 1].0);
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
        let expected = [&2_u64.to_le_bytes()[..], &blake3::hash(b"k\x07").as_bytes()[..8]].concat();
        assert_eq!(of(&[(1, 1), (2, 0), (2, 7), (2, 8), (3, 0)]).encode_since(2), expected);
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
