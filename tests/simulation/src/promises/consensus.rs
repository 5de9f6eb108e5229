//! The rules of consensus itself: a term has one leader, at most one lease is valid, a node that has just started does
//! not vote, and no proposal is forwarded. A node may vote at once if its store is new or the leadership is being
//! transferred.

use crate::machine::Machine;
use holdfast_replicator::raft::wire::{PeerMessage, travels};
use raft::eraftpb::MessageType;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Consensus {
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// The terms that began with a leadership transfer.
    transferred: BTreeSet<u64>,
    /// The votes that were granted, as voter, term and candidate.
    votes: BTreeSet<(u64, u64, u64)>,
}

impl Consensus {
    pub fn check<'a>(&mut self, machines: impl Iterator<Item = &'a Machine>, now_us: u64) -> Result<(), String> {
        let mut lease_holder = None;
        for machine in machines {
            let Some(core) = machine
                .replica()
                .map(|replica| replica.core())
                .filter(|core| core.is_leader())
            else {
                continue;
            };
            let leader = *self.leaders.entry(core.term()).or_insert(machine.id);
            if leader != machine.id {
                return Err(format!("n{leader} and n{} both lead term {}", machine.id, core.term()));
            }
            if machine.clock.at_ms(now_us) < core.lease_until_ms()
                && let Some(other) = lease_holder.replace(machine.id)
            {
                return Err(format!("n{other} and n{} both hold a lease", machine.id));
            }
        }
        Ok(())
    }

    pub fn was_led(&self, term: u64) -> bool {
        self.leaders.contains_key(&term)
    }

    pub fn has_voted(&self, voter: u64, term: u64, candidate: u64) -> bool {
        self.votes.contains(&(voter, term, candidate))
    }

    pub fn was_transferred(&self, term: u64) -> bool {
        self.transferred.contains(&term)
    }

    /// Checks a message that a node sends. `is_transfer` is true if the sender's term began with a leadership transfer
    /// in any timeline (a sequence of committed entries; a forced recovery or a restore can begin another). That
    /// matters for a node with an empty store, which votes in the timeline of its peers.
    pub fn sent(&mut self, sender: &Machine, message: &PeerMessage, is_transfer: bool) -> Result<(), String> {
        let (PeerMessage::Raft(raft), Some(replica)) = (message, sender.replica()) else {
            return Ok(());
        };
        let message = &raft.message;
        match message.msg_type {
            kind if !travels(kind) => return Err(format!("n{} sends {kind:?}", sender.id)),
            MessageType::MsgTimeoutNow => drop(self.transferred.insert(message.term + 1)),
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse if !message.reject => {
                if message.msg_type == MessageType::MsgRequestVoteResponse {
                    self.votes.insert((sender.id, message.term, message.to));
                }
                let is_early = replica.ticks <= u64::from(sender.timers.election_ticks);
                let is_forced = self.was_transferred(message.term) || (sender.is_blank && is_transfer);
                if is_early && !replica.started_new && !is_forced {
                    return Err(format!("n{} votes {} ticks after its start", sender.id, replica.ticks));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
