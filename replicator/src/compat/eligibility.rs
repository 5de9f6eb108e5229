//! The released rules for whether a node is fit to be active. The product uses `holdfast_placement` instead.

use crate::node::disk_health::{DiskTrouble, Fault};
use crate::node::role::Role;
use crate::node::{AgentFacts, Node};
use crate::raft::released::LATE;
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;

pub use crate::node::active::findings::UNAPPLIED_MAX;
pub use crate::raft::released::{DRAINED, FAILBACK, PLANNED};

/// A disk is trusted again after this long without a fault.
const MENDING_MS: u64 = 30_000;
/// The interval between two attempts to hand over the role.
const LEAVE_AGAIN_MS: u64 = 30_000;
/// How long vip-agent may be disconnected. Without it no node holds the VIP. A restarted agent is back within a second.
const AGENT_AWAY_MAX_MS: u64 = 10_000;
/// How long the agent may fail to start the PBX or add the VIP before another node gets to try.
const AGENT_OBJECTS_MAX_MS: u64 = 5_000;
/// How long the peers' answers may be too late to keep the lease, or to keep it long enough to hold the VIP. A
/// congested link or a paused machine has recovered by then.
const LATE_MAX_MS: u64 = 10_000;
const AGENT_OBJECTS: &str = "its PBX or its address doesn't come up";
/// The reason given if the role had already come to this node because of `AGENT_OBJECTS`.
const AGENT_OBJECTS_TOO: &str = "its PBX or its address doesn't come up either";
const PBX_FAILED: &str = "the PBX failed on it, and restarts did not help";
const OUT_OF_ROOM: &str = "its disk is out of space, and both standbys have room";
/// How long a last-resort node waits for a better one. A restarted daemon or agent is eligible again by then.
const LAST_RESORT_AFTER_MS: u64 = 5_000;
/// How long a fault must last before a handover. By then the peers have reported whether their disks have it too.
const LEAVE_AFTER_MS: u64 = 1_000;
/// After a handover for a fault, a slow disk does not move the role again for this long.
const SETTLE_MS: u64 = 300_000;

/// The observed state of this node.
#[derive(Clone, Copy, Debug)]
pub struct Sight<'a> {
    pub now_ms: u64,
    pub role: Role,
    /// This is `None` if the node is configured without a vip-agent.
    pub agent: Option<&'a AgentFacts>,
    pub can_mount: bool,
    /// An operator has drained this node, or has given it priority 0.
    pub drained: bool,
    pub halted: Option<&'a str>,
    pub disk: Option<&'a Fault>,
    /// False if the disk is known to be full.
    pub has_room: bool,
    /// True if this node's replica is known to be divergent.
    pub differs: bool,
    /// The bytes of entries that this node has yet to apply.
    pub unapplied: u64,
    /// Why and when the previous node handed over the role, if it did.
    pub came: Option<(&'a str, u64)>,
    /// True if this node leads but has no lease.
    pub lacks_lease: bool,
    /// True if this node is active but does not hold the VIP.
    pub lacks_address: bool,
}

/// The observed state of the peers.
#[derive(Clone, Copy, Debug)]
pub struct Others {
    pub best_standby: Option<u64>,
    /// A peer that is good enough to replace a node that cannot serve at all.
    pub second_best: Option<u64>,
    pub are_all_eligible: bool,
    /// True if both peers have recently synced entries that this node's disk has not.
    pub go_on_alone: bool,
    /// True if this node is out of room and both peers have enough to restore the writes.
    pub have_more_room: bool,
    /// True if this node leads and is not transferring the leadership.
    pub are_led: bool,
}

/// How the role is handed over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Leave {
    /// A graceful switchover, which stops the PBX first.
    HandOver { why: String },
    /// A transfer of the leadership only, because nothing is being served.
    Transfer { to: u64, why: String },
}

impl Sight<'_> {
    /// Returns true if the node could serve, disregarding its disk, its data and an earlier PBX failure.
    fn could_serve(&self) -> bool {
        let agrees = |agent: &AgentFacts| agent.connected && (agent.eligible || agent.last_resort);
        self.halted.is_none() && self.can_mount && !self.drained && self.agent.is_none_or(agrees)
    }

    fn is_at_its_best(&self) -> bool {
        let pbx_is_well = self.agent.is_none_or(|agent| agent.eligible && !agent.software_differs);
        self.has_healthy_replica() && pbx_is_well
    }

    fn has_healthy_replica(&self) -> bool {
        self.halted.is_none()
            && self.disk.is_none()
            && self.has_room
            && !self.differs
            && self.unapplied <= UNAPPLIED_MAX
    }

    pub fn is_eligible(&self) -> bool {
        self.could_serve() && self.is_at_its_best()
    }

    /// Returns true if this node serves no clients and cannot do so in its current state.
    pub fn is_useless(&self) -> bool {
        match self.role {
            Role::Active { .. } | Role::Suspended { .. } | Role::HandOver { .. } => {
                let gives_up = |agent: &AgentFacts| !agent.connected || agent.gives_up || agent.stopping;
                self.halted.is_some() || !self.can_mount || self.agent.is_some_and(gives_up)
            }
            _ => !self.could_serve(),
        }
    }

    /// Returns true if the node's only drawbacks, if any, are a full or slow disk or the data on it.
    pub fn is_second_best(&self) -> bool {
        let disk_answers = matches!(self.disk, None | Some(Fault::Full | Fault::Slow(_) | Fault::Mending));
        self.could_serve() && !self.is_last_resort() && disk_answers
    }

    /// Returns true if the agent is ineligible only because the PBX failed here before.
    fn is_last_resort(&self) -> bool {
        self.agent.is_some_and(|agent| !agent.eligible && agent.last_resort)
    }

    /// The agents keep a failing PBX from moving in circles: each node on which it has failed stays ineligible.
    fn has_pbx_failed(&self) -> bool {
        self.agent.is_some_and(|agent| agent.pbx_failed)
    }

    /// Returns true if the role came here for this reason and the PBX has not started here either.
    fn came_for(&self, reason: &str) -> bool {
        let came = self.came.is_some_and(|(why, _)| why == reason);
        came && self.agent.is_none_or(|agent| !agent.units_healthy)
    }

    /// Returns true if the role came here recently because of late answers. All nodes may be equally slow, so it does
    /// not move again for that reason.
    fn came_for_lateness(&self) -> bool {
        let has_role = matches!(self.role, Role::Active { .. } | Role::Suspended { .. });
        let came = |(why, at_ms)| why == LATE && self.now_ms < at_ms + SETTLE_MS;
        has_role && self.came.is_some_and(came)
    }

    fn came_from_a_slow_disk(&self) -> bool {
        self.came
            .is_some_and(|(why, at_ms)| why != PLANNED && why != FAILBACK && self.now_ms < at_ms + SETTLE_MS)
    }
}

/// Since when a leader has lacked the lease or the VIP, and whether it lacked the lease at any time since.
#[derive(Clone, Copy, Debug)]
struct Late {
    since_ms: u64,
    without_lease: bool,
}

/// Timers for the conditions that must last for a while before they count.
#[derive(Clone, Copy, Debug, Default)]
pub struct Eligibility {
    disk_well_at_ms: u64,
    agent_away_since_ms: Option<u64>,
    agent_objects_since_ms: Option<u64>,
    unwell_since_ms: Option<u64>,
    useless_since_ms: Option<u64>,
    late: Option<Late>,
    /// Since when this node has been the leader without an eligible standby.
    alone_since_ms: Option<u64>,
    /// The earliest time of the next automatic handover.
    leave_again_ms: u64,
}

fn lasts(since_ms: Option<u64>, so_long_ms: u64, now_ms: u64) -> bool {
    since_ms.is_some_and(|since| now_ms >= since + so_long_ms)
}

impl Eligibility {
    /// Returns the fault that was `found`, or `Fault::Mending` for a while after the last fault.
    pub fn disk(&mut self, found: Option<DiskTrouble>, now_ms: u64) -> Option<DiskTrouble> {
        if found.is_some() {
            self.disk_well_at_ms = now_ms + MENDING_MS;
        }
        let mending = || {
            (now_ms < self.disk_well_at_ms).then(|| DiskTrouble {
                for_ms: now_ms + MENDING_MS - self.disk_well_at_ms,
                fault: Fault::Mending,
            })
        };
        found.or_else(mending)
    }

    /// Returns true if this node takes the role once it is elected. If there is no better node, it does so even with a
    /// faulty disk, a divergent replica, a large backlog or a full disk, since space is freed through the mount. If its
    /// PBX has failed before, it first waits a while for a better node.
    pub fn may_serve(&self, sight: &Sight<'_>, somebody_else_could: impl FnOnce() -> bool) -> bool {
        let waits = sight.is_last_resort() && !lasts(self.alone_since_ms, LAST_RESORT_AFTER_MS, sight.now_ms);
        sight.could_serve() && !waits && (sight.is_at_its_best() || !somebody_else_could())
    }

    /// Postpones the next automatic handover, for example after a failed switchover.
    pub fn stays(&mut self, now_ms: u64) {
        self.leave_again_ms = now_ms + LEAVE_AGAIN_MS;
    }

    /// Decides at each tick whether an unfit leader hands over to a standby. `is_leaving` means that it already does.
    pub fn leaves(&mut self, sight: &Sight<'_>, others: &Others, is_leaving: bool) -> Option<Leave> {
        self.look_at_agent(sight);
        let useless = sight.is_useless();
        self.useless_since_ms = useless.then(|| self.useless_since_ms.unwrap_or(sight.now_ms));
        self.late = (sight.lacks_lease || sight.lacks_address).then(|| Late {
            since_ms: self.late.map_or(sight.now_ms, |late| late.since_ms),
            without_lease: sight.lacks_lease || self.late.is_some_and(|late| late.without_lease),
        });
        let alone = others.are_led && others.best_standby.is_none();
        self.alone_since_ms = alone.then(|| self.alone_since_ms.unwrap_or(sight.now_ms));
        if !matches!(sight.role, Role::Active { .. }) {
            self.unwell_since_ms = None;
        }
        // A graceful switchover needs a stable lease, and there are no clients whose service it could preserve.
        let comes_and_goes = self.late_for_long(sight).is_some_and(|late| late.without_lease);
        if others.are_led
            && !is_leaving
            && comes_and_goes
            && let Some(to) = others.best_standby
        {
            return Some(Leave::Transfer { to, why: LATE.into() });
        }
        match sight.role {
            Role::Active { .. } => {
                let why = self.leaves_unwell(sight, others, is_leaving)?;
                self.stays(sight.now_ms);
                Some(Leave::HandOver { why })
            }
            // This also applies while a lost role is being fenced, which a stalled disk can delay indefinitely.
            Role::None | Role::Promoting { .. } | Role::Lost { .. } if others.are_led && !sight.is_eligible() => {
                Some(Leave::Transfer {
                    to: self.successor(others, sight.now_ms)?,
                    why: self
                        .unwell(sight)
                        .unwrap_or_else(|| "it was not ready to be active".into()),
                })
            }
            _ => None,
        }
    }

    /// Chooses the next node. A second-best node stays active even after a better one returns, so it is chosen only
    /// after this node has had time to recover.
    fn successor(&self, others: &Others, now_ms: u64) -> Option<u64> {
        let is_useless = lasts(self.useless_since_ms, AGENT_AWAY_MAX_MS, now_ms);
        others.best_standby.or(others.second_best.filter(|_| is_useless))
    }

    fn look_at_agent(&mut self, sight: &Sight<'_>) {
        let now = sight.now_ms;
        let away = sight.agent.is_some_and(|agent| !agent.connected);
        self.agent_away_since_ms = away.then(|| self.agent_away_since_ms.unwrap_or(now));
        let objects = matches!(sight.role, Role::Active { .. }) && sight.agent.is_some_and(|agent| agent.gives_up);
        let objects = objects && !away;
        self.agent_objects_since_ms = objects.then(|| self.agent_objects_since_ms.unwrap_or(now));
    }

    fn late_for_long(&self, sight: &Sight<'_>) -> Option<Late> {
        let late = self.late.filter(|late| sight.now_ms >= late.since_ms + LATE_MAX_MS);
        late.filter(|_| !sight.came_for_lateness())
    }

    fn agent_is_away(&self, now_ms: u64) -> bool {
        lasts(self.agent_away_since_ms, AGENT_AWAY_MAX_MS, now_ms)
    }

    fn agent_objects(&self, now_ms: u64) -> bool {
        lasts(self.agent_objects_since_ms, AGENT_OBJECTS_MAX_MS, now_ms)
    }

    /// Returns the reason why this node cannot do an active node's work.
    fn unwell(&self, sight: &Sight<'_>) -> Option<String> {
        // A recovering disk is the reason only if there is no other.
        let disk = sight.disk.filter(|fault| **fault != Fault::Mending);
        let agent = self
            .agent_is_away(sight.now_ms)
            .then(|| "its vip-agent is not connected, so no node holds the virtual IP".into());
        let objects = if sight.came_for(AGENT_OBJECTS) {
            AGENT_OBJECTS_TOO
        } else {
            AGENT_OBJECTS
        };
        let objects = self.agent_objects(sight.now_ms).then(|| objects.into());
        let mending = || sight.disk.map(ToString::to_string);
        let halted = sight.halted.map(ToOwned::to_owned);
        let mount = (!sight.can_mount).then(|| "its mount failed".into());
        halted
            .or(mount)
            .or(disk.map(ToString::to_string))
            .or(agent)
            .or_else(|| sight.has_pbx_failed().then(|| PBX_FAILED.into()))
            .or(objects)
            .or_else(|| sight.drained.then(|| DRAINED.into()))
            .or_else(|| self.late_for_long(sight).map(|_| LATE.into()))
            .or_else(mending)
    }

    /// Returns the reason if the active node should hand over now. A faulty disk would soon delay every request.
    /// Without an agent there is no VIP. A PBX that fails here even after a restart may run elsewhere.
    fn leaves_unwell(&mut self, sight: &Sight<'_>, others: &Others, is_leaving: bool) -> Option<String> {
        let now = sight.now_ms;
        // If it has failed on all three nodes, another handover would only stop whatever still runs.
        let objects = self.agent_objects(now) && !sight.came_for(AGENT_OBJECTS_TOO);
        let agent_is_well = !self.agent_is_away(now) && !objects && !sight.has_pbx_failed();
        let disk_is_well = matches!(sight.disk, None | Some(Fault::Mending));
        let is_late = self.late_for_long(sight).is_some();
        let is_well = sight.halted.is_none() && agent_is_well && disk_is_well && !is_late && !sight.drained;
        let out_of_room = || others.have_more_room.then(|| OUT_OF_ROOM.into());
        let Some(why) = self.unwell(sight).filter(|_| !is_well).or_else(out_of_room) else {
            self.unwell_since_ms = None;
            return None;
        };
        let since = *self.unwell_since_ms.get_or_insert(now);
        let too_early = now < since + LEAVE_AFTER_MS || now < self.leave_again_ms;
        if too_early || is_leaving || self.successor(others, now).is_none() {
            return None;
        }
        // The pending changes must become durable on two disks without this one.
        let needs_both = matches!(sight.disk, Some(Fault::Stalled | Fault::Slow(_)));
        if needs_both && !is_late && !others.are_all_eligible && !others.go_on_alone {
            return None;
        }
        if sight.came_from_a_slow_disk() && !is_late && matches!(sight.disk, Some(Fault::Slow(_))) {
            return None;
        }
        Some(why)
    }
}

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
}
