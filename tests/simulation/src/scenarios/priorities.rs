//! Scenarios about priorities and failback.

use super::script::{FAILOVER_US, FOR_GOOD};
use crate::agent::Agent;
use crate::clock::SECOND;
use crate::timers::VIP_WAIT_MS;
use crate::world::World;
use holdfast_replicator::NodeId;
use holdfast_replicator::integrity::check::Scope;
use holdfast_replicator::node::Command;
use holdfast_replicator::node::role::Role;

impl World {
    /// Cuts the power of the active node while only `winner` has its newest entries, and waits until `winner` is
    /// elected.
    pub(super) fn fail_towards(&mut self, active: u64, winner: u64) {
        let other = 6 - active - winner;
        self.net.cut(active, other, FOR_GOOD);
        self.run_for(SECOND / 10);
        self.expect_within(FAILOVER_US, "one standby is ahead", |world| {
            world.replica(winner).core().last() > world.replica(other).core().last()
        });
        self.cut_power(active);
        self.expect_within(FAILOVER_US, "that standby leads", |world| {
            world.replica(winner).core().is_leader()
        });
    }

    fn make_active(&mut self, id: u64) {
        let active = self.expect_recovery();
        self.run_for(SECOND);
        self.switch_over(active, Some(id));
        self.expect_within(FAILOVER_US, "the chosen node is active", |world| {
            world.active() == Some(id)
        });
        self.expect_recovery();
        self.run_for(3 * SECOND);
    }

    /// Enables failback after the given time and makes the PBX idle. `None` disables failback.
    fn set_failback(&mut self, after_ms: Option<u64>) {
        self.failback_after_ms = after_ms;
        self.machines
            .iter_mut()
            .flat_map(|machine| &mut machine.agent)
            .for_each(Agent::connected);
    }
}

/// A node with priority 0 wins the election and hands over. Its successor may add the VIP no earlier than the winner
/// could have, and at most 0.3 s later.
pub fn a_winner_with_priority_zero_hands_over_at_once(world: &mut World) {
    world.set_priorities([2, 1, 0]);
    for _ in 0..3 {
        let old = world.expect_recovery();
        world.run_for(4 * SECOND);
        world.fail_towards(old, 3);
        let (elected_us, own_wait_ms) = (world.now_us, world.replica(3).core().address_wait_ms(VIP_WAIT_MS));
        let new = 3 - old;
        world.expect_within(300_000, "the other server is promoted", |world| {
            world.replica(new).role() != Role::None
        });
        let wait_ms = (world.now_us - elected_us) / 1000 + world.replica(new).core().address_wait_ms(VIP_WAIT_MS);
        assert!(
            (own_wait_ms * 9 / 10..=own_wait_ms + 300).contains(&wait_ms),
            "the VIP waits {wait_ms} ms instead of {own_wait_ms}"
        );
        world.expect_service(FAILOVER_US);
        world.expect_nothing_lost();
        world.restore_everything();
    }
}

/// The only remaining node that may serve has had a PBX failure, and cannot win an election. The election's winner,
/// which has priority 0, hands over to that node anyway.
pub fn a_winner_with_priority_zero_accepts_the_last_resort(world: &mut World) {
    world.set_priorities([1, 1, 0]);
    world.make_active(1);
    let machine = &mut world.machines[0];
    (machine.pbx_broken_until_us, machine.unit_runs) = (FOR_GOOD, false);
    machine.agent.iter_mut().for_each(Agent::loses_unit);
    world.expect_successor(1);
    world.machines[0].pbx_broken_until_us = 0;
    world.expect_service(FAILOVER_US);
    world.fail_towards(2, 3);
    assert!(!world.replica(1).core().is_eligible());
    assert_eq!(world.expect_successor(2), 1);
}

pub fn the_higher_priority_takes_over_and_nothing_fails_back(world: &mut World) {
    world.set_priorities([3, 2, 1]);
    world.make_active(1);
    let roles = world.figures.roles;
    world.fail_towards(1, 3);
    assert_eq!(world.expect_successor(1), 2);
    world.restore_everything();
    world.expect_recovery();
    world.run_for(5 * SECOND);
    assert_eq!(world.figures.roles, roles + 1);
    // The operator's choice outranks the priorities.
    world.make_active(3);
    world.switch_over(3, None);
    assert_eq!(world.expect_successor(3), 1);
}

pub fn failback_waits_for_a_stable_node_and_an_idle_pbx(world: &mut World) {
    world.set_priorities([2, 1, 0]);
    world.make_active(2);
    let roles = world.figures.roles;
    for _ in 0..3 {
        world.cut_power(1);
        world.run_for(2 * SECOND);
        world.set_failback(Some(5000));
        world.boot(1);
        world.run_for(4 * SECOND);
    }
    world.set_failback(None);
    world.run_for(8 * SECOND);
    assert_eq!(world.figures.roles, roles);

    // The failback is due when a check has just begun.
    let check = world.check(2, Scope::default()).expect("all replicas run");
    world.run_for(SECOND / 100);
    world.set_failback(Some(5000));
    world.run_for(8 * SECOND);
    assert!(matches!(check.take(), Some(Ok(_))), "the check was aborted");
    assert_eq!(world.figures.roles, roles);
    world.run_for(2 * SECOND);
    assert_eq!(world.expect_successor(2), 1);
    world.make_active(2);
    world.run_for(8 * SECOND);
    assert_eq!(world.active(), Some(2), "it fails back twice in a day");
}

/// The leader has priority 0, and the other remaining node votes but has no agent. Only the node with the new disk can
/// serve.
pub fn a_leader_with_priority_zero_resyncs_a_new_disk(world: &mut World) {
    world.set_priorities([1, 1, 0]);
    world.make_active(1);
    world.kill_agent(2);
    world.fail_towards(1, 3);
    world.replace_disk(1);
    world.net.heal();
    world.boot(1);
    assert_eq!(world.expect_service(3 * FAILOVER_US), 1);
}

/// The winner is divergent, and the dead node's last report says that it is eligible. The winner must still become
/// active itself.
pub fn a_winner_does_not_hand_over_to_the_node_that_has_died(world: &mut World) {
    world.set_priorities([1, 1, 0]);
    world.make_active(1);
    world.daemon(2, Command::Divergent(Some(NodeId(2))).into());
    world.fail_towards(1, 2);
    let core = world.replica(2).core();
    assert!(!core.is_eligible());
    let term = core.term();
    world.expect_successor(1);
    assert_eq!(world.replica(2).role().term(), term);
    world.daemon(2, Command::Divergent(None).into());
}
