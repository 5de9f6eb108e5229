//! Scenarios in which a node gets another address. The end of each run requires that all nodes have the same addresses.

use super::script::FAILOVER_US;
use crate::clock::SECOND;
use crate::world::World;
use holdfast_replicator::membership::{ChangeRefusal, Spread, spread};

/// Waits until each node has seen both others healthy, and returns the active one.
fn settle(world: &mut World) -> u64 {
    let has_converged = |world: &World| world.addresses_have_converged().is_ok();
    world.expect_within(FAILOVER_US, "all nodes use the same addresses", has_converged);
    world.expect_recovery();
    world.run_for(2 * SECOND);
    world.expect_recovery()
}

/// The move is requested on a random node. That node or another one then fails before the change has spread.
pub fn standbys_move_while_nodes_fail(world: &mut World) {
    for _ in 0..3 {
        let active = settle(world);
        let (moved, other) = world.others(active);
        let on = world.random.between(1, 4);
        assert!(matches!(
            world.move_node(on, active),
            Err(ChangeRefusal::MovesActive(_))
        ));
        world.move_node(on, moved).expect("all nodes are healthy");
        let failing = world.random.one_of(&[on, moved, other]);
        if world.random.chance(500) {
            world.cut_power(failing);
        } else {
            world.cut_off(failing);
        }
        world.run_between(1000, 4 * SECOND);
        world.restore_everything();
    }
    settle(world);
    world.expect_nothing_lost();
}

/// Two moves get the same revision of the membership. Neither revision is higher, so neither move replaces the
/// other. The conflict is reported, and repeating the command resolves it.
pub fn two_operators_move_a_node_at_once(world: &mut World) {
    let active = settle(world);
    let (moved, other) = world.others(active);
    let first = world.move_node(active, moved).expect("all nodes are healthy");
    world
        .move_node(other, moved)
        .expect("it has not heard of the first change");
    world.run_for(5 * SECOND);
    let theirs = &world.machines[other as usize - 1].members;
    assert_eq!(spread(Some(theirs), &first), Spread::Conflict);
    world.move_node(active, moved).expect("the other two are healthy");
    settle(world);
}

/// The node that accepted a move loses its store while the third node is cut off. The move must still reach all nodes.
pub fn a_move_outlasts_the_disk_of_the_only_peer_that_knew(world: &mut World) {
    let active = world.expect_recovery();
    let (moved, unaware) = world.others(active);
    world.run_for(2 * SECOND);
    let members = world.move_node(active, moved).expect("the cluster is healthy");
    world.cut_off(unaware);
    world.expect_within(2 * SECOND + FAILOVER_US, "the node has moved", |world| {
        let machine = &world.machines[moved as usize - 1];
        machine.address == members.nodes[moved as usize - 1].address && machine.replica().is_some()
    });
    world.run_for(2 * SECOND);
    world.cut_power(active);
    world.replace_disk(active);
    world.judge.addresses = Some(members);
}

/// A node moves itself and loses its store before any peer hears of the move. Only its own configuration file has the
/// new address.
pub fn a_node_moves_itself_and_loses_its_store(world: &mut World) {
    let active = settle(world);
    let (moved, _) = world.others(active);
    let members = world.move_node(moved, moved).expect("the cluster is healthy");
    world.cut_power(moved);
    world.replace_disk(moved);
    world.judge.addresses = Some(members);
    world.boot(moved);
    settle(world);
}
