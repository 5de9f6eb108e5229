//! Decides who may campaign and who may get a vote. It adds rules that raft-rs lacks for unclean shutdowns, leases that
//! may still be valid, and suspended roles.
//!
//! The header of `raft::core` explains "promise", "silent", "present", "suspended" and "hold". `raft::unclean_start`
//! has the rules behind `Permission`.

use super::standby::state_if_present;
use super::{Core, HERE_MS, Peer};
use crate::raft::memory_log::OldEntries;
use crate::raft::released;
use crate::raft::unclean_start::{Permission, Position};
use holdfast_health::catalog::{Finding, Findings, Grade, Rule};
use raft::eraftpb::{Message, MessageType};
use raft::{CAMPAIGN_PRE_ELECTION, INVALID_ID, StateRole};

impl<O: OldEntries> Core<O> {
    /// Returns true if this request for a vote or pre-vote may reach raft-rs, which then applies Raft's own rules.
    pub(super) fn may_vote_for(&mut self, request: &Message) -> bool {
        // A campaign that the leader has asked for overrides the promise, because that leader has ended its lease
        // first.
        let forced = request.context.as_ref() == b"CampaignTransfer";
        if self.is_promised_only_to(request) {
            // The last leader itself asks for the vote. raft-rs would ignore the request for as long as it knows a
            // leader.
            self.node.raft.leader_id = INVALID_ID;
        } else if self.abstains() && !forced {
            return false;
        }
        let candidate = Position {
            term: request.log_term,
            index: request.index,
        };
        if request.msg_type == MessageType::MsgRequestVote {
            self.note_possible_loss(self.permits(candidate));
        }
        self.may_elect(candidate)
    }

    /// Records, before a vote is given or requested, whether the winner may lack entries that were received.
    pub(super) fn note_possible_loss(&mut self, permission: Permission) {
        let another_crashed = || {
            let mut states = self.peers.values().filter_map(|peer| peer.state);
            // If the active node is still present, it has everything that it acknowledged.
            let is_suspended = |peer: &Peer| peer.state.is_some_and(|state| state.suspended);
            states.any(|state| state.forgetful) && !self.present_peers().any(is_suspended)
        };
        match permission {
            Permission::DurableAlone => {
                self.durable_alone_ms.get_or_insert(self.now_ms);
            }
            Permission::All if self.unclean_start.is_some() && another_crashed() => {
                self.crashed_together_ms.get_or_insert(self.now_ms);
            }
            Permission::All | Permission::No => {}
        }
    }

    /// Returns true if no rule keeps this node from starting an election.
    pub(super) fn may_campaign(&self) -> bool {
        !self.abstains()
            && !self.yields_to_suspended_peer()
            && !self.would_end_hold_in_vain()
            && self.may_elect(self.position())
            && self.survivor_allows_campaign()
    }

    /// Returns true if a peer may be holding its PBX, and a victory of this node would let no node serve. Any other
    /// leader ends a hold, because it discards the entries that the holding node has only sequenced.
    pub(super) fn would_end_hold_in_vain(&self) -> bool {
        // The rule applies only if a hold is configured, and only to a node that cannot serve.
        let can_serve = |findings: Findings| findings.without(&[Finding::Starting]).grade() < Grade::Unable;
        if self.hold_ms == 0 || self.suspended || self.survivor().is_some() || can_serve(self.placement.findings) {
            return false;
        }

        // No hold is left to protect once its time is over, or once the leader's daemon has exited.
        let held_from_ms = self.leader_heard_ms.max(self.started_ms) + self.config.lease_ms + self.grace_ms;
        if self.now_ms >= held_from_ms + self.hold_ms || self.has_leader_exited() {
            return false;
        }
        let own = self.position();
        let mut may_hold = false;
        for (id, peer) in &self.peers {
            match state_if_present(peer, self.now_ms) {
                // A leader that has just been cut off still seems present.
                Some(state) if state.leader == *id && !state.suspended => may_hold = true,
                Some(state) => {
                    // The election is useful if this peer could serve afterwards. A suspended peer can win without this
                    // node's help, unless its log is behind.
                    let needs_this_log = (state.last_term, state.last_index) < (own.term, own.index);
                    if can_serve(released::findings(&state)) && (!state.suspended || needs_this_log) {
                        return false;
                    }
                    may_hold |= state.suspended;
                }
                // Nothing is known about a peer that is not present.
                None => may_hold = true,
            }
        }
        may_hold
    }

    /// Returns true while this node neither votes nor campaigns, because of a promise or a head start (see `outage`).
    fn abstains(&self) -> bool {
        self.ticks < self.silent_until_tick || self.gives_head_start()
    }

    /// Asks for pre-votes without waiting for the election timeout, if this node knows that the term has no leader any
    /// more. A pre-vote changes no term, and each peer still keeps its own promise.
    pub(super) fn campaign_early(&mut self) {
        let is_due = self.is_in_fast_election() || self.wants_to_resume();
        if !is_due || self.role() == StateRole::Candidate || self.leader().is_some() || !self.may_campaign() {
            return;
        }
        if self.role() == StateRole::Follower {
            self.campaign_ms = self.now_ms;
        }
        self.campaign_permission = self.permits(self.position());
        self.node.raft.campaign(CAMPAIGN_PRE_ELECTION);
        self.after_step();
    }

    /// Returns true while this node leaves the election to a peer with a suspended role. If that peer is heard but
    /// cannot win, it delays the election by no more than one grace period, or one lease if that is longer.
    fn yields_to_suspended_peer(&self) -> bool {
        let patience_ms = self.grace_ms.max(self.config.lease_ms);
        self.knows_suspended_peer()
            && self
                .yields_since_ms
                .is_none_or(|since| self.now_ms < since + patience_ms)
    }

    /// Starts or clears the timer of `yields_to_suspended_peer`. The timer runs only while this node could otherwise
    /// campaign.
    pub(super) fn note_yielding(&mut self) {
        let yields = self.knows_suspended_peer() && !self.abstains() && self.may_elect(self.position());
        self.yields_since_ms = yields.then(|| self.yields_since_ms.unwrap_or(self.now_ms));
    }

    /// Returns true if a present peer reports a stalled disk, or a role that is suspended.
    pub(crate) fn is_peer_stalled(&self) -> bool {
        self.present_peers()
            .filter_map(|peer| peer.state)
            .any(|state| state.disk_stalled || state.suspended)
    }

    /// Returns true if both peers are present with working disks, and one of them would serve.
    pub(crate) fn could_peers_continue(&self) -> bool {
        let states: Vec<_> = self.present_peers().filter_map(|peer| peer.state).collect();
        states.len() == self.peers.len()
            && states.iter().all(|state| !state.disk_stalled)
            && states
                .iter()
                .any(|state| released::findings(state).grade() < Grade::Broken)
            && self.survivor().is_none()
    }

    /// Returns true if a present peer has a suspended role and all of this node's entries. If it wins again, its PBX
    /// continues undisturbed.
    fn knows_suspended_peer(&self) -> bool {
        let own = self.position();
        let should_resume = |peer: &Peer| {
            peer.reached
                && peer.state.is_some_and(|state| {
                    state.suspended
                        && is_worth_resuming(released::findings(&state))
                        && (state.last_term, state.last_index) >= (own.term, own.index)
                })
        };
        !self.suspended && self.present_peers().any(should_resume)
    }

    /// Returns the peers whose last state message is recent.
    fn present_peers(&self) -> impl Iterator<Item = &Peer> {
        self.peers
            .values()
            .filter(|peer| peer.heard_ms + HERE_MS >= self.now_ms)
    }

    /// Returns true if this node may help to elect a candidate whose log ends at this position. The candidate may be
    /// this node.
    fn may_elect(&self, candidate: Position) -> bool {
        if (candidate.index == 0 && !self.permits_bootstrap()) || self.is_sync_backlog_full() {
            return false;
        }
        self.permits(candidate) != Permission::No
    }

    /// Returns true if a node with an empty log may lead, and so create a file system. `node::history::bootstrap` has
    /// the rules.
    fn permits_bootstrap(&self) -> bool {
        !(self.data_elsewhere || self.peer_may_have_data) || (self.may_bootstrap && self.is_bootstrap_confirmed())
    }

    /// Returns true if an operator has confirmed an empty file system on this node, or on a peer that is present.
    pub(crate) fn is_bootstrap_confirmed(&self) -> bool {
        let is_confirmed = |peer: &Peer| peer.state.is_some_and(|state| state.founding_confirmed);
        self.bootstrap_confirmed || self.present_peers().any(is_confirmed)
    }

    /// Applies the rules for an unclean shutdown. A node to which they do not apply gets `Permission::All`.
    pub(super) fn permits(&self, candidate: Position) -> Permission {
        match &self.unclean_start {
            None => Permission::All,
            Some(unclean_start) => {
                unclean_start.permits(self.now_ms, candidate, self.position(), &self.present_peer_positions())
            }
        }
    }

    /// Returns the end of the log of each present peer.
    pub(super) fn present_peer_positions(&self) -> Vec<Position> {
        let position = |peer: &Peer| {
            peer.state.map(|state| Position {
                term: state.last_term,
                index: state.last_index,
            })
        };
        self.present_peers().filter_map(position).collect()
    }

    /// Returns the end of this node's log.
    pub(super) fn position(&self) -> Position {
        Position {
            term: self.node.raft.raft_log.last_term(),
            index: self.last(),
        }
    }
}

/// Returns true if a suspended node with these findings is healthy enough for the others to wait for it.
fn is_worth_resuming(findings: Findings) -> bool {
    findings.except(Rule::MayResume).grade() < Grade::Failed
}
