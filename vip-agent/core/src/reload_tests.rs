//! Reloading units while the PBX runs. In `World`, a unit's id is its position in the lists of facts.

use std::time::Duration;

use super::world::{World, at, unit};
use super::*;

/// An active node with the units u0 and u1, and room for the ids 2 and 3.
fn active() -> World {
    World::with_spare_ids(vec![unit("u0"), unit("u1")], 2).activated()
}

fn reload(world: &mut World, units: &[(usize, &str)]) {
    let unit = |(id, name): &(usize, &str)| ReloadedUnit {
        id: *id,
        policy: unit(name),
        is_changed: *id > 1,
    };
    world.core.reload(at(world.now), units.iter().map(unit).collect());
}

#[test]
fn a_replaced_unit_is_stopped_before_its_successor_starts_and_the_others_keep_running() {
    let mut world = active();
    reload(&mut world, &[(2, "u0"), (1, "u1")]);
    // The unit that comes after it fails its probes meanwhile.
    (world.unit_takes, world.sick[1]) = (400, true);
    world.pass_leased(Role::Active, 7, 1500);
    world.sick[1] = false;
    world.pass_leased(Role::Active, 7, 3000);
    assert_eq!(world.verbs(), [(0, Verb::Stop), (2, Verb::Start)]);
    assert_eq!((world.state(0), world.state(1)), ("healthy", "healthy"));
    assert!(!world.core.is_reloading() && world.fault_texts().is_empty());
}

#[test]
fn removed_units_stop_in_reverse_order_and_added_units_start() {
    let mut world = active();
    reload(&mut world, &[(2, "a"), (3, "b")]);
    world.pass_leased(Role::Active, 7, 2000);
    let expected = [(1, Verb::Stop), (0, Verb::Stop), (2, Verb::Start), (3, Verb::Start)];
    assert_eq!(world.verbs(), expected);
    assert_eq!(world.running, [false, false, true, true]);
}

#[test]
fn new_limits_restart_nothing_and_apply_at_once() {
    let mut world = active();
    let reloaded = |id: usize| ReloadedUnit {
        id,
        policy: Unit {
            restarts: 0,
            health_every: Duration::from_millis(100),
            ..unit(&format!("u{id}"))
        },
        is_changed: true,
    };
    world.core.reload(at(world.now), vec![reloaded(0), reloaded(1)]);
    world.pass_leased(Role::Active, 7, 1000);
    world.sick[1] = true;
    world.pass_leased(Role::Active, 7, 400);
    assert_eq!((world.verbs(), world.state(1)), (vec![], "failed"));
}

#[test]
fn a_retiring_unit_is_fenced_like_any_other() {
    let mut world = active();
    world.immortal[1] = true;
    reload(&mut world, &[(0, "u0")]);
    world.pass_leased(Role::Active, 7, 300);
    world.take();
    world.hear(Role::Lost, 7, 0);
    world.pass(1000);
    assert_eq!(world.verbs(), [(1, Verb::Kill), (0, Verb::Kill)]);
    assert!(world.core.released_term() < 7, "a process of the role still runs");
    world.running[1] = false;
    world.pass(500);
    assert_eq!(world.core.released_term(), 7);
}

#[test]
fn a_standby_starts_nothing_and_forgets_the_failure_of_a_replaced_unit() {
    let mut world = active();
    world.sick[1] = true;
    world.pass_leased(Role::Active, 7, 5000);
    world.hear(Role::Handover, 7, 10_000);
    world.pass(1000);
    world.hear(Role::Standby, 8, 0);
    world.pass(500);
    world.take();
    assert!(!world.core.not_eligible_because(at(world.now)).is_empty());
    reload(&mut world, &[(0, "u0"), (2, "u1")]);
    world.pass(500);
    assert_eq!(world.verbs(), []);
    assert_eq!(world.core.not_eligible_because(at(world.now)), [""; 0]);
}

#[test]
fn maintenance_completes_a_replacement_but_starts_no_new_unit() {
    let mut world = active();
    world.orders.maintenance = true;
    world.pass_leased(Role::Active, 7, 200);
    reload(&mut world, &[(0, "u0"), (2, "u1"), (3, "new")]);
    world.pass_leased(Role::Active, 7, 3000);
    assert_eq!(world.verbs(), [(1, Verb::Stop), (2, Verb::Start)]);
}
