//! Scenarios about a node that serves alone.

use super::script::FAILOVER_US;
use crate::clock::SECOND;
use crate::world::World;

impl World {
    /// Turns two machines off and recovers the third to serve alone. Returns that survivor, once it serves, and the
    /// other two.
    pub(super) fn serve_alone(&mut self) -> (u64, [u64; 2]) {
        self.expect_recovery();
        self.clients.rest_until_us = self.now_us + 2 * SECOND;
        self.run_for(2 * SECOND - 1);
        let survivor = self.random.between(1, 4);
        self.recover_alone(survivor);
        self.expect_service(FAILOVER_US);
        (survivor, self.others(survivor).into())
    }
}

pub fn the_quorum_returns_without_an_interruption_and_for_good(world: &mut World) {
    let (survivor, lost) = world.serve_alone();
    lost.into_iter().for_each(|id| world.replace_disk(id));
    world.cut_power(survivor);
    world.boot(survivor);
    world.expect_service(FAILOVER_US);
    world.boot(lost[0]);
    world.expect_within(3 * FAILOVER_US, "the quorum returns", |world| {
        assert_eq!(world.active(), Some(survivor));
        !world.has_survivor()
    });
    world.cut_power(lost[0]);
    world.run_for(2 * SECOND);
    assert_eq!(world.active(), None);
    world.cut_power(survivor);
    world.boot(survivor);
    assert!(!world.run_until(world.now_us + FAILOVER_US, |world| world.active().is_some()));
}

/// The survivor is cut off at each step of its return to a quorum. The promises fail the run if two nodes then serve.
pub fn two_new_nodes_do_not_replace_the_survivor(world: &mut World) {
    let (survivor, lost) = world.serve_alone();
    for id in lost {
        world.replace_disk(id);
        world.boot(id);
    }
    let steps: [fn(&World, u64) -> bool; 2] = [
        |world, _| world.figures.copies > 0,
        |world, id| !world.replica(id).core().is_alone(),
    ];
    for has_reached in steps {
        world.expect_within(3 * FAILOVER_US, "the next step", |world| has_reached(world, survivor));
        world.cut_off(survivor);
        let is_replaced =
            |world: &World| world.any_replica(|replica| replica.id != survivor && replica.core().is_leader());
        // This is longer than a node waits after an unclean shutdown.
        assert!(!world.run_until(world.now_us + 15 * SECOND, is_replaced));
        assert!(!world.any_replica(|replica| replica.core().follows_other()));
        world.net.heal();
    }
    // The record of the forced recovery is not deleted yet, but a restart must not make the survivor the only voter
    // again.
    world.cut_power(survivor);
}

pub fn old_nodes_stand_down(world: &mut World) {
    let (survivor, lost) = world.serve_alone();
    let epoch = world.epoch_of(survivor);
    world.restore_everything();
    world.expect_within(FAILOVER_US, "both stand down", |world| {
        lost.iter().all(|id| world.replica(*id).halted().is_some())
    });
    world.run_for(5 * SECOND);
    assert_eq!(world.figures.copies, 0, "an old store was overwritten");
    // An old node that still runs does not keep a new one from joining.
    for id in lost {
        world.cut_power(id);
        world.replace_disk(id);
        world.boot(id);
        world.expect_within(3 * FAILOVER_US, "the new node is resynced", |world| {
            world.machines[id as usize - 1].whole
        });
    }
    assert_eq!((world.active(), world.epoch_of(survivor)), (Some(survivor), epoch));
}
