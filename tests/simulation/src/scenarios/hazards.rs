//! Scenarios that repeat a race which random runs hit only rarely. The promises check the outcome.

use super::script::{FAILOVER_US, FOR_GOOD, NODES};
use super::scrub::{BLOCKS, corrupt_block, create_sparse_file};
use crate::agent::Agent;
use crate::choice::write;
use crate::clock::SECOND;
use crate::disk;
use crate::plan::Kind;
use crate::random::Random;
use crate::world::World;
use holdfast_storage::types::BLOCK;

fn strike(world: &mut World, kind: Kind, active: u64) {
    let mut dice = Random::of(world.random.next(), 0);
    world.strike_in_turn(kind, active, &mut dice);
}

/// A block that a repair fetches from a peer must not replace data that a client wrote during the fetch.
pub fn blocks_are_overwritten_during_their_repair(world: &mut World) {
    let active = world.expect_recovery();
    let ino = create_sparse_file(world, active);
    for number in BLOCKS {
        corrupt_block(world, active, ino, number);
        world.repair(active, vec![(ino, number)], 2 * SECOND);
        // By now the peer has read the old block, which is still on its way.
        world.run_for(SECOND / 2);
        world.perform(active, write(ino, number * BLOCK, BLOCK as usize, 100 + number));
        world.run_for(3 * SECOND);
        world.read(active, Some(ino));
    }
    world.clients.quiet = false;

    // The clients also overwrite parts of blocks, at random times.
    for _ in 0..10 {
        let active = world.expect_recovery();
        strike(world, Kind::CorruptionUnderWrites, active);
        world.run_for(SECOND);
        world.read(active, None);
    }
}

/// Requests fail at their deadline, although the lease stays valid.
pub fn the_disks_of_both_standbys_hang(world: &mut World) {
    let active = world.expect_recovery();
    strike(world, Kind::StandbysHang, active);
    world.run_for(15 * SECOND);
}

/// A node whose log fails gives up the leadership at once. It must then stop answering, although its lease has time
/// left.
pub fn the_log_of_the_active_node_fails(world: &mut World) {
    for _ in 0..3 {
        let active = world.expect_recovery();
        world.run_for(SECOND);
        let machine = &mut world.machines[active as usize - 1];
        machine.disk.refuse(disk::Kind::Log, true);
        machine.has_faulty_reads = true;
        world.expect_successor(active);
        world.disk_is_repaired(active, true);
    }
}

/// A node becomes active again within its grace period, after another node has written.
pub fn the_role_returns_within_the_grace_period(world: &mut World) {
    for _ in 0..3 {
        let first = world.expect_recovery();
        world.run_for(SECOND);
        world.cut_off(first);
        let second = world.expect_successor(first);
        world.run_for(SECOND / 5);
        world.net.heal();
        world.run_for(SECOND / 2);
        world.switch_over(second, Some(first));
        world.run_for(2 * SECOND);
    }
}

/// An agent without a gate hangs just before the lease expires. The VIP is then removed only when its lifetime in the
/// kernel ends.
pub fn the_agent_hangs_as_the_lease_expires(world: &mut World) {
    world.vip_mix.ungated_agents = 1000;
    world.expect_recovery();
    world.clients.rest_until_us = FOR_GOOD;
    for _ in 0..12 {
        let has_address = |world: &World| {
            let holds = |id: u64| world.machines[id as usize - 1].kernel.holds(world.now_us);
            world.active().is_some_and(holds)
        };
        world.expect_within(FAILOVER_US, "the active node holds the address", has_address);
        world.run_between(SECOND / 2, SECOND);
        let Some(active) = world.active() else { continue };
        world.cut_off(active);
        let is_about_to_expire = |world: &World| {
            let now_ms = world.machines[active as usize - 1].clock.at_ms(world.now_us);
            !world.replica(active).may_answer(now_ms + 20)
        };
        world.expect_within(FAILOVER_US, "the lease expires", is_about_to_expire);
        world.machines[active as usize - 1].freeze_agent(world.now_us + 2 * SECOND);
        world.run_for(2 * SECOND);
        world.net.heal();
    }
}

/// Every node gives up on the PBX. One of them must still become active, and start the PBX soon after the cause is
/// gone.
pub fn the_pbx_fails_on_all_nodes(world: &mut World) {
    world.expect_recovery();
    world.clients.rest_until_us = FOR_GOOD;
    for id in NODES {
        let machine = &mut world.machines[id as usize - 1];
        (machine.pbx_broken_until_us, machine.unit_runs) = (FOR_GOOD, false);
        machine.agent.iter_mut().for_each(Agent::loses_unit);
    }
    world.run_for(40 * SECOND);
    let active = world.active_or(1);
    world.cut_off(active);
    world.expect_successor(active);
    world.run_for(15 * SECOND);
}
