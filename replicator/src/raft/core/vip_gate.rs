//! Decides whether a new leader may skip the wait for the previous VIP (docs/internals/adr/0030-vip-gate.md).
//!
//! A gate is a packet filter with which a node's kernel silences the VIP when the lease ends. Every heartbeat states
//! whether the lease that follows from it will be used only behind a gate. Both nodes that take part in any other lease
//! remember it until its VIP must have expired, and every vote states whether the voter remembers one. The two nodes of
//! an election include one of the two nodes of each earlier lease. If neither remembers an ungated lease, there is
//! none.

use super::Core;
use crate::raft::lease::Lease;
use crate::raft::memory_log::OldEntries;
use raft::eraftpb::{Message, MessageType};

/// What this node remembers about ungated leases, which are those under which a VIP may be used without a gate.
pub(super) struct VipGate {
    /// How long this node's VIP may outlast an ungated lease.
    after_lease_ms: u64,
    /// The heartbeats that this node sends after this time ask for an ungated lease.
    ungated_since_ms: Option<u64>,
    /// The part of this node's lease that follows from heartbeats that asked for an ungated lease.
    ungated_lease: Lease,
    /// The term of `ungated_lease`.
    ungated_lease_term: u64,
    /// An ungated lease in which this node took part may last until this tick.
    ungated_until_tick: u64,
    /// The last time at which an ungated lease in which this node took part may have been valid.
    ungated_ms: Option<u64>,
    /// The last term in which this node got the vote of a peer that remembered no ungated lease.
    gated_vote_term: u64,
}

impl VipGate {
    /// A node has forgotten which leases it granted before its start, so they count as ungated until its silence after
    /// the start ends.
    pub(super) fn new(silent_until_tick: u64, now_ms: u64) -> Self {
        Self {
            after_lease_ms: 0,
            ungated_since_ms: None,
            ungated_lease: Lease::new(0),
            ungated_lease_term: 0,
            ungated_until_tick: silent_until_tick,
            ungated_ms: (silent_until_tick > 0).then_some(now_ms),
            gated_vote_term: 0,
        }
    }

    pub(super) fn tick(&mut self, ticks: u64, now_ms: u64) {
        if ticks <= self.ungated_until_tick {
            self.ungated_ms = Some(now_ms);
        }
    }
}

impl<O: OldEntries> Core<O> {
    /// Records how long this node's VIP may outlast a lease if it has no gate.
    pub fn set_vip_after_lease(&mut self, after_lease_ms: u64) {
        self.vip_gate.after_lease_ms = after_lease_ms;
    }

    /// Records whether this node's agent manages a VIP without a gate, and therefore needs an ungated lease.
    pub fn set_vip_ungated(&mut self, is_ungated: bool) {
        let since = &mut self.vip_gate.ungated_since_ms;
        *since = is_ungated.then(|| since.unwrap_or(self.now_ms));
    }

    /// Returns the end of the part of the lease under which an agent without a gate may hold the VIP.
    pub fn ungated_lease_until_ms(&self) -> u64 {
        self.lease_until_ms().min(self.vip_gate.ungated_lease.until_ms())
    }

    /// Returns true if no lease in which this node took part can have left an ungated VIP.
    pub fn knows_only_gated_vips(&self) -> bool {
        let peer_after_lease_ms = self.peers.values().map(|peer| peer.timing.after_lease_ms);
        let after_ms = peer_after_lease_ms.fold(self.vip_gate.after_lease_ms, u64::max);
        // The quarter covers the drift and the slew of both clocks.
        let remembered_ms = after_ms.saturating_add(after_ms / 4);
        let is_over = |ungated_ms: u64| self.now_ms > ungated_ms.saturating_add(remembered_ms);
        self.vip_gate.ungated_ms.is_none_or(is_over) && self.ticks >= self.vip_gate.ungated_until_tick
    }

    /// Returns true if every VIP of an earlier term is silent from the end of its lease.
    pub(super) fn earlier_vips_are_gated(&self) -> bool {
        self.vip_gate.gated_vote_term == self.term() && self.knows_only_gated_vips()
    }

    /// Returns the `vip_gated` flag for a message that this node sends.
    pub(super) fn vip_gated_flag(&self, message: &Message) -> bool {
        match message.msg_type {
            MessageType::MsgHeartbeat => self.vip_gate.ungated_since_ms.is_none(),
            MessageType::MsgRequestVoteResponse => !message.reject && self.knows_only_gated_vips(),
            _ => false,
        }
    }

    /// Handles the `vip_gated` flag of a message of the current term.
    pub(super) fn on_vip_gated_flag(&mut self, from: u64, kind: MessageType, sent_at_ms: u64, is_gated: bool) {
        let term = self.term();
        let was_ungated = self.vip_gate.ungated_since_ms.is_some_and(|since| sent_at_ms > since);
        match kind {
            // As a follower, this node grants an ungated lease.
            MessageType::MsgHeartbeat if !is_gated => self.remember_ungated_lease(),
            // As a candidate, this node has the vote of a peer that remembers no ungated lease.
            MessageType::MsgRequestVoteResponse if is_gated => self.vip_gate.gated_vote_term = term,
            // As the leader, this node has an answer to a heartbeat that asked for an ungated lease.
            MessageType::MsgHeartbeatResponse if was_ungated && self.is_leader() => {
                let promise_ms = self.peers.get(&from).map_or(0, |peer| peer.timing.lease_ms);
                let lease = &mut self.vip_gate.ungated_lease;
                if self.vip_gate.ungated_lease_term != term {
                    self.vip_gate.ungated_lease_term = term;
                    *lease = Lease::new(self.config.lease_ms);
                    lease.begin(term);
                }
                lease.slow_ppm = self.lease.slow_ppm;
                lease.answered(term, from, sent_at_ms, promise_ms, self.now_ms);
                self.remember_ungated_lease();
            }
            _ => {}
        }
    }

    /// Records that this node takes part in an ungated lease, which may last for one election timeout from now.
    fn remember_ungated_lease(&mut self) {
        let ticks = u64::from(self.config.election_ticks);
        let until_tick = self.ticks + ticks + (ticks * self.fast_ppm).div_ceil(1_000_000);
        self.vip_gate.ungated_until_tick = self.vip_gate.ungated_until_tick.max(until_tick);
        self.vip_gate.ungated_ms = Some(self.now_ms);
    }
}
