//! Passes a peer's Raft messages to raft-rs. It first drops those that Holdfast's rules forbid, and afterwards updates
//! the promise, the lease and the election timeout. The header of `raft::core` explains "promise" and "silent".

use super::sections::Section;
use super::{Core, Heartbeat};
use crate::raft::memory_log::OldEntries;
use crate::raft::wire::RaftMessage;
use raft::eraftpb::MessageType;
use raft::{INVALID_ID, StateRole};

impl<O: OldEntries> Core<O> {
    /// Handles one Raft message from a peer.
    pub(super) fn on_raft_message(&mut self, raft: RaftMessage) {
        let RaftMessage {
            mut message,
            sent_at_ms,
            last_index,
            vip_gated,
            ..
        } = raft;
        let from = message.from;
        let term = message.term;
        let kind = message.msg_type;

        // Filter the message first, because raft-rs acts on it at once. To the sender, a dropped message is a lost one.
        match kind {
            _ if !self.is_plausible(&message) || self.ignores_while_alone(kind) => return,
            // The disk has stalled for hours, and the queue of responses that wait for it must not grow further.
            MessageType::MsgHeartbeat if self.is_sync_backlog_full() => return,
            // A delayed message from a leader that has exited must not renew the promise to that leader.
            MessageType::MsgAppend | MessageType::MsgHeartbeat if term == self.term() && self.has_leader_exited() => {
                return;
            }
            // This node is the better successor of a leader that has exited, so it campaigns instead of answering.
            MessageType::MsgRequestPreVote if self.outranks(&message) => return self.campaign_early(),
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote if !self.may_vote_for(&message) => return,
            // This message starts a campaign without `may_campaign`. It is refused after an unclean shutdown, and while
            // a promise from before this start may still hold.
            MessageType::MsgTimeoutNow if self.unclean_start.is_some() || !self.has_settled() => {
                return;
            }
            // The entries do not fit. The leader notices the loss and sends them again until the disk has made room.
            MessageType::MsgAppend if !self.admit_append(&message.entries) => return,
            // `synced_only` applied to the earlier entries, not to these.
            MessageType::MsgAppend => {
                self.synced_only = false;
                self.note_match(&message);
            }
            // This node has not sent that entry yet, and has no hash to compare.
            MessageType::MsgAppendResponse if term == self.term() && message.index > self.fingerprints.last() => return,
            MessageType::MsgHeartbeat => self.limit_commit(&mut message),
            _ => {}
        }

        // raft-rs returns an error for an unknown peer or a stale message, which needs no handling.
        let _ = self.node.step(message);
        self.after_step();
        // The leader has transferred the leadership, and this node now campaigns in the next term.
        if kind == MessageType::MsgTimeoutNow && self.term() > term {
            self.asked_to_lead_term = self.term();
        }

        // Only a message of the current term may renew a promise or a lease. The check follows the step, which may have
        // advanced this node to the message's term.
        if term != self.term() {
            return;
        }
        self.on_vip_gated_flag(from, kind, sent_at_ms, vip_gated);
        match kind {
            MessageType::MsgAppend | MessageType::MsgHeartbeat => {
                self.leader_heard_ms = self.now_ms;
                // This must precede `keep_silent`, because it records when the promises to earlier leaders end.
                self.follow(from);
                if let Some(unclean_start) = &mut self.unclean_start {
                    unclean_start.leader_spoke(term, last_index);
                }
                // raft-rs makes the same promise, but forgets it when any message with a higher term arrives.
                self.keep_silent();
                // The response echoes the heartbeat's send time, from which the leader computes its lease.
                if kind == MessageType::MsgHeartbeat
                    && let Some(peer) = self.peers.get_mut(&from)
                {
                    peer.heartbeat = Heartbeat { term, sent_at_ms };
                }
            }
            MessageType::MsgHeartbeatResponse if self.is_leader() => {
                let promise_ms = self.peers.get(&from).map_or(0, |peer| peer.timing.lease_ms);
                self.lease.answered(term, from, sent_at_ms, promise_ms, self.now_ms);
            }
            _ => {}
        }
    }

    /// Updates the state that depends on the Raft role and the term. Call it after anything that may have changed them.
    pub(super) fn after_step(&mut self) {
        let term = self.term();
        let role = self.role();
        let leader = self.node.raft.leader_id;
        if self.timeout_drawn_for != (term, role, leader) {
            let (was_term, was_role, _) = self.timeout_drawn_for;
            self.timeout_drawn_for = (term, role, leader);
            let shortest_ticks = self.config.election_ticks as usize;
            let extra_ticks = (self.next_random() as usize) % (timeout_spread_ticks(shortest_ticks) + 1);
            self.election_timeout_ticks = shortest_ticks + extra_ticks;

            let has_just_won = role == StateRole::Leader && (was_role != StateRole::Leader || was_term != term);
            if has_just_won {
                self.begin_leadership(term);
            }
            // A pre-vote decides nothing, so a possible loss of entries is recorded only when the node asks for real
            // votes.
            if role == StateRole::Candidate && self.unclean_start.is_some() {
                self.note_possible_loss(self.campaign_permission);
            }
            if role != StateRole::Leader {
                self.own_term_first_index = None;
                self.transfer = None;
                // Stay silent for as long as the lease would have lasted. vip-agent may learn too late that it ended
                // early, and then relies on the previous expiry time.
                if self.lease.until_ms() > self.now_ms {
                    self.keep_silent();
                }
                self.lease.end();
            }
        }

        // raft-rs draws its own timeout from an unseeded generator. Replace it, so that a simulation can be replayed.
        if self.node.raft.randomized_election_timeout() != self.election_timeout_ticks {
            self.node
                .raft
                .set_randomized_election_timeout(self.election_timeout_ticks);
        }
    }

    /// Sets up the state of a leader that has just won the election for `term`.
    fn begin_leadership(&mut self, term: u64) {
        self.lease.begin(term);
        self.led_term = term;
        self.elected_ms = self.now_ms;
        // The lease starts with the first heartbeat, which raft-rs would send only one interval later.
        self.node.ping();
        // raft-rs has just appended the empty entry with which each term begins.
        self.own_term_first_index = Some(self.last());
        self.section = Section::Empty;
        self.role_ended_at_index = 0;
        // The election followed the rules for an unclean shutdown, so this log is now authoritative.
        self.unclean_start = None;
    }

    /// Prevents votes and campaigns for one election timeout, corrected for clock slew.
    pub(super) fn keep_silent(&mut self) {
        let ticks = u64::from(self.config.election_ticks);
        let ticks = ticks + (ticks * self.fast_ppm).div_ceil(1_000_000);
        self.silent_until_tick = self.silent_until_tick.max(self.ticks + ticks);
    }

    /// Steps down after a transfer has timed out. The lease is gone, so this node must be elected again like any other.
    pub(super) fn give_up_failed_transfer(&mut self) {
        let timeout_ticks = u64::from(self.config.election_ticks);
        let has_timed_out = self
            .transfer
            .is_some_and(|transfer| self.ticks > transfer.since_tick + timeout_ticks);
        if has_timed_out {
            self.transfer = None;
            let term = self.term();
            self.node.raft.become_follower(term, INVALID_ID);
        }
    }

    /// Returns the next xorshift64* number, which is reproducible from the seed.
    fn next_random(&mut self) -> u64 {
        self.random ^= self.random >> 12;
        self.random ^= self.random << 25;
        self.random ^= self.random >> 27;
        self.random.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33
    }
}

/// Returns the largest difference between election timeouts, in ticks.
pub(super) fn timeout_spread_ticks(election_ticks: usize) -> usize {
    // A few round trips keep two candidates apart, however long the timeout is.
    (election_ticks / 4).clamp(2, 5)
}
