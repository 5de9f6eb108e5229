//! The operator's orders: stop, start, restart, maintenance and clear.

use super::world::{World, at, unit};
use super::*;

fn run(world: &mut World, millis: u64) {
    world.pass_leased(Role::Active, 7, millis);
}

fn fail_over_to_here(world: &mut World, term: u64) {
    world.hear(Role::Standby, term - 1, 0);
    world.pass(1000);
    world.take();
    world.pass_leased(Role::Promoting, term, 500);
    world.pass_leased(Role::Active, term, 2000);
}

#[test]
fn a_stopped_pbx_keeps_the_vip_and_stays_stopped_through_a_failover() {
    let mut world = World::new(2).activated();
    world.order_stop(true);
    run(&mut world, 2000);
    assert_eq!(world.verbs(), [(1, Verb::Stop), (0, Verb::Stop)]);
    assert!(world.core.vip_held() && world.core.released_term() < 7);
    fail_over_to_here(&mut world, 9);
    assert_eq!((world.verbs(), world.core.vip_held()), (vec![], true));
    world.order_stop(false);
    world.pass_leased(Role::Active, 9, 1000);
    assert_eq!(world.verbs(), [(0, Verb::Start), (1, Verb::Start)]);
}

#[test]
fn a_restart_is_carried_out_once_and_not_by_the_successor_of_an_older_agent() {
    let mut world = World::new(1).activated();
    world.orders.restart_revision = 4;
    run(&mut world, 5000);
    assert_eq!(world.verbs(), [(0, Verb::Stop), (0, Verb::Start)]);
    assert_eq!(world.core.restart_revision(), 4);

    let mut later = World::new(1);
    (later.orders, later.running) = (world.orders, vec![true]);
    run(&mut later, 2000);
    assert_eq!((later.verbs(), later.state(0)), (vec![], "healthy"));
}

/// Replaces the agent. The new one finds the register and the units as they are.
fn successor(world: &World) -> World {
    let mut next = World::new(world.running.len());
    (next.orders, next.running, next.records) = (world.orders, world.running.clone(), world.records.clone());
    next
}

#[test]
fn an_order_that_arrives_between_two_agents_is_carried_out_once() {
    let mut world = World::new(1).activated();
    world.orders.restart_revision = 4;
    let mut second = successor(&world);
    run(&mut second, 5000);
    assert_eq!(second.verbs(), [(0, Verb::Stop), (0, Verb::Start)]);
    assert_eq!(second.core.restart_revision(), 4);

    second.orders.maintenance = true;
    run(&mut second, 1000);
    second.order_stop(true);
    let mut third = successor(&second);
    assert_eq!(third.state(0), "unknown");
    run(&mut third, 5000);
    assert_eq!(third.verbs(), [(0, Verb::Stop)]);

    // The vendor's script starts the PBX during maintenance.
    third.running[0] = true;
    let mut fourth = successor(&third);
    run(&mut fourth, 5000);
    assert_eq!(fourth.verbs(), []);
}

#[test]
fn a_restart_of_one_unit_is_complete_only_when_the_unit_has_stopped() {
    let mut world = World::new(1).activated();
    world.part_restarts.insert("u0".into(), 4);
    world.hear(Role::Active, 7, 1000);
    world.records.extend(world.core.changed_records());
    assert_eq!(world.state(0), "stopping");
    for expected in [&[(0, Verb::Stop), (0, Verb::Start)][..], &[]] {
        let mut next = successor(&world);
        (next.part_restarts, next.running) = (world.part_restarts.clone(), vec![true]);
        run(&mut next, 5000);
        assert_eq!(next.verbs(), expected);
        world = next;
    }
}

#[test]
fn clear_does_not_delay_the_restart_of_a_unit_that_hangs_afterwards() {
    let time_to_restart = |clear_revision| {
        let pbx = Unit {
            health_grace: Duration::from_secs(10),
            ..unit("pbx")
        };
        let mut world = World::of(vec![pbx]).activated();
        run(&mut world, 60_000);
        world.orders.clear_revision = clear_revision;
        run(&mut world, 2000);
        world.sick[0] = true;
        (1..100).find(|_| {
            run(&mut world, 500);
            !world.verbs().is_empty()
        })
    };
    assert!(time_to_restart(0).is_some());
    assert_eq!(time_to_restart(2), time_to_restart(0));
}

#[test]
fn a_failure_outlives_the_agent_until_it_is_cleared() {
    let mut world = World::new(1).activated();
    world.sick[0] = true;
    run(&mut world, 600_000);
    assert!(world.core.pbx_failed(at(world.now)));
    for (clear_revision, has_failed) in [(0, true), (2, false)] {
        let mut next = successor(&world);
        next.orders.clear_revision = clear_revision;
        next.hear(Role::Standby, 8, 0);
        next.pass(3000);
        let findings = next.core.findings(at(next.now));
        assert_eq!(
            findings.contains(holdfast_health::catalog::Finding::FailedBefore),
            has_failed
        );
    }
}

#[test]
fn maintenance_reports_but_neither_restarts_nor_moves() {
    let mut world = World::new(2).activated();
    world.orders.maintenance = true;
    (world.sick[0], world.running[1]) = (true, false);
    run(&mut world, 120_000);
    assert_eq!((world.state(0), world.state(1)), ("unhealthy", "stopped"));
    let units = world.core.units(at(world.now).boot);
    assert_eq!(units[1].detail, "it has ended during maintenance");
    assert!(world.verbs().is_empty() && !world.core.gives_up(at(world.now)));
    (world.sick[0], world.orders.maintenance) = (false, false);
    run(&mut world, 2000);
    assert_eq!(world.verbs(), [(1, Verb::Start)]);
}

#[test]
fn maintenance_keeps_fencing_and_a_new_active_node_starts_the_pbx() {
    let mut world = World::new(1).activated();
    world.orders.maintenance = true;
    // The vendor's script stops the PBX and starts it again.
    world.running[0] = false;
    run(&mut world, 2000);
    world.running[0] = true;
    run(&mut world, 2000);
    assert_eq!((world.verbs(), world.state(0)), (vec![], "healthy"));
    world.hear(Role::Lost, 7, 0);
    assert_eq!(world.verbs(), [(0, Verb::Kill)]);
    fail_over_to_here(&mut world, 9);
    assert_eq!(world.verbs(), [(0, Verb::Start)]);
}

#[test]
fn an_agent_that_starts_during_maintenance_starts_nothing_until_it_is_told_to() {
    let mut world = World::new(1);
    world.orders.maintenance = true;
    run(&mut world, 3000);
    assert_eq!(world.verbs(), []);
    world.order_stop(false);
    run(&mut world, 1000);
    assert_eq!(world.verbs(), [(0, Verb::Start)]);
}

#[test]
fn a_stopped_pbx_that_is_started_by_hand_is_stopped_again_except_during_maintenance() {
    for (maintenance, expected) in [(false, vec![(0, Verb::Stop)]), (true, vec![])] {
        let mut world = World::new(1).activated();
        world.orders.maintenance = maintenance;
        world.order_stop(true);
        run(&mut world, 1000);
        assert_eq!(world.verbs(), [(0, Verb::Stop)]);
        world.running[0] = true;
        run(&mut world, 3000);
        assert_eq!(world.verbs(), expected);
    }
}

#[test]
fn clear_retries_a_failed_unit_at_once_and_removes_its_faults() {
    let mut world = World::new(1).activated();
    (world.running[0], world.refuses[0]) = (false, true);
    run(&mut world, 100_000);
    world.refuses[0] = false;
    world.orders.clear_revision += 1;
    run(&mut world, 1000);
    assert_eq!((world.state(0), world.fault_texts()), ("healthy", vec![]));
}

#[test]
fn a_node_where_the_pbx_failed_is_eligible_after_clear_or_once_the_pbx_is_stable_elsewhere() {
    let endings: [fn(&mut World); 2] = [
        |world| world.orders.clear_revision += 1,
        |world| world.stable_elsewhere = true,
    ];
    for ending in endings {
        let mut world = World::new(1).activated();
        world.sick[0] = true;
        run(&mut world, 4000);
        world.pass_leased(Role::Handover, 7, 500);
        world.pass_long(Role::Standby, 8, 3_600_000);
        assert!(world.core.is_last_resort(at(world.now)));
        ending(&mut world);
        world.hear(Role::Standby, 8, 0);
        assert_eq!(world.core.not_eligible_because(at(world.now)), [""; 0]);
    }
}

#[test]
fn a_unit_that_was_down_during_maintenance_starts_when_its_node_takes_over_again() {
    let mut world = World::new(1).activated();
    world.orders.maintenance = true;
    run(&mut world, 1000);
    world.running[0] = false;
    run(&mut world, 20_000);
    assert_eq!(world.state(0), "stopped");
    fail_over_to_here(&mut world, 9);
    assert_eq!(world.verbs(), [(0, Verb::Start)]);
}
