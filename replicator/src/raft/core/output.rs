//! Produces the core's output: messages to send, data to write and committed entries. It keeps the order "persist, then
//! send".

use super::join::join;
use super::{Core, Held, Output, Persist, STATE_EVERY_MS};
use crate::raft::memory_log::{OldEntries, from_raft};
use crate::raft::wire::{PeerMessage, RaftMessage, travels};
use holdfast_placement::Findings;
use holdfast_proto::stream;
use holdfast_storage::apply::Committed;
use holdfast_storage::log::HardState;
use holdfast_storage::types::{LogIndex, Term};
use raft::Ready;
use raft::eraftpb::{Message, MessageType};

/// One call stops after handing out this many bytes of committed entries. After a crash, all entries after the
/// checkpoint are read from disk, and ticks must not wait for that.
const HAND_OUT: usize = 1 << 20;
/// The peers are told whenever this much more is stored, so that they retain no copies for a node that keeps up.
const STATE_EVERY_BYTES: u64 = 2 << 20;

impl<O: OldEntries> Core<O> {
    /// Takes the output of the events so far. Call it after each batch of events, and again while `more` is set.
    pub fn output(&mut self) -> Output {
        let mut out = Output::default();
        let mut committed = 0;
        self.after_step();
        while self.node.store().broken().is_none() && self.node.has_ready() {
            let ready = self.node.ready();
            let before = out.committed.len();
            self.ready(ready, &mut out);
            self.after_step();
            committed += out.committed[before..]
                .iter()
                .map(|entry| entry.data.len())
                .sum::<usize>();
            if committed >= HAND_OUT {
                out.more = self.node.has_ready();
                break;
            }
        }
        if let Some(last) = out.committed.last() {
            self.node.mut_store().handed_out = last.index.0;
        }
        self.release_unapplied();
        out.fetch = self.take_wanted();
        out.broken = self.node.store().broken();
        self.send_state(&mut out);
        out
    }

    fn ready(&mut self, mut ready: Ready, out: &mut Output) {
        let number = ready.number();
        self.fingerprints.append(ready.entries());
        for message in ready.take_messages() {
            if let Some(message) = join(&mut out.send, message) {
                out.send.push(self.outgoing(message));
            }
        }
        out.committed
            .extend(ready.take_committed_entries().into_iter().map(|entry| Committed {
                index: LogIndex(entry.index),
                term: Term(entry.term),
                data: entry.data,
            }));
        let entries = ready.take_entries();
        if let Some(hs) = ready.hs() {
            self.unsaved = Some(HardState {
                term: Term(hs.term),
                vote: hs.vote,
                commit: LogIndex(hs.commit),
            });
        }
        let needs_sync = ready.must_sync();
        let mut wait = Vec::new();
        for message in ready.take_persisted_messages() {
            self.acknowledge_early(&message, out, &mut wait);
        }
        if needs_sync {
            let hard_state = self.unsaved.take();
            if let Some(hard_state) = hard_state {
                self.saving_terms.push_back((number, hard_state.term.0));
            }
            out.persist.push(Persist {
                number,
                hard_state,
                entries: entries.iter().map(from_raft).collect(),
            });
        }
        self.node.mut_store().append(&entries);
        (self.stepped_bytes, self.compared_until) = (0, 0);
        self.held.push_back(Held {
            number,
            needs_sync,
            messages: wait,
        });
        self.node.advance_append_async(ready);
        if !needs_sync && self.held.len() == 1 {
            out.send.extend(self.release_held(number));
        }
    }

    /// Sends what a follower may report before its sync: that it has received entries, and that it has heard the
    /// leader.
    fn acknowledge_early(&mut self, message: &Message, out: &mut Output, wait: &mut Vec<Message>) {
        match message.msg_type {
            // raft-rs answers an old append with its commit index. The leader must first compare the hash of that entry.
            MessageType::MsgAppendResponse if message.index > self.compared_until => {
                wait.push(message.clone());
            }
            // This response exists only if the prefix check passed and the entries are in the in-memory log. Its term
            // must be durable, so that after a crash a former leader's late messages are not taken for this leader's.
            MessageType::MsgAppendResponse
                if !message.reject && message.term <= self.persisted_term && !self.synced_only =>
            {
                let received = stream::Received {
                    term: message.term,
                    index: message.index,
                };
                match out.send.last_mut() {
                    // The newer acknowledgement covers both.
                    Some((to, PeerMessage::Received(last))) if *to == message.to && last.term == received.term => {
                        last.index = last.index.max(received.index);
                    }
                    _ => out.send.push((message.to, PeerMessage::Received(received))),
                }
                wait.push(message.clone());
            }
            // This response confirms no entries. Its term must be durable, or the node could vote again after a crash.
            MessageType::MsgHeartbeatResponse if message.term <= self.persisted_term => {
                let answer = self.outgoing(message.clone());
                out.send.push(answer);
            }
            _ => wait.push(message.clone()),
        }
    }

    /// Keeps only the last of each run of consecutive append acknowledgements.
    pub(super) fn last_of_each_row(messages: Vec<Message>) -> Vec<Message> {
        let accepts = |message: &Message| message.msg_type == MessageType::MsgAppendResponse && !message.reject;
        let mut kept: Vec<Message> = Vec::new();
        for message in messages {
            match kept.last_mut() {
                Some(last)
                    if accepts(last)
                        && accepts(&message)
                        && (last.to, last.term) == (message.to, message.term)
                        && last.index <= message.index =>
                {
                    *last = message;
                }
                _ => kept.push(message),
            }
        }
        kept
    }

    pub(super) fn outgoing(&self, mut message: Message) -> (u64, PeerMessage) {
        if message.msg_type == MessageType::MsgAppend {
            message.context = self.fingerprints.encode_since(message.index);
        }
        let hash = self.fingerprints.hash_at(match message.msg_type {
            MessageType::MsgAppend | MessageType::MsgAppendResponse => message.index,
            // The node with the longer log then notices a fork before a lease or a vote counts.
            _ => self.fingerprints.last(),
        });
        let to = message.to;
        let sent_at_ms = match message.msg_type {
            MessageType::MsgHeartbeat => self.now_ms,
            MessageType::MsgHeartbeatResponse => {
                let (term, sent_at) = self.peers.get(&to).map(|peer| peer.heartbeat).unwrap_or_default();
                if term == message.term { sent_at } else { 0 }
            }
            _ => 0,
        };
        debug_assert!(
            travels(message.msg_type),
            "{:?} must not leave this node",
            message.msg_type
        );
        (
            to,
            PeerMessage::Raft(RaftMessage {
                vip_gated: self.vip_gated_flag(&message),
                message,
                sent_at_ms,
                hash,
                last_index: self.last(),
            }),
        )
    }

    fn send_state(&mut self, out: &mut Output) {
        let state = stream::NodeState {
            forgetful: self.forgetful.is_some(),
            last_term: self.node.raft.raft_log.last_term(),
            last_index: self.last(),
            boot: self.config.seed,
            leader: self.node.raft.leader_id,
            eligible: self.eligible,
            second_best: self.second_best,
            store_free: self.store_free,
            applied: self.applied,
            stored: self.durable().min(self.committed()),
            lag_bytes: 0,
            suspended: self.suspended,
            disk_stalled: self.disk_stalled,
            history: self.history,
            third_store: 0,
            store_spare: self.store_spare,
            store_headroom: self.store_headroom,
            store_total: self.store_total,
            stop_order: self.stop_order,
            priority: Some(self.priority),
            healthy_replica: self.healthy_replica,
            last_resort: self.last_resort,
            findings: self.findings.map(Findings::bits),
            alone: self.reports_alone(),
            stage: self.stage.into(),
            tip: self.tip,
            hash: self.fingerprints.hash_at(self.last()),
            founding_confirmed: self.founding_confirmed,
            // The node fills these in for each receiver.
            store: 0,
            receiver_store: 0,
            has_forked: false,
            third: None,
        };
        let (sent, at) = &self.state_sent;
        // A change that affects elections is sent at once, and so is a change between full and not full. Everything
        // else waits for the next periodic state message.
        let elects = |of: &stream::NodeState| {
            let fit = (of.findings, of.eligible, of.second_best, of.store_free > 0);
            (of.forgetful, of.leader, of.suspended, of.stage, fit)
        };
        let log = self.node.store();
        let urgent = elects(sent) != elects(&state)
            || log.bytes_after(sent.stored) >= log.bytes_after(state.stored) + STATE_EVERY_BYTES;
        if urgent || self.now_ms >= at + STATE_EVERY_MS {
            for (id, peer) in &self.peers {
                let behind = peer
                    .state
                    .filter(|_| self.is_leader())
                    .map_or(0, |known| self.node.store().bytes_after(known.last_index));
                out.send.push((
                    *id,
                    PeerMessage::State(stream::NodeState {
                        lag_bytes: behind,
                        third: Some(self.report_third(*id)),
                        ..state
                    }),
                ));
            }
            self.state_sent = (state, self.now_ms);
        }
    }
}
