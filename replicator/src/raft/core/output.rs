//! Produces the core's output: messages to send, data to write and committed entries. It keeps the order "persist, then
//! send".
//!
//! raft-rs delivers its output in numbered batches of the type `Ready`. Each has messages that may be sent at once, and
//! messages that may be sent only after the batch's entries and hard state are synced.

use super::merge_appends::join;
use super::{Core, Held, Output, Persist, PlacementFacts, STATE_EVERY_MS};
use crate::raft::memory_log::{OldEntries, from_raft};
use crate::raft::released::Flags;
use crate::raft::wire::{PeerMessage, RaftMessage, travels};
use holdfast_proto::stream;
use holdfast_storage::apply::Committed;
use holdfast_storage::log::HardState;
use holdfast_storage::types::{LogIndex, Term};
use raft::Ready;
use raft::eraftpb::{Message, MessageType};

/// One call of `output` stops after it has handed out this many bytes of committed entries. After a crash, all entries
/// after the checkpoint are read from disk, and ticks must not wait for that.
const HAND_OUT_BYTES_MAX: usize = 1 << 20;
/// A state message is sent whenever this many more bytes of entries are committed and durable here. The peers then need
/// not retain copies of bypassed blocks for a node that keeps up (see `node::disk::log_bypass`).
const STATE_EVERY_BYTES: u64 = 2 << 20;

impl<O: OldEntries> Core<O> {
    /// Takes the output of the events so far. Call it after each batch of events, and again while `more` is set.
    pub fn output(&mut self) -> Output {
        let mut out = Output::default();
        let mut handed_out_bytes = 0;
        self.after_step();
        while self.node.store().broken().is_none() && self.node.has_ready() {
            let ready = self.node.ready();
            let before = out.committed.len();
            self.process_ready(ready, &mut out);
            self.after_step();
            handed_out_bytes += out.committed[before..]
                .iter()
                .map(|entry| entry.data.len())
                .sum::<usize>();
            if handed_out_bytes >= HAND_OUT_BYTES_MAX {
                out.more = self.node.has_ready();
                break;
            }
        }

        // Only entries that were handed out may leave memory, so that index is recorded first.
        if let Some(last) = out.committed.last() {
            self.node.mut_store().handed_out = last.index.0;
        }
        self.release_unapplied();
        out.fetch = self.take_wanted();
        out.broken = self.node.store().broken();

        // The state comes last, so that it reflects everything above.
        self.send_state(&mut out);
        out
    }

    /// Adds one `Ready` to the output, and holds back the messages that must wait for its sync.
    fn process_ready(&mut self, mut ready: Ready, out: &mut Output) {
        let number = ready.number();
        // Record the new entries first, because the outgoing messages carry their hashes.
        self.fingerprints.append(ready.entries());

        // These messages need no sync. A leader sends its entries to the peers while it writes them to its own disk.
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

        // A change of only the commit index needs no sync. Such a hard state stays in `unsaved_hard_state` until the
        // next `Persist`.
        let entries = ready.take_entries();
        if let Some(hard_state) = ready.hs() {
            self.unsaved_hard_state = Some(HardState {
                term: Term(hard_state.term),
                vote: hard_state.vote,
                commit: LogIndex(hard_state.commit),
            });
        }
        let needs_sync = ready.must_sync();

        // Votes and confirmations must wait for the sync, or a crash could make this node forget what it has promised.
        let mut after_sync = Vec::new();
        for message in ready.take_persisted_messages() {
            self.acknowledge_early(&message, out, &mut after_sync);
        }
        if needs_sync {
            let hard_state = self.unsaved_hard_state.take();
            if let Some(hard_state) = hard_state {
                self.saving_terms.push_back((number, hard_state.term.0));
            }
            out.persist.push(Persist {
                number,
                hard_state,
                entries: entries.iter().map(from_raft).collect(),
            });
        }

        // raft-rs reads the entries from the in-memory log from here on, although they are not durable yet.
        self.node.mut_store().append(&entries);
        self.stepped_bytes = 0;
        self.compared_until = 0;
        self.held.push_back(Held {
            number,
            needs_sync,
            messages: after_sync,
        });
        self.node.advance_append_async(ready);
        // With nothing to sync and no earlier `Ready` waiting, no call of `on_persisted` would release these messages.
        if !needs_sync && self.held.len() == 1 {
            out.send.extend(self.release_held(number));
        }
    }

    /// Handles a message that raft-rs wants to send only after the sync. A follower may report two things earlier: that
    /// it has received entries, and that it has heard the leader. All other messages are added to `after_sync`.
    fn acknowledge_early(&mut self, message: &Message, out: &mut Output, after_sync: &mut Vec<Message>) {
        match message.msg_type {
            // raft-rs answers an old append with its own commit index, which that append has not shown to match the
            // leader's log. The leader must first compare the hash of that entry, so no `Received` is sent.
            MessageType::MsgAppendResponse if message.index > self.compared_until => {
                after_sync.push(message.clone());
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
                after_sync.push(message.clone());
            }
            // This response confirms no entries. Its term must be durable, or the node could vote again after a crash.
            MessageType::MsgHeartbeatResponse if message.term <= self.persisted_term => {
                let answer = self.outgoing(message.clone());
                out.send.push(answer);
            }
            _ => after_sync.push(message.clone()),
        }
    }

    /// Keeps only the last of each run of consecutive append acknowledgements.
    pub(super) fn merge_append_responses(messages: Vec<Message>) -> Vec<Message> {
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

    /// Adds Holdfast's own fields to a Raft message, and returns it with the id of its receiver.
    pub(super) fn outgoing(&self, mut message: Message) -> (u64, PeerMessage) {
        // The ancestry and the hash let the receiver detect a forked log (see `raft::fingerprints`).
        if message.msg_type == MessageType::MsgAppend {
            message.context = self.fingerprints.encode_since(message.index);
        }
        let hash = self.fingerprints.hash_at(match message.msg_type {
            MessageType::MsgAppend | MessageType::MsgAppendResponse => message.index,
            // Other messages carry the hash of the last entry. The node with the longer log then notices a fork before
            // a lease or a vote counts.
            _ => self.fingerprints.last(),
        });
        let to = message.to;
        // A heartbeat carries its send time, and the response echoes it. The leader's lease starts from that time.
        let sent_at_ms = match message.msg_type {
            MessageType::MsgHeartbeat => self.now_ms,
            MessageType::MsgHeartbeatResponse => {
                let heartbeat = self.peers.get(&to).map(|peer| peer.heartbeat).unwrap_or_default();
                if heartbeat.term == message.term {
                    heartbeat.sent_at_ms
                } else {
                    0
                }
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

    /// Adds a state message for each peer to the output, if one is due. `node::advertise` shows where each value comes
    /// from.
    fn send_state(&mut self, out: &mut Output) {
        let PlacementFacts {
            priority,
            findings,
            stop_order,
            space,
        } = self.placement;
        let flags = Flags::of(findings);
        let state = stream::NodeState {
            forgetful: self.unclean_start.is_some(),
            last_term: self.node.raft.raft_log.last_term(),
            last_index: self.last(),
            boot: self.config.seed,
            leader: self.node.raft.leader_id,
            eligible: flags.eligible,
            second_best: flags.second_best,
            store_free: space.map_or(0, |space| space.free),
            applied: self.applied,
            stored: self.durable().min(self.committed()),
            // This is set for each receiver below.
            lag_bytes: 0,
            suspended: self.suspended,
            disk_stalled: self.disk_stalled,
            history: self.history,
            third_store: 0,
            store_spare: space.map_or(0, |space| space.spare),
            store_headroom: space.map(|space| space.headroom),
            store_total: space.map(|space| space.total),
            stop_order,
            priority,
            healthy_replica: flags.healthy_replica,
            last_resort: flags.last_resort,
            findings: Some(findings.bits()),
            alone: self.reports_alone(),
            stage: self.stage.into(),
            tip: self.tip,
            hash: self.fingerprints.hash_at(self.last()),
            founding_confirmed: self.bootstrap_confirmed,
            // `Node::advertise_stores` fills in the next three and `third_store`. `third` is set below.
            store: 0,
            receiver_store: 0,
            has_forked: false,
            third: None,
        };
        if self.is_state_due(&state) {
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
            self.sent_state = state;
            self.state_sent_ms = self.now_ms;
        }
    }

    /// Returns true if this state must be sent now. A change that affects elections is sent at once, and so is a change
    /// between full and not full. Everything else waits for `STATE_EVERY_BYTES` or `STATE_EVERY_MS`.
    fn is_state_due(&self, state: &stream::NodeState) -> bool {
        let urgent_fields = |state: &stream::NodeState| {
            let fitness = (state.findings, state.eligible, state.second_best, state.store_free > 0);
            (state.forgetful, state.leader, state.suspended, state.stage, fitness)
        };
        let sent = &self.sent_state;
        let log = self.node.store();
        urgent_fields(sent) != urgent_fields(state)
            || log.bytes_after(sent.stored) >= log.bytes_after(state.stored) + STATE_EVERY_BYTES
            || self.now_ms >= self.state_sent_ms + STATE_EVERY_MS
    }
}
