//! Scenarios in which no node can take over, so the active node holds its PBX: it freezes the PBX instead of killing
//! it.

use super::SCENARIOS;
use super::script::{FAILOVER_US, FOR_GOOD, NODES};
use crate::choice::make;
use crate::clock::SECOND;
use crate::world::World;
use holdfast_health::catalog::{Finding, Findings};
use holdfast_health::placement::{Reason, place};
use holdfast_storage::types::Ino;

const HOLD_US: u64 = 30 * SECOND;

impl World {
    fn serve_with_hold(&mut self) -> u64 {
        self.set_hold(HOLD_US);
        let active = self.expect_recovery();
        self.run_for(3 * SECOND);
        active
    }

    fn is_held(&self, id: u64) -> bool {
        let kernel = &self.machines[id as usize - 1].kernel;
        kernel.is_unit_frozen && !kernel.holds(self.now_us)
    }

    fn has_no_pbx(&self, id: u64) -> bool {
        !self.machines[id as usize - 1].unit_runs
    }

    /// Runs for `us`, and fails if the PBX ends, the node's role ends or a request fails meanwhile.
    fn run_unharmed(&mut self, id: u64, us: u64) {
        let (epoch, failed) = (self.epoch_of(id), self.clients.failed);
        let is_harmed =
            |world: &Self| world.has_no_pbx(id) || world.epoch_of(id) != epoch || world.clients.failed > failed;
        assert!(
            !self.run_until(self.now_us + us, is_harmed),
            "the PBX was killed or got an error"
        );
    }

    /// Runs as `run_unharmed` does, and also fails if the PBX is frozen or the node stops answering for the VIP.
    fn expect_no_silence(&mut self, id: u64, us: u64) {
        for _ in 0..us / 100_000 {
            self.run_unharmed(id, 100_000);
            let machine = &self.machines[id as usize - 1];
            assert!(machine.answers_for_vip(self.now_us) && !machine.kernel.is_unit_frozen);
        }
    }

    fn expect_thaw(&mut self, id: u64) {
        self.run_unharmed(id, 4 * SECOND);
        assert!(self.active() == Some(id) && !self.machines[id as usize - 1].kernel.is_unit_frozen);
    }
}

/// The agent crashes during the hold, and the standbys' switch ports return before that of the active node.
pub fn the_pbx_is_held_while_the_switch_restarts(world: &mut World) {
    let active = world.serve_with_hold();
    let (standby, _) = world.others(active);
    world.isolate(standby, world.now_us + 15 * SECOND);
    world.isolate(active, world.now_us + 18 * SECOND);
    world.run_unharmed(active, 8 * SECOND);

    world.kill_agent(active);
    world.run_unharmed(active, SECOND);
    world.start_agent(active);
    world.run_unharmed(active, 8 * SECOND);
    assert!(world.is_held(active));
    world.expect_thaw(active);
}

pub fn the_pbx_is_held_while_both_standbys_are_down_or_all_nodes_pause(world: &mut World) {
    let active = world.serve_with_hold();
    let (one, other) = world.others(active);
    world.cut_power(one);
    world.cut_power(other);
    world.run_unharmed(active, 15 * SECOND);
    assert!(world.is_held(active));
    world.restore_everything();
    world.expect_thaw(active);

    for machine in &mut world.machines {
        machine.freeze_daemon(world.now_us + 20 * SECOND);
        machine.freeze_agent(world.now_us + 20 * SECOND);
    }
    world.run_unharmed(active, 20 * SECOND);
    world.expect_thaw(active);
}

/// All disks stall, and the active node's disk is the last to return. In two of three variants it also stalls first, so
/// the standbys have nothing left to write when their disks stall. In one of those two, a standby is also still
/// recovering from an earlier stall.
pub fn a_stall_of_all_disks_is_held_and_forgiven(world: &mut World) {
    let active = world.serve_with_hold();
    let variant = world.options.seed / SCENARIOS.len() as u64 % 3;
    if variant == 2 {
        let (standby, _) = world.others(active);
        world.hang_disk(standby, 5 * SECOND);
        world.run_for(28 * SECOND);
    }
    if variant > 0 {
        world.hang_disk(active, 22 * SECOND);
        world.storm(active, 20);
        world.clients.rest_until_us = world.now_us + 10 * SECOND;
        world.run_for(5 * SECOND / 2);
    }
    NODES
        .into_iter()
        .for_each(|id| world.hang_disk(id, if id == active { 22 } else { 20 } * SECOND));
    world.expect_no_silence(active, 19 * SECOND);
    world.expect_thaw(active);
    for _ in 0..12 {
        world.run_unharmed(active, SECOND);
        assert!(NODES.iter().all(|id| world.replica(*id).core().is_eligible()));
    }
}

pub fn a_stalled_disk_without_a_successor_silences_no_call(world: &mut World) {
    let active = world.serve_with_hold();
    let (standby, _) = world.others(active);
    world.cut_power(standby);
    world.hang_disk(active, 20 * SECOND);
    world.expect_no_silence(active, 22 * SECOND);
    assert_eq!(world.expect_service(SECOND), active);
}

/// The lagging standby needs entries that are only on the disks of the other two nodes. The hold is enabled in half of
/// the runs.
pub fn a_leader_whose_disk_hangs_lets_two_good_nodes_go_on(world: &mut World) {
    let hold_us = world.random.one_of(&[0, 300 * SECOND]);
    world.set_hold(hold_us);
    let hung = world.expect_recovery();
    let (lagging, _) = world.others(hung);
    world.stop(lagging, FOR_GOOD);
    world.run_for(3 * SECOND);
    world.storm(hung, 400);
    world.run_for(3 * SECOND);
    world.machines[hung as usize - 1].has_hung_disk = true;
    world.run_for(SECOND);
    world.boot(lagging);
    world.expect_successor(hung);
    world.expect_service(FAILOVER_US);
}

pub fn a_held_pbx_is_killed_when_another_node_has_served_or_the_hold_ends(world: &mut World) {
    let old = world.serve_with_hold();
    world.cut_off(old);
    world.run_for(2 * SECOND);
    let new = world.active().expect("the hold does not delay a failover");
    world.expect_within(4 * SECOND, "the PBX is held", |world| world.is_held(old));
    world.perform(new, make((Ino::ROOT, "written meanwhile".into()), None, false));
    world.run_for(SECOND);
    world.restore_everything();
    world.expect_within(SECOND, "the old PBX is killed", |world| world.has_no_pbx(old));

    let active = world.serve_with_hold();
    NODES.into_iter().for_each(|id| world.cut_off(id));
    world.run_unharmed(active, HOLD_US);
    let has_ended = |world: &World| world.has_no_pbx(active) && world.replica(active).node.waiting_requests() == 0;
    world.expect_within(5 * SECOND, "the hold ends", has_ended);
}

/// The held node can send but not receive. It therefore cannot win the election, even if the standbys delay their own
/// election to give it a head start.
pub fn a_deaf_held_node_does_not_block_the_failover(world: &mut World) {
    let old = world.serve_with_hold();
    NODES.into_iter().for_each(|id| world.net.cut(id, old, FOR_GOOD));
    world.expect_within(FAILOVER_US, "another node is active", |world| {
        world.active().is_some_and(|id| id != old)
    });
}

/// Both standbys vote, but each has the grade `barred` or `unable`. Once one of them can serve, it takes over at once.
pub fn nodes_that_cannot_serve_leave_a_hold_alone(world: &mut World) {
    let active = world.serve_with_hold();
    let (one, other) = world.others(active);
    for id in [one, other] {
        let finding = world
            .random
            .one_of(&[Finding::Drained, Finding::NeverServes, Finding::AgentMissing]);
        world.set_findings(id, Findings::NONE.with(finding));
    }
    world.run_for(SECOND);
    world.cut_off(active);
    world.run_unharmed(active, 15 * SECOND);
    world.restore_everything();
    world.expect_thaw(active);

    world.cut_off(active);
    world.run_unharmed(active, 8 * SECOND);
    let facts = world
        .replica(one)
        .node
        .view()
        .placement
        .clone()
        .expect("it follows no leader");
    assert_eq!(place(&facts).reason, Reason::NoNodeIsAble);
    world.set_findings(one, Findings::NONE);
    world.expect_within(3 * SECOND, "that standby is active", |world| {
        world.active() == Some(one)
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Options, Scenario, run_scenario};

    /// During a rolling upgrade, a file without `hold_ms` gives only some nodes a hold.
    fn play_with_one_hold(world: &mut World) {
        world.machines[0].timers.hold = std::time::Duration::from_micros(HOLD_US);
        for _ in 0..4 {
            let old = world.expect_recovery();
            world.run_for(3 * SECOND);
            for id in NODES {
                world.isolate(id, world.now_us + 10 * SECOND);
            }
            world.run_for(8 * SECOND);
            assert_eq!(world.is_held(old), old == 1);
            assert_eq!(world.has_no_pbx(old), old != 1);
            world.run_for(2 * SECOND);

            let old = world.expect_recovery();
            world.run_for(3 * SECOND);
            world.isolate(old, world.now_us + 10 * SECOND);
            world.expect_within(2 * FAILOVER_US, "another node is active", |world| {
                world.active().is_some_and(|id| id != old)
            });
            world.run_for(10 * SECOND);
            world.expect_within(5 * SECOND, "the old PBX is killed", |world| world.has_no_pbx(old));
        }
        world.expect_service(FAILOVER_US);
    }

    #[test]
    fn nodes_may_differ_in_their_holds() {
        let scenario = Scenario {
            name: "only n1 has a hold",
            play: play_with_one_hold,
        };
        for seed in 0..4 {
            let outcome = run_scenario(
                &Options {
                    seed,
                    ..Options::default()
                },
                &scenario,
            );
            assert_eq!(outcome.broken, None, "{}", outcome.story.join("\n"));
        }
    }
}
