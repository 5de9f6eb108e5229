//! Rejects messages that a healthy peer never sends. raft-rs would trust them or panic.

use super::{Core, TERM_MAX};
use crate::raft::memory_log::OldEntries;
use crate::raft::wire::RaftMessage;
use holdfast_storage::types::NUMBER_MAX;
use raft::eraftpb::{Message, MessageType};

impl<O: OldEntries> Core<O> {
    /// Returns false for a message that no correct peer could have sent.
    pub(super) fn is_plausible(&self, message: &Message) -> bool {
        let log = &self.node.raft.raft_log;
        let current = message.term == self.term();
        // To raft-rs, term 0 marks a local message. Holdfast never requests snapshots or sets priorities.
        let unused = message.request_snapshot != 0 || message.priority != 0;
        if message.term == 0 || message.term > TERM_MAX || unused {
            return false;
        }
        // raft-rs adds to these numbers, so they must not be close to overflow.
        let numbers = [
            message.index,
            message.log_term,
            message.commit,
            message.commit_term,
            message.reject_hint,
        ];
        if numbers.iter().any(|number| *number >= NUMBER_MAX) {
            return false;
        }
        match message.msg_type {
            MessageType::MsgAppend => self.is_plausible_append(message),
            // The leader never sends a commit index beyond what this node has confirmed.
            MessageType::MsgHeartbeat => message.commit <= log.last_index(),
            // A peer cannot accept entries that its leader does not have.
            MessageType::MsgAppendResponse => {
                !current || !self.is_leader() || message.reject || message.index <= log.last_index()
            }
            // This message would end the leadership without ending the lease.
            MessageType::MsgTransferLeader => false,
            // Only the leader may tell this node to campaign.
            MessageType::MsgTimeoutNow => !current || message.from == self.node.raft.leader_id,
            _ => true,
        }
    }

    /// Returns true if the message proves that the sender's log has forked from this one.
    ///
    /// The fingerprints normally show that, but a message may have no hash. A current leader has every committed
    /// entry, so an append that gives one of them another term is proof too.
    pub(crate) fn proves_fork(&self, raft: &RaftMessage) -> bool {
        let log = &self.node.raft.raft_log;
        let message = &raft.message;
        let previous = std::iter::once((message.index, message.log_term));
        let entries = previous.chain(message.entries.iter().map(|entry| (entry.index, entry.term)));
        let differs = |(index, term): (u64, u64)| term != 0 && self.term_at(index).is_some_and(|own| own != term);
        let is_current_append = message.msg_type == MessageType::MsgAppend && message.term >= self.term();
        self.fingerprints.contradict(raft)
            || (is_current_append && entries.take_while(|(index, _)| *index <= log.committed).any(differs))
    }

    /// Returns true if the entries are consecutive and none of them contradicts a committed entry.
    fn is_plausible_append(&self, message: &Message) -> bool {
        let log = &self.node.raft.raft_log;
        // raft-rs reports term 0 beyond the end of the log, and would take that for a match.
        if message.log_term == 0 && message.index > 0 {
            return false;
        }
        let mut previous_term = message.log_term;
        let mut previous_index = message.index;
        message.entries.iter().all(|entry| {
            // No entry has term 0. Beyond the end of the log, raft-rs would take such an entry for one that it has.
            let follows = entry.term >= previous_term.max(1)
                && entry.term <= message.term
                && Some(entry.index) == previous_index.checked_add(1);
            previous_term = entry.term;
            previous_index = entry.index;
            // Compacted entries cannot be compared. raft-rs does not treat them as conflicts either.
            let agrees =
                entry.index > log.committed || log.term(entry.index).is_ok_and(|term| term == 0 || term == entry.term);
            follows && (agrees || message.term < self.term())
        })
    }
}
