//! Merges consecutive appends to a peer into one message. raft-rs creates a message for each proposal, but a frame, its
//! response and their wake-ups cost as much for one entry as for a hundred.

use crate::raft::wire::{PeerMessage, RaftMessage};
use raft::eraftpb::{Message, MessageType};

/// The most entries in a merged message. The limit is needed because the size is recomputed at each merge.
const ENTRIES_MAX: usize = 128;

/// The most bytes in a merged message. A peer processes only complete messages, and heartbeats wait behind them.
const BYTES_MAX: u64 = 256 << 10;

/// Adds the entries to the last message for the same peer in `send`. Returns the message if it cannot be merged.
pub(super) fn join(send: &mut [(u64, PeerMessage)], mut message: Message) -> Option<Message> {
    let before = send.iter_mut().rev().find(|(to, _)| *to == message.to);
    let Some((_, PeerMessage::Raft(RaftMessage { message: before, .. }))) = before else {
        return Some(message);
    };
    // A follower drops a whole message that starts before its commit index, so retransmitted entries need a separate
    // message.
    let is_joined = message.commit <= before.index && extend(before, &mut message);
    (!is_joined).then_some(message)
}

/// Moves the entries of `next` to the end of `before`, and returns false if they do not follow it or do not fit.
pub(crate) fn extend(before: &mut Message, next: &mut Message) -> bool {
    let end = before.entries.last().map(|entry| (entry.term, entry.index));
    let follows = before.msg_type == MessageType::MsgAppend
        && next.msg_type == MessageType::MsgAppend
        && before.term == next.term
        && end == Some((next.log_term, next.index));
    if !follows
        || before.entries.len() + next.entries.len() > ENTRIES_MAX
        || data_bytes(before) + data_bytes(next) > BYTES_MAX
    {
        return false;
    }
    before.entries.extend(next.take_entries().into_vec());
    before.commit = next.commit;
    true
}

/// Returns the size of the data in the message's entries.
fn data_bytes(message: &Message) -> u64 {
    message.entries.iter().map(|entry| entry.data.len() as u64).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use raft::eraftpb::Entry;

    /// Builds a leader's append message, which has either further entries or only a commit index.
    fn append(to: u64, after: u64, commit: u64, sizes: &[usize]) -> Message {
        let mut message = Message::default();
        message.msg_type = MessageType::MsgAppend;
        (message.to, message.term, message.log_term, message.index) = (to, 1, 1, after);
        message.commit = commit;
        let entry = |(index, len): (u64, &usize)| {
            let mut entry = Entry::default();
            (entry.term, entry.index, entry.data) = (1, index, vec![1; *len].into());
            entry
        };
        message.entries = (after + 1..).zip(sizes).map(entry).collect::<Vec<_>>().into();
        message
    }

    fn send(messages: Vec<Message>) -> Vec<Message> {
        let mut send = Vec::new();
        for message in messages {
            if let Some(message) = join(&mut send, message) {
                let to = message.to;
                let raft = RaftMessage {
                    message,
                    ..RaftMessage::default()
                };
                send.push((to, PeerMessage::Raft(raft)));
            }
        }
        let message = |(_, sent)| match sent {
            PeerMessage::Raft(raft) => raft.message,
            _ => unreachable!("only these were sent"),
        };
        send.into_iter().map(message).collect()
    }

    #[test]
    fn consecutive_appends_become_one_message_per_peer() {
        let to_both = |after| [append(2, after, 0, &[10]), append(3, after, 0, &[10])];
        let sent = send((0..50).flat_map(to_both).collect());
        assert_eq!(sent.len(), 2);
        for message in sent {
            assert_eq!((message.entries.len(), message.index, message.commit), (50, 0, 0));
        }
    }

    #[test]
    fn a_heartbeat_a_new_term_or_a_commit_prevents_merging() {
        let first = append(2, 5, 5, &[1]);
        let mut heartbeat = append(2, 0, 0, &[]);
        heartbeat.msg_type = MessageType::MsgHeartbeat;
        assert_eq!(send(vec![first.clone(), heartbeat, append(2, 6, 5, &[1])]).len(), 3);
        let mut later = append(2, 6, 5, &[1]);
        later.term = 2;
        assert_eq!(send(vec![first.clone(), later]).len(), 2);
        // The first message is a retransmission, and a peer that already has it would drop both.
        assert_eq!(send(vec![first, append(2, 6, 6, &[1])]).len(), 2);
    }

    proptest! {
        /// A peer gets the same entries in the same order for any input, including gaps and repetitions.
        #[test]
        fn merging_preserves_the_entries_and_their_order(steps in prop::collection::vec((2_u64..4, 0_u64..6, 0_u64..10, prop::collection::vec(0_usize..100_000, 0..4)), 0..40)) {
            let mut next = [0; 4];
            let mut messages = Vec::new();
            for (to, jump, behind, sizes) in steps {
                let after = next[to as usize] + jump / 5;
                next[to as usize] = after + sizes.len() as u64;
                messages.push(append(to, after, after.saturating_sub(behind), &sizes));
            }
            let all = |messages: &[Message], to: u64| -> Vec<Entry> {
                let own = messages.iter().filter(|message| message.to == to);
                own.flat_map(|message| message.entries.to_vec()).collect()
            };
            let sent = send(messages.clone());
            for to in 2..4 {
                prop_assert_eq!(all(&sent, to), all(&messages, to));
            }
            for message in &sent {
                let entries = message.entries.iter().map(|entry| entry.index);
                prop_assert!(entries.eq(message.index + 1..=message.index + message.entries.len() as u64), "a gap");
                prop_assert!(data_bytes(message) <= BYTES_MAX || messages.contains(message), "too large");
            }
        }
    }
}
