//! When the gate drops the kernel's refusals. The rules are in `refusals`.

use super::world::{World, unit};
use super::*;

const LIMIT_MS: u64 = 30_000;

fn drops_refusals(world: &World) -> bool {
    world.core.drops_refusals_until() > BootMs(world.now)
}

/// A database and a PBX that may take five minutes to start.
fn slow_units() -> Vec<Unit> {
    let mut units = vec![unit("database"), unit("pbx")];
    for policy in &mut units {
        policy.start_timeout = Duration::from_secs(300);
    }
    units
}

fn standby(units: Vec<Unit>) -> World {
    let mut world = World::of(units);
    world.hear(Role::Standby, 6, 0);
    world.pass(200);
    world
}

/// Returns an active node whose second unit runs, but does not become healthy.
fn starting(units: Vec<Unit>) -> World {
    let mut world = standby(units);
    world.sick[1] = true;
    world.pass_leased(Role::Active, 7, 1000);
    assert_eq!(world.state(1), "starting");
    world
}

/// Lets time pass on the active node, and returns for how many milliseconds of it refusals were dropped.
fn dropped_ms(world: &mut World, millis: u64) -> u64 {
    let mut dropped = 0;
    for _ in 0..millis / 20 {
        world.hear(Role::Active, 7, 1500);
        if drops_refusals(world) {
            dropped += 20;
        }
        world.pass(20);
    }
    dropped
}

#[test]
fn refusals_are_dropped_from_before_the_vip_is_added_until_the_pbx_is_healthy() {
    for maintenance in [false, true] {
        let mut world = standby(slow_units());
        world.orders.maintenance = maintenance;
        assert!(!drops_refusals(&world));
        world.hear(Role::Promoting, 7, 1500);
        assert_eq!(world.address_until, None);
        while world.state(1) != "healthy" {
            assert!(drops_refusals(&world), "maintenance: {maintenance}");
            world.hear(Role::Active, 7, 1500);
            world.pass(20);
        }
        assert_eq!(world.core.drops_refusals_until(), BootMs(0));
    }
}

#[test]
fn the_time_counts_from_the_vip_and_not_from_the_promotion() {
    let mut world = standby(slow_units());
    world.sick[1] = true;
    for _ in 0..60 {
        let mounting = Facts {
            writable: false,
            ..world.facts(Role::Promoting, 7, 1500)
        };
        world.step(Event::Facts(mounting));
        world.pass(1000);
    }
    assert_eq!(world.address_until, None);
    assert_eq!(dropped_ms(&mut world, 2 * LIMIT_MS), LIMIT_MS);
    assert_eq!(world.state(1), "starting");
}

#[test]
fn neither_a_second_attempt_nor_a_suspension_extends_the_time() {
    let mut units = slow_units();
    units[1].start_timeout = Duration::from_secs(20);
    let mut world = starting(units);
    let deadline = world.core.drops_refusals_until();
    world.hear(Role::Suspended, 7, 0);
    world.pass(1000);
    assert_eq!(world.address_until, None);
    world.take();
    world.pass_leased(Role::Active, 7, 25_000);
    assert!(world.verbs().contains(&(1, Verb::Start)));
    assert_eq!(world.core.drops_refusals_until(), deadline);

    world.pass_leased(Role::Active, 7, 4000);
    assert_eq!(dropped_ms(&mut world, 5000), 0);
    assert_eq!(world.state(1), "starting");
}

#[test]
fn the_time_also_counts_for_a_vip_that_is_added_while_the_disks_stall() {
    let mut world = standby(slow_units());
    world.hear(Role::Promoting, 7, 1500);
    for _ in 0..LIMIT_MS / 100 + 10 {
        let stalled = Facts {
            stalled: true,
            grace_until: Some(BootMs(world.now + 3000)),
            ..world.facts(Role::Suspended, 7, 1500)
        };
        world.step(Event::Facts(stalled));
        world.pass(100);
    }
    assert!(world.core.vip_held());
    assert!(!drops_refusals(&world));
}

#[test]
fn a_new_role_gets_the_whole_time_again() {
    let mut world = starting(slow_units());
    world.pass_leased(Role::Active, 7, LIMIT_MS);
    assert!(!drops_refusals(&world));
    world.hear(Role::Standby, 8, 0);
    world.pass(1000);
    world.pass_leased(Role::Active, 9, 1000);
    assert!(drops_refusals(&world));
}

#[test]
fn a_restart_in_place_counts_as_a_start() {
    for is_ordered in [false, true] {
        let mut world = World::of(slow_units()).activated();
        if is_ordered {
            world.orders.restart_revision += 1;
        } else {
            world.running[1] = false;
        }
        while world.state(1) == "healthy" {
            world.hear(Role::Active, 7, 1500);
            world.pass(20);
        }
        while world.state(1) != "healthy" {
            assert!(drops_refusals(&world), "{}, ordered: {is_ordered}", world.state(1));
            world.hear(Role::Active, 7, 1500);
            world.pass(20);
        }
        assert!(!drops_refusals(&world));
    }
}

#[test]
fn a_non_critical_unit_keeps_no_caller_waiting() {
    let mut units = slow_units();
    units[1].critical = false;
    assert!(!drops_refusals(&starting(units)));
}

#[test]
fn callers_are_refused_after_pbx_stop_and_wait_again_after_pbx_start() {
    let mut world = starting(slow_units());
    world.order_stop(true);
    assert_eq!(dropped_ms(&mut world, 2000), 0);
    world.order_stop(false);
    assert_eq!(dropped_ms(&mut world, 2 * LIMIT_MS), LIMIT_MS);
}

#[test]
fn callers_are_refused_when_the_pbx_ends_during_maintenance_or_is_stopped_by_hand() {
    for maintenance in [false, true] {
        let mut world = World::of(slow_units()).activated();
        world.orders.maintenance = maintenance;
        world.running[1] = false;
        if !maintenance {
            world.interventions[1] = Some(Intervention::Stop(1));
        }
        assert_eq!(dropped_ms(&mut world, 5000), 0, "maintenance: {maintenance}");
        assert_eq!(world.state(1), "stopped");
    }
}

#[test]
fn callers_are_refused_once_the_pbx_has_failed_and_through_its_retries() {
    let mut world = starting(vec![unit("database"), unit("pbx")]);
    while world.state(1) != "failed" {
        assert!(drops_refusals(&world));
        world.hear(Role::Active, 7, 1500);
        world.pass(20);
    }
    world.take();
    assert_eq!(dropped_ms(&mut world, 2 * LIMIT_MS), 0);
    assert!(world.verbs().contains(&(1, Verb::Start)));
}

#[test]
fn callers_wait_on_the_old_node_of_a_switchover_unless_the_pbx_stays_stopped() {
    for is_stopped in [false, true] {
        let mut world = World::of(slow_units()).activated();
        world.orders.stopped = is_stopped;
        world.hear(Role::Handover, 7, 1500);
        while world.address_until.is_some() {
            assert_eq!(drops_refusals(&world), !is_stopped);
            world.pass(20);
        }
        world.hear(Role::Standby, 8, 0);
        assert!(!drops_refusals(&world));
    }
}

#[test]
fn callers_are_refused_during_a_shutdown_without_a_successor() {
    let mut world = starting(slow_units());
    world.step(Event::Shutdown);
    assert!(!drops_refusals(&world));
}

#[test]
fn an_adopted_pbx_is_not_starting_until_it_is_restarted() {
    let mut world = World::of(slow_units());
    world.running = vec![true; 2];
    world.sick[1] = true;
    assert_eq!(dropped_ms(&mut world, 2000), 0);
    assert_eq!(world.state(1), "starting");
    world.orders.restart_revision += 1;
    world.pass_leased(Role::Active, 7, 1000);
    assert!(drops_refusals(&world));
}
