//! Gives the role away when this node is unfit for it, as `Eligibility` decides, and withdraws a node whose disk failed.

use super::eligibility::{FAILBACK, PLANNED};
use super::eligibility::{Leave, Others, Sight};
use super::role::Role;
use super::{Node, SwitchoverError};
use crate::id::NodeId;
use holdfast_proto::stream;
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;

impl<D: Disk, M: Meta> Node<D, M> {
    /// Collects the facts about this node on which its eligibility depends.
    pub fn sight(&self) -> Sight<'_> {
        let (now_ms, agent) = (self.now.boot_ms, &self.agent);
        let came = self.failover.as_ref().and_then(|failover| {
            let reason = failover.given_away.as_deref()?;
            Some((reason, failover.lease_ms))
        });
        let should_hold_vip = self.config.has_vip
            && agent.connected
            && matches!(self.role, Role::Active { .. })
            && now_ms >= self.vip_not_before_ms;
        Sight {
            now_ms,
            role: self.role,
            agent: self.config.needs_agent.then_some(agent),
            can_mount: !agent.cannot_mount,
            drained: agent.drained || self.config.never_serves,
            halted: self.halted.as_deref(),
            disk: self.disk_trouble.as_ref().map(|trouble| &trouble.fault),
            has_room: self.has_room(),
            differs: self.divergent == Some(self.config.id),
            unapplied: self.core.unapplied(),
            came,
            lacks_lease: self.core.is_leader() && now_ms >= self.core.lease_until_ms(),
            lacks_address: self.core.is_leader() && should_hold_vip && !agent.vip_held,
        }
    }

    /// Returns true unless the store is known to be below its reserve.
    pub(super) fn has_room(&self) -> bool {
        let reserve = self.shared.log_bytes;
        let has_room = |space: holdfast_storage::disk::Space| space.total == 0 || space.above(reserve) > 0;
        self.probe.space.is_none_or(has_room)
    }

    pub(super) fn may_serve(&self) -> bool {
        self.eligibility
            .may_serve(&self.sight(), || self.best_standby().is_some())
    }

    fn best_standby(&self) -> Option<u64> {
        self.core.best_standby(self.now.boot_ms, self.divergent.map(|id| id.0))
    }

    fn second_best(&self) -> Option<u64> {
        self.core.second_best(self.now.boot_ms, self.divergent.map(|id| id.0))
    }

    /// Chooses the standby to take over. A second-best one will do if this node serves nobody.
    pub(super) fn successor(&self) -> Option<NodeId> {
        let fallback = || self.second_best().filter(|_| self.sight().is_useless());
        self.best_standby().or_else(fallback).map(NodeId)
    }

    /// Returns the best standby if its priority is higher than this node's.
    fn preferred_standby(&self) -> Option<u64> {
        self.best_standby()
            .filter(|id| self.core.priority_of(*id) > self.core.priority && self.divergent != Some(NodeId(*id)))
    }

    /// Passes a leadership that this node has just won to a standby with a higher priority, before anything is started.
    pub(super) fn yield_to_preferred(&mut self) {
        if self.role != Role::None
            || !self.core.may_relay()
            || self.core.is_transferring()
            || !self.preference.may_yield(self.now.boot_ms)
        {
            return;
        }
        if let Some(to) = self
            .preferred_standby()
            .filter(|id| self.core.is_followed_by(*id) && !self.core.has_replaced(*id))
        {
            self.preference.note_yield(self.now.boot_ms);
            self.transfer_leadership(NodeId(to), "its priority is lower".into(), true);
        }
    }

    pub(super) fn fail_back(&mut self) {
        let preferred = self
            .preferred_standby()
            .filter(|_| matches!(self.role, Role::Active { .. }));
        if self
            .preference
            .fails_back(self.now.boot_ms, preferred, self.agent.failback_after_ms)
        {
            self.begin_switchover(None, FAILBACK.into(), None);
        }
    }

    /// Starts a switchover for the causes that need no patience: vip-agent is being stopped, or the VIP has no carrier.
    pub(super) fn leave_at_once(&mut self) {
        let (now_ms, agent) = (self.now.boot_ms, &self.agent);
        let is_active = matches!(self.role, Role::Active { .. });
        if is_active && !self.sight().is_useless() {
            self.served_ms = now_ms;
        }
        let (is_lost, has_standby) = (is_active && agent.no_carrier, self.best_standby().is_some());
        let confirmed_ms = self.core.lease_until_ms().saturating_sub(self.config.lease_ms);
        if is_active && agent.stopping {
            self.begin_switchover(None, PLANNED.into(), None);
        } else if self.carrier.is_handover_due(now_ms, is_lost, has_standby, confirmed_ms) {
            self.begin_switchover(None, "the interface of its VIP has no link".into(), None);
        } else if is_lost && has_standby {
            // The general rules must not overtake this one.
            self.eligibility.postpone(now_ms + self.config.tick_ms);
        }
    }

    pub(super) fn leave_if_unfit(&mut self) {
        let now_ms = self.now.boot_ms;
        // Waiting will not make such a leader serve, so any node that would is better.
        let only_leads = self.role == Role::None && self.sight().drained;
        let last_resort = || {
            self.core
                .last_resort(now_ms, self.divergent.map(|id| id.0))
                .filter(|_| only_leads)
        };
        let others = Others {
            best_standby: self.best_standby(),
            second_best: self.second_best().or_else(last_resort),
            are_all_eligible: self.core.are_all_eligible(now_ms),
            go_on_alone: self.core.go_on_alone(now_ms, self.sequencer.is_full()),
            have_more_room: self.is_full_alone(),
            are_led: self.core.is_leader() && !self.core.is_transferring(),
        };
        let mut eligibility = self.eligibility;
        let leave = eligibility.leaves(&self.sight(), &others, self.switchover.is_some());
        self.eligibility = eligibility;
        match leave {
            None => {}
            Some(Leave::HandOver { why }) => {
                tracing::warn!(why, "this node is not fit to be active");
                self.begin_switchover(None, why, None);
            }
            Some(Leave::Transfer { to, .. }) if self.role == Role::None && !self.core.is_followed_by(to) => {}
            Some(Leave::Transfer { to, why }) => {
                self.transfer_leadership(NodeId(to), why, only_leads);
                if !matches!(self.role, Role::None | Role::Lost { .. }) {
                    self.lose_role();
                }
            }
        }
    }

    /// Transfers the leadership without a confirmation that the virtual IP is released. With `is_relay`, a winner
    /// that has not served lets its successor continue the same failover.
    fn transfer_leadership(&mut self, to: NodeId, reason: String, is_relay: bool) {
        let (now_ms, heard_ms) = (self.now.boot_ms, self.previous_leader_heard_ms);
        let relay = self.core.relay(now_ms, self.config.vip_wait_ms).filter(|_| is_relay);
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
        };
        let messages = self.core.transfer(to.0, &handover);
        self.send(messages);
    }

    /// Leaves the cluster until the next start, because this node can no longer keep promises about its disk. To the
    /// peers it is dead from here on. It stays reachable for status.
    pub(super) fn withdraw(&mut self, why: String) {
        if self.withdrawn {
            return;
        }
        tracing::error!(why, "this node has left the cluster; the other nodes continue");
        if self.core.is_leader()
            && let Some(to) = self.best_standby().or_else(|| self.second_best())
        {
            // This saves the others the election timeout.
            self.transfer_leadership(NodeId(to), why.clone(), false);
            let last_messages = self.core.output().send;
            self.send(last_messages);
        }
        self.withdrawn = true;
        if let Some(switchover) = self.switchover.take() {
            switchover.finish(Err(SwitchoverError::Withdrawn(why.clone())));
        }
        self.halted = Some(why);
        self.shared.gate.set_lease(0);
        self.lose_role();
        self.publish_now();
    }
}
