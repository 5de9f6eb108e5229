//! Scenarios in which findings and the operator's orders decide where the PBX runs.

use holdfast_health::catalog::{Finding, Findings};
use holdfast_health::placement::{Reason, place};
use holdfast_health::status::Key;

use super::register::give_and_wait;
use super::script::{FAILOVER_US, FOR_GOOD};
use crate::agent::Agent;
use crate::clock::SECOND;
use crate::world::World;

impl World {
    /// Starts a cluster with the register, which replicates the operator's orders, and waits until the PBX runs.
    /// Returns the active node and the two others.
    pub(super) fn serve_with_register(&mut self) -> (u64, u64, u64) {
        self.has_register = true;
        let active = self.expect_recovery();
        self.expect_within(FAILOVER_US, "the PBX runs", |world| {
            world.machines[active as usize - 1].unit_runs
        });
        self.run_for(SECOND);
        let (one, other) = self.others(active);
        (active, one, other)
    }

    fn find(&mut self, id: u64, finding: Finding) {
        self.set_findings(id, Findings::NONE.with(finding));
    }

    fn expect_no_move(&mut self, us: u64) {
        let roles = self.figures.roles;
        assert!(
            !self.run_until(self.now_us + us, |world| world.figures.roles > roles),
            "the role has moved"
        );
    }

    pub(super) fn break_pbx(&mut self, id: u64) {
        let machine = &mut self.machines[id as usize - 1];
        (machine.pbx_broken_until_us, machine.unit_runs) = (FOR_GOOD, false);
        machine.agent.iter_mut().for_each(Agent::loses_unit);
    }
}

pub fn only_a_better_node_takes_over(world: &mut World) {
    let (active, one, other) = world.serve_with_register();
    world.find(one, Finding::ProgramMissing);
    world.find(other, Finding::TargetUnreachable);
    world.find(active, Finding::TargetUnreachable);
    world.expect_no_move(12 * SECOND);
    world.break_pbx(active);
    assert_eq!(world.expect_successor(active), other);
    world.expect_no_move(12 * SECOND);
}

pub fn a_pin_holds_until_the_agent_is_lost(world: &mut World) {
    let (active, one, other) = world.serve_with_register();
    world.set_findings(active, Findings::NONE.with(Finding::LeftAlone).with(Finding::LinkDown));
    world.expect_no_move(2 * SECOND);
    world.set_findings(active, Findings::NONE);
    world.find(one, Finding::OtherSoftware);
    world.find(other, Finding::OtherSoftware);
    world.run_for(SECOND);
    give_and_wait(world, one, &Key::Drain(&format!("n{active}")).to_string(), true);
    let pin = world.random.one_of(&[Key::Stop, Key::Maintenance]);
    give_and_wait(world, other, &pin.to_string(), true);
    world.set_findings(one, Findings::NONE);
    world.find(active, Finding::VipFailed);
    world.expect_no_move(12 * SECOND);
    world.kill_agent(active);
    assert_eq!(world.expect_successor(active), one);
}

pub fn a_new_agent_knows_the_failures_and_the_due_orders(world: &mut World) {
    let (failed, ..) = world.serve_with_register();
    world.break_pbx(failed);
    let active = world.expect_successor(failed);
    world.run_for(3 * SECOND);
    let has_failed = |world: &World| {
        world
            .replica(failed)
            .node
            .view()
            .findings
            .contains(Finding::FailedBefore)
    };
    for id in [failed, active] {
        world.kill_agent(id);
    }
    world.start_agent(failed);
    world.run_for(2 * SECOND);
    assert!(has_failed(world));

    give_and_wait(world, failed, &Key::Restart.to_string(), true);
    let runs = |world: &World| world.machines[active as usize - 1].unit_runs;
    assert!(runs(world));
    world.start_agent(active);
    world.expect_within(2 * SECOND, "the PBX stops", |world| !runs(world));
    world.expect_within(2 * SECOND, "the PBX starts", runs);
    world.run_for(SECOND);
    world.kill_agent(active);
    world.start_agent(active);
    assert!(
        !world.run_until(world.now_us + 3 * SECOND, |world| !runs(world)),
        "it has restarted twice"
    );
    give_and_wait(world, active, &Key::Clear.to_string(), true);
    world.expect_within(2 * SECOND, "the failure is forgotten", |world| !has_failed(world));
}

pub fn the_named_successor_takes_over(world: &mut World) {
    for _ in 0..3 {
        let (active, one, other) = world.serve_with_register();
        let able = Vec::from_iter(
            Finding::ALL
                .iter()
                .copied()
                .filter(|it| it.grade() < Finding::AgentMissing.grade()),
        );
        for id in [one, other] {
            let finding = world.random.one_of(&able);
            world.find(id, finding);
        }
        world.run_for(SECOND);
        let facts = world.replica(active).node.view().placement.clone().expect("it leads");
        let named = Vec::from_iter(place(&facts).successors.into_iter().map(|node| node.id()));
        world.cut_power(active);
        let successor = world.expect_successor(active);
        assert!(named.contains(&successor), "n{successor} is not one of {named:?}");
        [one, other]
            .into_iter()
            .for_each(|id| world.set_findings(id, Findings::NONE));
        world.restore_everything();
    }
}

pub fn a_fault_that_follows_the_role_moves_it_once(world: &mut World) {
    let (first, ..) = world.serve_with_register();
    world.find(first, Finding::SlowDisk);
    let second = world.expect_successor(first);
    let failover = world
        .replica(second)
        .node
        .view()
        .failover
        .clone()
        .expect("it has taken over");
    let decided = place(&failover.facts.expect("the handover has them"));
    assert_eq!(decided.reason, Reason::Fault(Finding::SlowDisk));
    world.set_findings(first, Findings::NONE);
    world.find(second, Finding::SlowDisk);
    world.expect_no_move(12 * SECOND);
}
