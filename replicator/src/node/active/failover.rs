//! Carries out what `holdfast_health::placement::place` decides about where the PBX runs: a leader takes the active
//! role, passes the leadership on, or moves the role to a standby. This module also withdraws a node from the cluster.
//!
//! `findings` collects the facts for that decision. A *finding* is one fault or drawback of a node, and the worst one
//! determines the node's *grade*. A lower grade is better. docs/internals/placement.md has the rules.

use crate::node::role::Role;
use crate::node::{Node, SwitchoverError};
use crate::raft::released;
use holdfast_health::catalog::{Finding, Grade};
use holdfast_health::placement::{self, Action, Facts, History, Reason, place};
use holdfast_proto::stream;
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;

/// The pause after a switchover that has failed.
const RETRY_MS: u64 = 30_000;
/// A node that has yielded to a higher priority does not do so again for this long. It exceeds a failed transfer and
/// the next election.
const YIELD_AGAIN_MS: u64 = 60_000;

/// The recent moves of the active role in which this node has taken part. They keep the role from moving in circles.
#[derive(Default)]
pub(in crate::node) struct Moves {
    /// The previous active node's finding for which the role came here, and when it came.
    pub(super) came_for: Option<(Finding, u64)>,
    /// When this node last began to give the role back to a node with a higher priority.
    failback_ms: Option<u64>,
    /// After an election, this node does not pass the leadership to a node of the same grade before this time.
    next_yield_ms: u64,
    /// No automatic switchover begins before this time.
    retry_at_ms: u64,
}

impl Moves {
    /// Returns the recent moves as `place` expects them, with ages in place of times.
    pub(super) fn history(&self, now_ms: u64) -> History {
        History {
            last_move: self
                .came_for
                .map(|(finding, at_ms)| (finding, now_ms.saturating_sub(at_ms))),
            last_failback: self.failback_ms.map(|at_ms| now_ms.saturating_sub(at_ms)),
        }
    }

    pub(super) fn may_yield(&self, now_ms: u64) -> bool {
        now_ms >= self.next_yield_ms
    }

    pub(super) fn retry_in_ms(&self, now_ms: u64) -> u64 {
        self.retry_at_ms.saturating_sub(now_ms)
    }

    /// Prevents an automatic switchover before this time.
    pub(super) fn postpone(&mut self, until_ms: u64) {
        self.retry_at_ms = self.retry_at_ms.max(until_ms);
    }

    /// Starts the pause after a switchover that has failed, or clears it after one that has succeeded.
    pub(super) fn note_outcome(&mut self, has_moved: bool, now_ms: u64) {
        self.retry_at_ms = if has_moved { 0 } else { now_ms + RETRY_MS };
    }
}

impl<D: Disk, M: Meta> Node<D, M> {
    /// Decides who takes the active role while this node leads without it. Returns the facts of the decision if this
    /// node is to take it. If a peer is to take it, the leadership is transferred there.
    ///
    /// This also runs while a lost role is being fenced, which a stalled disk can delay indefinitely.
    pub(super) fn fill_vacancy(&mut self) -> Option<Facts> {
        if self.has_role() || !self.core.is_leader() || self.core.is_transferring() {
            return None;
        }
        self.observe_nodes();
        let facts = self.placement_facts();
        let Action::Start { on } = place(&facts).action else {
            return None;
        };
        if on.id() == self.config.id.0 {
            return Some(facts);
        }
        // Transfer only to a peer that has reported that it follows this node. One that has just died still seems
        // present.
        if self.core.is_followed_by(on.id()) {
            let own_findings = self.own_findings();
            // With equal grades, this node yields only because of its priority.
            if own_findings.grade() == facts.findings(on).grade() {
                self.moves.next_yield_ms = self.now.boot_ms + YIELD_AGAIN_MS;
            }
            let why = own_findings
                .worst()
                .map_or("its priority is lower".into(), |finding| self.describe(finding));
            self.transfer_leadership(on, why, &facts);
        }
        None
    }

    /// Decides whether the active role stays on this node, and starts the move if it does not. The node calls this at
    /// each tick.
    pub(in crate::node) fn keep_or_move_role(&mut self) {
        if !self.has_role() || !self.core.is_leader() || self.core.is_transferring() || self.switchover.is_some() {
            return;
        }
        let now_ms = self.now.boot_ms;
        let facts = self.placement_facts();
        let decision = place(&facts);
        let is_active = matches!(self.role, Role::Active { .. });
        if is_active && self.own_findings().grade() < Grade::Failed {
            self.served_ms = now_ms;
        }
        let Action::Move { to } = decision.action else {
            return;
        };
        let reason = decision.reason;
        let why = match reason {
            Reason::Fault(finding) => self.describe(finding),
            _ => released::sentence(reason).to_owned(),
        };
        // A graceful switchover needs a mount and a stable lease. Without them there is no service that it could
        // preserve.
        let is_abrupt = match self.role {
            Role::Promoting { .. } => reason != Reason::Failback,
            _ => reason == Reason::Fault(Finding::LateAnswers),
        };
        if is_abrupt {
            self.transfer_leadership(to, why, &facts);
            self.lose_role();
        } else if is_active {
            tracing::warn!(why, "the active role moves to another node");
            if reason == Reason::Failback {
                self.moves.failback_ms = Some(now_ms);
            }
            // Count the switchover as failed until it succeeds, so that the pause applies however it ends.
            let has_moved = false;
            self.moves.note_outcome(has_moved, now_ms);
            self.begin_switchover(to, why, facts, None);
        }
    }

    /// Returns one of this node's findings as the reason of a handover, with the details that only this node has.
    fn describe(&self, finding: Finding) -> String {
        let details = match finding {
            Finding::Halted => self.halted.clone(),
            Finding::SlowDisk | Finding::DiskStalled | Finding::DiskFull | Finding::DiskUnreadable => {
                self.disk_trouble.as_ref().map(|trouble| trouble.fault.to_string())
            }
            _ => None,
        };
        details.unwrap_or_else(|| released::sentence(Reason::Fault(finding)).to_owned())
    }

    /// Returns the standby that would take over, if its grade is better than this one.
    pub(super) fn successor(&self, better_than: Grade) -> Option<placement::Node> {
        let decision = place(&self.placement_facts());
        let is_wanted = |to: &placement::Node| to.id() != self.config.id.0 && decision.grades[to.index()] < better_than;
        decision.successors.iter().copied().find(is_wanted)
    }

    /// Transfers the leadership without a switchover, and so without a confirmation that the virtual IP is released. If
    /// this node has just won an election and has not served, the message lets its successor continue the same failover
    /// (see `raft::core::relay`).
    fn transfer_leadership(&mut self, to: placement::Node, reason: String, facts: &Facts) {
        let now_ms = self.now.boot_ms;
        let heard_ms = self.previous_leader_heard_ms;
        let relay = self.core.relay(now_ms, self.config.vip_wait_ms);
        let handover = stream::Handover {
            term: self.core.term(),
            vip_released: false,
            outage_ms: if relay.is_some() && heard_ms > 0 {
                now_ms.saturating_sub(heard_ms)
            } else {
                0
            },
            reason,
            relay,
            facts: serde_json::json!(facts).to_string(),
        };
        let messages = self.core.transfer(to.id(), &handover);
        self.send(messages);
    }

    /// Leaves the cluster until the next start, because this node's disk has failed or its store is obsolete. To the
    /// peers the node is dead from here on. It stays reachable for status.
    pub(in crate::node) fn withdraw(&mut self, why: String) {
        if self.withdrawn {
            return;
        }
        tracing::error!(why, "this node has left the cluster; the other nodes continue");
        self.halted = Some(why.clone());
        self.observe_nodes();

        // Transfer the leadership first, which saves the peers the election timeout. The core's messages are sent here,
        // because a withdrawn node runs no more rounds.
        if self.core.is_leader()
            && let Some(to) = self.successor(Grade::Unable)
        {
            // This saves the others the election timeout.
            self.transfer_leadership(to, why.clone(), &self.placement_facts());
            let last_messages = self.core.output().send;
            self.send(last_messages);
        }

        // The switchover is ended before the role, so that its caller learns the real reason.
        self.withdrawn = true;
        if let Some(switchover) = self.switchover.take() {
            switchover.finish(Err(SwitchoverError::Withdrawn(why)));
        }
        // Stop answering now. A successor may serve soon, and no later round would update the gate.
        self.shared.gate.set_lease(0);
        self.lose_role();
        self.publish_now();
    }
}
