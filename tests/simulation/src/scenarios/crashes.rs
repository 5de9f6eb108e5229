//! Scenarios in which nodes lose what they had in memory or on disk.

use super::script::{FAILOVER_US, FOR_GOOD, NODES, UNCLEAN_WAIT_US};
use crate::clock::SECOND;
use crate::timers;
use crate::world::World;

/// Each failure comes when all nodes have caught up, so no acknowledged write is ever lost.
pub fn one_failure_at_a_time(world: &mut World) {
    for _ in 0..4 {
        let active = world.expect_recovery();
        world.run_between(1000, SECOND);
        let failing = world.random.one_of(&[active, active, 1, 2, 3]);
        if world.random.chance(300) {
            world.cut_off(failing);
        } else {
            world.cut_power(failing);
        }
        world.run_between(10_000, 4 * SECOND);
        if world.random.chance(800) {
            world.expect_service(FAILOVER_US);
        }
        world.restore_everything();
    }
    world.expect_nothing_lost();
}

/// Cuts one standby off, so that only two nodes have the newest entries. The other standby then loses some of them in a
/// power failure. Returns the active node and the standby that lost power.
fn crash_one_of_two_holders(world: &mut World) -> (u64, u64) {
    let active = world.expect_recovery();
    let (standby, deaf) = world.others(active);
    world.cut_off(deaf);
    let hangs_us = world.random.between(10_000, SECOND);
    world.hang_disk(standby, hangs_us);
    world.run_between(10_000, SECOND);
    world.cut_power(standby);
    (active, standby)
}

/// The active node is cut off before a crashed standby has caught up. The two standbys must not elect a leader that
/// lacks the entries which were lost in the crash.
pub fn a_standby_crashes_and_then_the_active_node_is_cut_off(world: &mut World) {
    for _ in 0..3 {
        let (active, standby) = crash_one_of_two_holders(world);
        world.run_for(5000);
        world.net.heal();
        world.boot(standby);
        world.run_between(1000, 2 * SECOND);
        world.cut_off(active);
        world.run_between(SECOND, UNCLEAN_WAIT_US * 7 / 10);
        world.restore_everything();
    }
    world.expect_nothing_lost();
}

/// A standby loses entries in a crash, and then stops gracefully. That stop must not count as a clean shutdown, because
/// only the active node, which is cut off, still has the entries.
pub fn a_standby_that_lost_entries_stops_gracefully(world: &mut World) {
    for _ in 0..3 {
        let (active, standby) = crash_one_of_two_holders(world);
        world.net.heal();
        world.cut_off(active);
        for _ in 0..2 {
            world.boot(standby);
            world.run_between(1000, SECOND);
            world.stop_replica(standby);
        }
        world.boot(standby);
        world.run_between(SECOND, UNCLEAN_WAIT_US * 9 / 10);
        world.restore_everything();
    }
    world.expect_nothing_lost();
}

/// A restarted standby reaches only the other standby, which follows the leader. No election takes place, so none may
/// be reported.
pub fn one_link_keeps_a_restarted_standby_from_the_leader(world: &mut World) {
    let active = world.expect_recovery();
    let (standby, _) = world.others(active);
    world.cut_power(standby);
    world.net.cut(active, standby, FOR_GOOD);
    world.net.cut(standby, active, FOR_GOOD);
    world.boot(standby);
    world.run_for(3 * UNCLEAN_WAIT_US);
    world.net.heal();
    world.expect_service(FAILOVER_US);
    assert!(
        !world.any_replica(|replica| replica.core().durable_alone_ms().is_some()),
        "an election without the third node is reported, and there was none"
    );
}

/// A standby's disk loses a synced write to the log. The other two nodes still have the entries, so the standby gets
/// them again.
pub fn a_standby_loses_a_synced_write(world: &mut World) {
    for _ in 0..3 {
        let active = world.expect_recovery();
        let (standby, _) = world.others(active);
        world.machines[standby as usize - 1].disk.lose_log_write();
        world.run_between(1000, 100_000);
        world.cut_power(standby);
        world.run_between(1000, SECOND);
        world.boot(standby);
    }
    world.expect_recovery();
}

/// A node returns with an empty disk and is resynced. Before it has caught up, another node or a link fails.
pub fn a_new_disk(world: &mut World) {
    for _ in 0..2 {
        world.expect_recovery();
        let struck = world.random.between(1, 4);
        let (late, other) = world.others(struck);
        // Sometimes only two nodes have the newest entries, and one of them loses its disk.
        match world.random.between(0, 3) {
            0 => world.cut_off(late),
            1 => world.hang_disk(late, 2 * SECOND),
            _ => {}
        }
        world.run_between(1000, SECOND);
        world.cut_power(struck);
        world.replace_disk(struck);
        world.restore_everything();
        let is_resynced = |world: &World| world.machines[struck as usize - 1].whole;
        world.expect_within(6 * FAILOVER_US, "the new disk is resynced", is_resynced);
        match world.random.between(0, 6) {
            0 => world.cut_power(other),
            1 => world.cut_off(other),
            2 => world.hang_disk(struck, SECOND),
            3 => world.switch_over(world.active_or(other), None),
            4 => {
                world.cut_power(late);
                world.cut_off(other);
                world.boot(late);
            }
            _ => {}
        }
        world.run_between(1000, 15 * SECOND);
        if world.random.chance(300) {
            world.cut_power(struck);
        }
        world.restore_everything();
    }
    world.expect_recovery();
}

/// One node never returns. The remaining two keep serving through further crashes and network cuts.
pub fn one_node_is_gone_for_good(world: &mut World) {
    world.expect_recovery();
    let gone = world.random.between(1, 4);
    world.cut_power(gone);
    for _ in 0..4 {
        let (one, _) = world.others(gone);
        if world.random.chance(500) {
            world.cut_power(one);
        } else {
            world.cut_off(one);
        }
        world.run_between(1000, 2 * SECOND);
        world.net.heal();
        world.boot(one);
        world.run_between(1000, 2 * SECOND);
    }
    world.expect_service(FAILOVER_US + UNCLEAN_WAIT_US);
}

/// Hangs all disks briefly, so that the cluster has entries that not all nodes have synced. Returns the active node.
fn make_busy(world: &mut World) -> u64 {
    let active = world.expect_recovery();
    for id in NODES {
        let hangs_us = world.random.between(1, SECOND / 2);
        world.hang_disk(id, hangs_us);
    }
    world.run_between(1, SECOND);
    active
}

fn reports_joint_crash(world: &World) -> bool {
    world.any_replica(|replica| replica.core().crashed_together_ms().is_some())
}

pub fn all_three_lose_power(world: &mut World) {
    make_busy(world);
    NODES.into_iter().for_each(|id| world.cut_power(id));
    let log_end = |world: &World, id| {
        let core = world.replica(id).core();
        (core.term_at(core.last()), core.last())
    };
    world.boot(1);
    world.boot(2);
    world.run_between(1, UNCLEAN_WAIT_US / 2);
    let has_leader = |world: &World| world.any_replica(|replica| replica.core().is_leader());
    assert!(!has_leader(world), "two nodes did not wait for the third");
    world.boot(3);
    let (term, index) = NODES
        .map(|id| log_end(world, id))
        .into_iter()
        .max()
        .expect("three nodes");
    world.expect_within(FAILOVER_US, "a leader is elected", has_leader);
    let leads_with_longest =
        world.any_replica(|replica| replica.core().is_leader() && replica.core().term_at(index) == term);
    assert!(leads_with_longest, "the longest log did not win");
    assert!(reports_joint_crash(world), "nobody reports that several nodes crashed");
    world.expect_recovery();
}

/// The active node still has everything that it has acknowledged, so no node may report a possible loss of data.
pub fn both_standbys_lose_power(world: &mut World) {
    let active = make_busy(world);
    let (one, other) = world.others(active);
    world.cut_power(one);
    world.cut_power(other);
    world.restore_everything();
    world.expect_recovery();
    assert!(!reports_joint_crash(world), "the active node had not crashed");
}

pub fn only_two_come_back(world: &mut World) {
    make_busy(world);
    NODES.into_iter().for_each(|id| world.cut_power(id));
    let gone = world.random.between(1, 4);
    let (one, other) = world.others(gone);
    world.boot(one);
    world.boot(other);
    // A fast clock waits a little less in true time.
    let until_us = world.now_us + UNCLEAN_WAIT_US / 1000 * (1000 - timers::DRIFT_PERMILLE);
    let is_early = world.run_until(until_us, |world| world.active().is_some());
    assert!(!is_early, "two nodes elected a leader without waiting for the third");
    world.expect_service(FAILOVER_US);
    assert!(
        world.any_replica(|replica| replica.core().durable_alone_ms().is_some()),
        "nobody reports that only the durable logs decided"
    );
}

/// After a power failure on all nodes, the third node keeps returning and dying before it can be elected. Its log may
/// be the longest, but the other two must not wait for it for ever.
pub fn the_third_node_never_stays(world: &mut World) {
    make_busy(world);
    NODES.into_iter().for_each(|id| world.cut_power(id));
    world.restore_everything();
    let third = world.random.between(1, 4);
    let until_us = world.now_us + 4 * UNCLEAN_WAIT_US + FAILOVER_US;
    while world.active().is_none() && world.judge.broken.is_none() {
        assert!(world.now_us < until_us, "two healthy nodes wait for the third for ever");
        world.run_for(SECOND / 2);
        world.cut_power(third);
        world.run_for(SECOND);
        world.boot(third);
    }
}
