//! Scenarios in which a virtual machine is reverted to a snapshot.

use crate::choice::make;
use crate::clock::SECOND;
use crate::revert::Step;
use crate::world::World;
use holdfast_storage::types::Ino;

/// The snapshot holds entries that were never committed. The cluster discards them and commits other entries.
/// In the first round it commits fewer entries than it has discarded, and in the second round more.
pub fn a_reverted_node_applies_nothing_of_its_divergent_tail(world: &mut World) {
    for (lost, committed) in [(6, 1), (2, 6)] {
        let old = world.expect_recovery();
        let create = |world: &mut World, id: u64, count: u32| {
            for number in 0..count {
                let name = format!("{}-{number}", world.now_us);
                world.perform(id, make((Ino::ROOT, name.into()), None, false));
            }
            world.run_for(SECOND / 2);
        };
        world.clients.quiet = true;
        world.run_for(2 * SECOND);
        world.cut_off(old);
        create(world, old, lost);
        world.revert(old, Step::Snapshot);
        let new = world.expect_successor(old);
        world.restore_everything();
        create(world, new, committed);
        world.run_for(2 * SECOND);

        // The leader's heartbeats reach the reverted node before the leader hears of its log.
        world.net.cut(old, new, world.now_us + SECOND);
        world.net.delay(old, new, SECOND, world.now_us + 4 * SECOND);
        world.revert(old, Step::PowerOff);
        world.run_for(8 * SECOND);
        let leader = world.replica(new).core();
        assert!(
            leader.peer(old).is_some_and(|peer| peer.forgot.is_some()),
            "the revert was not detected"
        );
        assert_eq!(
            world.replica(old).core().term_at(leader.committed()),
            Some(leader.term())
        );
        world.clients.quiet = false;
    }
}
