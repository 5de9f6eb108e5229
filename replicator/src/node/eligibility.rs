//! Whether this node is fit to be active, and when it gives the role away because it isn't. Pure.

use crate::node::AgentFacts;
use crate::node::disk_health::{DiskTrouble, Fault};
use crate::node::role::Role;

/// A disk that was in trouble is trusted again after so long without.
const MENDING_MS: u64 = 30_000;
/// Between two attempts to give the role away.
const LEAVE_AGAIN_MS: u64 = 30_000;
/// Without vip-agent nobody holds the address. One that is started anew is back within a second.
const AGENT_AWAY_MAX_MS: u64 = 10_000;
/// A PBX, or an address, that doesn't come up here may do so elsewhere.
const AGENT_OBJECTS_MAX_MS: u64 = 5_000;
/// A lease that doesn't run, or for too short a time each to hold the address by it: the others' answers come too late. By then a crowded
/// link or a machine that stood still has come back.
const LATE_MAX_MS: u64 = 10_000;
// Nodes of other releases compare the values of `LATE`, `AGENT_OBJECTS`, `AGENT_OBJECTS_TOO` and `PLANNED` with the
// reason in a handover message. Do not reword them.
const LATE: &str = "its lease, or the virtual address, doesn't hold here: the others' answers come too late";
const AGENT_OBJECTS: &str = "its PBX or its address doesn't come up";
/// The role had come for that reason.
const AGENT_OBJECTS_TOO: &str = "its PBX or its address doesn't come up either";
const PBX_FAILED: &str = "the PBX failed on it, and restarts did not help";
const DRAINED: &str = "it is drained";
/// Twice what an active node lets gather. A slower disk may leave as much as the log holds, and all of it would have to be applied
/// before anything is served.
pub const UNAPPLIED_MAX: u64 = 128 << 20;
/// A node whose daemon or agent is started anew is eligible again by then.
const LAST_RESORT_AFTER_MS: u64 = 5_000;
/// By then the others' states say whether their disks are in the same trouble.
const LEAVE_AFTER_MS: u64 = 1_000;
/// A role that came here from a slow disk doesn't go on for a slow disk before that.
const SETTLE_MS: u64 = 300_000;
/// The reason for a switchover that an operator requested. Nodes of other releases compare this value.
pub const PLANNED: &str = "planned";

/// What there is to be seen of this node.
#[derive(Clone, Copy, Debug)]
pub struct Sight<'a> {
    pub now_ms: u64,
    pub role: Role,
    /// None: this node has no vip-agent and waits for none.
    pub agent: Option<&'a AgentFacts>,
    pub can_mount: bool,
    /// An operator has drained this node.
    pub drained: bool,
    pub halted: Option<&'a str>,
    pub disk: Option<&'a Fault>,
    /// As far as this is known.
    pub has_room: bool,
    /// Its replica is known not to hold what the two others hold.
    pub differs: bool,
    /// Bytes of entries that it has yet to apply.
    pub unapplied: u64,
    /// Why and when the node before gave the role to this one, if it did.
    pub came: Option<(&'a str, u64)>,
    /// It leads and has no lease.
    pub lacks_lease: bool,
    /// It is active without the address.
    pub lacks_address: bool,
}

/// And of the others.
#[derive(Clone, Copy, Debug)]
pub struct Others {
    pub best_standby: Option<u64>,
    /// Who would do in place of a node that can't serve at all.
    pub second_best: Option<u64>,
    pub are_all_eligible: bool,
    /// Both have just synced what this node's disk hasn't.
    pub go_on_alone: bool,
    /// This node leads them and isn't about to give that away.
    pub are_led: bool,
}

/// How the role is given away.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Leave {
    /// In order, with the PBX stopped before.
    HandOver { why: String },
    /// The leadership alone, for nothing is served yet.
    Transfer { to: u64, why: String },
}

impl Sight<'_> {
    /// Nothing but its disk, in trouble or full, or what is on it, or a PBX that failed here before, may stand against it.
    fn could_serve(&self) -> bool {
        let agrees = |agent: &AgentFacts| agent.connected && (agent.eligible || agent.last_resort);
        self.halted.is_none() && self.can_mount && !self.drained && self.agent.is_none_or(agrees)
    }

    fn is_at_its_best(&self) -> bool {
        let pbx_is_well = self.agent.is_none_or(|agent| agent.eligible && !agent.software_differs);
        self.disk.is_none() && self.has_room && !self.differs && self.unapplied <= UNAPPLIED_MAX && pbx_is_well
    }

    pub fn is_eligible(&self) -> bool {
        self.could_serve() && self.is_at_its_best()
    }

    /// Nobody is served by this node, and none will be as it is.
    pub fn is_useless(&self) -> bool {
        match self.role {
            Role::Active { .. } | Role::Suspended { .. } | Role::HandOver { .. } => {
                let gives_up = |agent: &AgentFacts| !agent.connected || agent.gives_up;
                self.halted.is_some() || !self.can_mount || self.agent.is_some_and(gives_up)
            }
            _ => !self.could_serve(),
        }
    }

    /// Only a full or slow disk, or what is on it, stands against it, if anything does.
    pub fn is_second_best(&self) -> bool {
        let disk_answers = matches!(self.disk, None | Some(Fault::Full | Fault::Slow(_) | Fault::Mending));
        self.could_serve() && !self.is_last_resort() && disk_answers
    }

    /// Only that its PBX failed here before stands against this node's agent.
    fn is_last_resort(&self) -> bool {
        self.agent.is_some_and(|agent| !agent.eligible && agent.last_resort)
    }

    /// The agents keep such a PBX from going round: each node on which it has failed stays ineligible.
    fn has_pbx_failed(&self) -> bool {
        self.agent.is_some_and(|agent| agent.pbx_failed)
    }

    /// The PBX didn't come up there, for this reason the role came here, and it hasn't come up here either.
    fn came_for(&self, reason: &str) -> bool {
        let came = self.came.is_some_and(|(why, _)| why == reason);
        came && self.agent.is_none_or(|agent| !agent.units_healthy)
    }

    /// As slow everywhere, perhaps: the role doesn't go round for it.
    fn came_for_lateness(&self) -> bool {
        let has_role = matches!(self.role, Role::Active { .. } | Role::Suspended { .. });
        let came = |(why, at_ms)| why == LATE && self.now_ms < at_ms + SETTLE_MS;
        has_role && self.came.is_some_and(came)
    }

    fn came_from_a_slow_disk(&self) -> bool {
        self.came
            .is_some_and(|(why, at_ms)| why != PLANNED && self.now_ms < at_ms + SETTLE_MS)
    }
}

/// Since when a leader has had no lease or no address, and whether it was the lease at any time.
#[derive(Clone, Copy, Debug)]
struct Late {
    since_ms: u64,
    without_lease: bool,
}

/// What has to last before it counts.
#[derive(Clone, Copy, Debug, Default)]
pub struct Eligibility {
    disk_well_at_ms: u64,
    agent_away_since_ms: Option<u64>,
    agent_objects_since_ms: Option<u64>,
    unwell_since_ms: Option<u64>,
    useless_since_ms: Option<u64>,
    late: Option<Late>,
    /// Elected, and no eligible node is there.
    alone_since_ms: Option<u64>,
    /// Not before does this node give the role away again by itself.
    leave_again_ms: u64,
}

fn lasts(since_ms: Option<u64>, so_long_ms: u64, now_ms: u64) -> bool {
    since_ms.is_some_and(|since| now_ms >= since + so_long_ms)
}

impl Eligibility {
    /// What counts as the disk's trouble, when this was `found`.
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

    /// Whether this node, once elected, takes the role: also with a disk in trouble, other data than the others or much to apply, if
    /// nobody better is there, and with a full disk, for what makes room is done through the mount; where its PBX failed, when nobody
    /// better has come for a while.
    pub fn may_serve(&self, sight: &Sight<'_>, somebody_else_could: impl FnOnce() -> bool) -> bool {
        let waits = sight.is_last_resort() && !lasts(self.alone_since_ms, LAST_RESORT_AFTER_MS, sight.now_ms);
        sight.could_serve() && !waits && (sight.is_at_its_best() || !somebody_else_could())
    }

    /// A planned switch didn't come about.
    pub fn stays(&mut self, now_ms: u64) {
        self.leave_again_ms = now_ms + LEAVE_AGAIN_MS;
    }

    /// At each tick: whether a leader that may not serve gives that to a standby that may. `is_leaving`: it does already.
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
        // A hand-over in order would take a lease that stays, and nobody is served who could be spared by it.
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
            // Also while a lost role is being cleared away: that may take as long as the disk.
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

    /// Who only has a full disk stays active later on, also when a better node is back: so not before this one had time to mend.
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

    /// Why this node can't do an active node's work, whatever its agent says.
    fn unwell(&self, sight: &Sight<'_>) -> Option<String> {
        // What mends is no reason by itself.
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

    /// A disk in trouble would soon hold up every request; without an agent nothing is served, for there is no address; and a
    /// PBX that doesn't run here, also after a restart, may run elsewhere.
    fn leaves_unwell(&mut self, sight: &Sight<'_>, others: &Others, is_leaving: bool) -> Option<String> {
        let now = sight.now_ms;
        // Wrong on all three: and each change stops whatever runs.
        let objects = self.agent_objects(now) && !sight.came_for(AGENT_OBJECTS_TOO);
        let agent_is_well = !self.agent_is_away(now) && !objects && !sight.has_pbx_failed();
        let disk_is_well = matches!(sight.disk, None | Some(Fault::Mending));
        let is_late = self.late_for_long(sight).is_some();
        let is_well = sight.halted.is_none() && agent_is_well && disk_is_well && !is_late && !sight.drained;
        let Some(why) = self.unwell(sight).filter(|_| !is_well) else {
            self.unwell_since_ms = None;
            return None;
        };
        let since = *self.unwell_since_ms.get_or_insert(now);
        let too_early = now < since + LEAVE_AFTER_MS || now < self.leave_again_ms;
        if too_early || is_leaving || self.successor(others, now).is_none() {
            return None;
        }
        // What is under way has to get onto two disks without this one.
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

#[cfg(test)]
mod tests {
    use super::*;

    fn agent() -> AgentFacts {
        AgentFacts {
            connected: true,
            eligible: true,
            units_healthy: true,
            ..AgentFacts::default()
        }
    }

    fn sight(agent: &AgentFacts, now_ms: u64) -> Sight<'_> {
        Sight {
            now_ms,
            role: Role::Active { term: 3 },
            agent: Some(agent),
            can_mount: true,
            drained: false,
            halted: None,
            disk: None,
            has_room: true,
            differs: false,
            unapplied: 0,
            came: None,
            lacks_lease: false,
            lacks_address: false,
        }
    }

    #[test]
    fn who_has_much_to_apply_is_not_to_be_elected() {
        let well = agent();
        let is_eligible = |unapplied| {
            let sight = Sight {
                unapplied,
                ..sight(&well, 0)
            };
            sight.is_eligible()
        };
        assert!(is_eligible(UNAPPLIED_MAX) && !is_eligible(UNAPPLIED_MAX + 1));
    }

    /// Where no agent is configured, too: else whoever was elected would try to mount for ever.
    #[test]
    fn who_cannot_mount_gives_the_leadership_away() {
        let well = agent();
        let seen = Sight {
            role: Role::Promoting { term: 3 },
            agent: None,
            can_mount: false,
            ..sight(&well, 0)
        };
        assert!(!seen.is_eligible() && !Eligibility::default().may_serve(&seen, || false));
        let leaves = Eligibility::default().leaves(&seen, &OTHERS, false);
        assert!(matches!(leaves, Some(Leave::Transfer { to: 2, .. })), "{leaves:?}");
        let can = Sight {
            can_mount: true,
            ..seen
        };
        assert!(can.is_eligible());
    }

    const OTHERS: Others = Others {
        best_standby: Some(2),
        second_best: Some(2),
        are_all_eligible: true,
        go_on_alone: false,
        are_led: true,
    };

    /// When the role is given away, if that is what is seen in each tick of a minute.
    fn leaves_at(seen: Sight<'_>, others: Others) -> Option<u64> {
        let mut fitness = Eligibility::default();
        let mut leaves = |now_ms| fitness.leaves(&Sight { now_ms, ..seen }, &others, false).is_some();
        (0..600).map(|tick| tick * 100).find(|now| leaves(*now))
    }

    #[test]
    fn what_is_wrong_moves_the_role_when_it_has_lasted_and_somebody_can_take_it() {
        let (well, away) = (agent(), AgentFacts::default());
        let objects = AgentFacts {
            gives_up: true,
            units_healthy: false,
            ..agent()
        };
        let slow = Sight {
            disk: Some(&Fault::Slow(80)),
            ..sight(&well, 0)
        };
        let halted = Sight {
            halted: Some("damaged"),
            ..sight(&well, 0)
        };
        let nobody = Others {
            best_standby: None,
            second_best: None,
            ..OTHERS
        };
        assert_eq!(leaves_at(sight(&well, 0), OTHERS), None);
        let cases = [
            (sight(&away, 0), 11_000),
            (sight(&objects, 0), 6_000),
            (slow, 1_000),
            (halted, 1_000),
        ];
        for (seen, at) in cases {
            assert_eq!(leaves_at(seen, OTHERS), Some(at), "{seen:?}");
            assert_eq!(leaves_at(seen, nobody), None, "{seen:?}");
        }
        let one_is_ill = Others {
            are_all_eligible: false,
            ..OTHERS
        };
        assert_eq!(leaves_at(slow, one_is_ill), None, "two disks are needed without it");
        let both_sync = Others {
            go_on_alone: true,
            ..one_is_ill
        };
        assert_eq!(
            leaves_at(slow, both_sync),
            Some(1_000),
            "whatever one of them lacks, it isn't its disk"
        );
    }

    /// Its heartbeats reach the others, so none of them stands for election.
    #[test]
    fn a_leader_whose_answers_come_too_late_gives_the_leadership_away() {
        let well = agent();
        let late = |role, came| Sight {
            role,
            came,
            lacks_lease: true,
            ..sight(&well, 0)
        };
        assert_eq!(leaves_at(late(Role::None, None), OTHERS), Some(10_000));
        assert_eq!(leaves_at(late(Role::Active { term: 3 }, None), OTHERS), Some(10_000));
        // The lease runs, so there is time for a hand-over in order, also to one that is only better than nothing.
        let active = Sight {
            lacks_address: true,
            ..sight(&well, 0)
        };
        let mut fitness = Eligibility::default();
        let mut left = (0..200).filter_map(|tick| {
            let now_ms = tick * 100;
            fitness.leaves(&Sight { now_ms, ..active }, &OTHERS, false)
        });
        assert!(matches!(left.next(), Some(Leave::HandOver { .. })));
        let came = late(Role::Active { term: 3 }, Some((LATE, 0)));
        assert_eq!(leaves_at(came, OTHERS), None, "it is no better elsewhere");
    }

    #[test]
    fn who_cant_serve_at_all_gives_way_to_who_can_in_part() {
        let (well, away) = (agent(), AgentFacts::default());
        let one_is_full = Others {
            best_standby: None,
            ..OTHERS
        };
        let slow = Sight {
            disk: Some(&Fault::Slow(80)),
            ..sight(&well, 0)
        };
        let elected = Sight {
            role: Role::None,
            ..sight(&away, 0)
        };
        assert_eq!(leaves_at(slow, one_is_full), None);
        assert_eq!(leaves_at(sight(&away, 0), one_is_full), Some(11_000));
        assert_eq!(leaves_at(elected, one_is_full), Some(10_000));
        assert_eq!(leaves_at(elected, OTHERS), Some(0));
    }

    #[test]
    fn an_address_that_comes_up_nowhere_is_tried_once_on_each_node() {
        let objects = AgentFacts {
            gives_up: true,
            units_healthy: false,
            ..agent()
        };
        let came = |why| Sight {
            came: Some((why, 0)),
            ..sight(&objects, 0)
        };
        assert_eq!(leaves_at(came(PLANNED), OTHERS), Some(6_000));
        assert_eq!(leaves_at(came(AGENT_OBJECTS), OTHERS), Some(6_000));
        assert_eq!(leaves_at(came(AGENT_OBJECTS_TOO), OTHERS), None);
        let mut fitness = Eligibility::default();
        let mut leaves = |now_ms| {
            let seen = Sight {
                now_ms,
                ..came(AGENT_OBJECTS)
            };
            fitness.leaves(&seen, &OTHERS, false)
        };
        let left = (0..100).find_map(|tick| leaves(tick * 100));
        let why = AGENT_OBJECTS_TOO.into();
        assert_eq!(left, Some(Leave::HandOver { why }));
    }

    #[test]
    fn a_failed_pbx_or_a_drain_moves_the_role_after_a_second_however_it_came_here() {
        let (well, failed) = (
            agent(),
            AgentFacts {
                gives_up: true,
                pbx_failed: true,
                units_healthy: false,
                ..agent()
            },
        );
        let failed = Sight {
            came: Some((AGENT_OBJECTS_TOO, 0)),
            ..sight(&failed, 0)
        };
        let drained = Sight {
            drained: true,
            ..sight(&well, 0)
        };
        let nobody = Others {
            best_standby: None,
            second_best: None,
            ..OTHERS
        };
        for seen in [failed, drained] {
            assert_eq!(leaves_at(seen, OTHERS), Some(1_000));
            assert_eq!(leaves_at(seen, nobody), None);
        }
        assert!(!Eligibility::default().may_serve(&drained, || false));
    }

    #[test]
    fn a_node_with_other_software_serves_only_if_no_other_can() {
        let differs = AgentFacts {
            software_differs: true,
            ..agent()
        };
        let seen = Sight {
            role: Role::None,
            ..sight(&differs, 0)
        };
        assert!(!seen.is_eligible() && seen.is_second_best());
        assert!(Eligibility::default().may_serve(&seen, || false));
        assert!(!Eligibility::default().may_serve(&seen, || true));
    }

    #[test]
    fn a_role_that_came_from_a_slow_disk_doesnt_go_on_for_one_at_once() {
        let well = agent();
        let came = |why| Sight {
            disk: Some(&Fault::Slow(80)),
            came: Some((why, 0)),
            ..sight(&well, 0)
        };
        assert_eq!(leaves_at(came("its disk is slow"), OTHERS), None);
        assert_eq!(leaves_at(came(PLANNED), OTHERS), Some(1_000));
    }

    #[test]
    fn a_leader_without_a_role_that_isnt_eligible_gives_the_leadership_away_at_once() {
        let well = agent();
        let ill = AgentFacts {
            eligible: false,
            ..agent()
        };
        let elected = |agent| Sight {
            role: Role::None,
            ..sight(agent, 0)
        };
        let mut fitness = Eligibility::default();
        assert_eq!(fitness.leaves(&elected(&well), &OTHERS, false), None);
        let left = fitness.leaves(&elected(&ill), &OTHERS, false);
        assert!(matches!(left, Some(Leave::Transfer { to: 2, .. })), "{left:?}");
    }

    #[test]
    fn a_node_whose_pbx_failed_before_serves_where_nobody_else_can() {
        let failed = AgentFacts {
            eligible: false,
            last_resort: true,
            ..agent()
        };
        let stopping = AgentFacts {
            last_resort: false,
            ..failed.clone()
        };
        let nobody = Others {
            best_standby: None,
            ..OTHERS
        };
        let mut fitness = Eligibility::default();
        let mut looks = |agent: &AgentFacts, now_ms, others| {
            let seen = Sight {
                role: Role::None,
                ..sight(agent, now_ms)
            };
            assert!(!seen.is_eligible());
            let _left = fitness.leaves(&seen, &others, false);
            fitness.may_serve(&seen, || others.best_standby.is_some())
        };
        assert!(!looks(&failed, 1_000, nobody), "somebody may only be starting");
        assert!(!looks(&failed, 5_900, nobody));
        assert!(!looks(&stopping, 6_000, nobody));
        assert!(looks(&failed, 6_000, nobody));
        assert!(!looks(&failed, 6_100, OTHERS));
        assert!(!looks(&failed, 6_200, nobody), "the waiting begins anew");
    }

    #[test]
    fn a_disk_is_trusted_again_after_half_a_minute() {
        let mut fitness = Eligibility::default();
        let full = DiskTrouble {
            for_ms: 5,
            fault: Fault::Full,
        };
        let fault = |trouble: Option<DiskTrouble>| trouble.map(|trouble| trouble.fault);
        assert_eq!(fault(fitness.disk(None, 0)), None);
        assert_eq!(fault(fitness.disk(Some(full), 100)), Some(Fault::Full));
        assert_eq!(fault(fitness.disk(None, 30_099)), Some(Fault::Mending));
        assert_eq!(fault(fitness.disk(None, 30_100)), None);
    }
}
