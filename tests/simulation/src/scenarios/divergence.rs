//! Scenarios in which one replica differs from the others.

use super::script::{FAILOVER_US, FOR_GOOD, NODES};
use crate::clock::SECOND;
use crate::divergence::Divergence;
use crate::random::Random;
use crate::world::World;
use holdfast_replicator::NodeId;
use holdfast_replicator::integrity::check::Scope;

/// Makes the chosen node diverge, and waits until all nodes know it. Returns the active node and the divergent one. The
/// clients are paused if their writes could overwrite the difference.
fn diverge(world: &mut World, how: Divergence, choose: fn(&mut World, u64) -> u64) -> (u64, u64) {
    world.expect_recovery();
    world.run_for(2 * SECOND);
    if !matches!(how, Divergence::StrayKey) {
        world.clients.rest_until_us = FOR_GOOD;
        world.run_for(SECOND / 2);
    }
    let active = world.active().expect("nothing has failed");
    let (divergent, mut dice) = (choose(world, active), Random::of(world.random.next(), 0));
    let has_diverged = (0..100).any(|_| {
        world.run_for(10_000);
        world.diverge(divergent, how, &mut dice)
    });
    assert!(has_diverged, "the clients have written no file");
    let is_known = |world: &World| world.is_known_divergent(divergent);
    world.expect_within(20 * SECOND, "all nodes know the divergent replica", is_known);
    (active, divergent)
}

fn a_standby(world: &mut World, active: u64) -> u64 {
    world.others(active).0
}

/// Runs `holdfast check` and returns the numbers of differences and of repairs.
fn check(world: &mut World, active: u64, repair: bool) -> (u64, u64) {
    let scope = Scope {
        repair,
        ..Scope::default()
    };
    let result = world.check(active, scope).expect("it runs");
    world.expect_within(30 * SECOND, "the check ends", |_| result.is_closed());
    let summary = result.take().expect("its process runs").expect("nothing fails");
    (summary.differences, summary.repaired)
}

/// Expects the divergent replica to be repaired by the steps in `divergence_is_repaired`. The clients are paused, so
/// that they cannot overwrite the difference first.
fn expect_repair(world: &mut World) {
    world.clients.rest_until_us = FOR_GOOD;
    world.restore_everything();
    world.run_for(5 * SECOND);
    world.settle_divergence();
    assert_eq!(world.figures.divergences_repaired, 1);
}

/// Neither a switchover nor a failover makes the divergent standby active while the other standby is eligible.
pub fn a_divergent_standby_is_passed_over(world: &mut World) {
    let how = world.random.one_of(&Divergence::ALL);
    let (mut active, divergent) = diverge(world, how, a_standby);
    assert_eq!(check(world, active, false), (1, 0));
    world.switch_over(active, Some(divergent));
    world.run_for(2 * SECOND);
    assert_eq!(world.active(), Some(active), "a switchover to it is refused");
    for _ in 0..3 {
        world.cut_off(active);
        active = world.expect_successor(active);
        assert_ne!(active, divergent, "the other standby was fit");
        world.net.heal();
        world.run_for(3 * SECOND);
    }
    expect_repair(world);
}

/// A check does not repair the active node, because a repair must not change data that it may have served.
pub fn the_active_node_diverges(world: &mut World) {
    let how = world.random.one_of(&Divergence::ALL);
    let (active, _) = diverge(world, how, |_, active| active);
    assert_eq!(check(world, active, true), (1, 0));
    expect_repair(world);
}

/// A divergent standby takes over if no other node can, because keeping phone calls working matters more than the
/// difference.
pub fn a_divergent_standby_serves_if_no_other_can(world: &mut World) {
    let (active, divergent) = diverge(world, Divergence::StrayKey, a_standby);
    world.kill_agent(6 - active - divergent);
    world.run_for(SECOND);
    world.cut_off(active);
    assert_eq!(world.expect_successor(active), divergent);
    expect_repair(world);
}

/// After a power failure, each node reads from its own store which replica is divergent, before any digests are
/// compared again.
pub fn the_finding_survives_a_power_failure(world: &mut World) {
    // Redo could overwrite a changed value or block, but not a stray key, which no log entry writes.
    let (_, divergent) = diverge(world, Divergence::StrayKey, a_standby);
    world.run_for(SECOND / 10);
    NODES.into_iter().for_each(|id| world.cut_power(id));
    world.restore_everything();
    assert!(world.is_known_divergent(divergent), "a node has forgotten it");
    expect_repair(world);
}

/// The active node diverges unnoticed and is the source of a resync. The two equal replicas must not outvote the intact
/// one.
pub fn a_resync_does_not_outvote_the_intact_replica(world: &mut World) {
    let active = world.expect_recovery();
    world.run_for(2 * SECOND);
    let (resynced, intact) = world.others(active);
    let mut dice = Random::of(world.random.next(), 0);
    while !world.diverge(active, Divergence::StrayKey, &mut dice) {
        world.expect_service(FAILOVER_US);
    }
    world.cut_power(resynced);
    world.replace_disk(resynced);
    world.restore_everything();
    let has_spread = |world: &World| world.machines[resynced as usize - 1].is_tampered;
    world.expect_within(6 * FAILOVER_US, "the new disk is resynced", has_spread);
    world.expect_recovery();
    let groups = |world: &World| {
        Some(
            world.machines[active as usize - 1]
                .memory
                .digests
                .divergence()?
                .groups
                .clone(),
        )
    };
    let is_alone = |groups: Vec<Vec<NodeId>>| groups.contains(&vec![NodeId(intact)]) && groups.concat().len() == 3;
    world.expect_within(20 * SECOND, "all three are compared", |world| {
        groups(world).is_some_and(is_alone)
    });
    assert_eq!(check(world, active, true), (1, 0));
}
