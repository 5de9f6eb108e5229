//! A unit with `restores_calls` is killed if it will be started again, and otherwise stopped gracefully.

use super::world::{World, unit};
use super::*;

const KILLED: [(usize, Verb); 2] = [(1, Verb::Abort), (0, Verb::Stop)];
const GRACEFUL: [(usize, Verb); 2] = [(1, Verb::Stop), (0, Verb::Stop)];

fn serving() -> World {
    World::of(vec![
        unit("database"),
        Unit {
            restores_calls: true,
            ..unit("switch")
        },
    ])
    .activated()
}

#[test]
fn only_a_stop_order_makes_a_switchover_or_a_restart_graceful() {
    for (role, restarts) in [(Role::Handover, 0), (Role::Active, 1)] {
        for (is_stopped, expected) in [(false, KILLED), (true, GRACEFUL)] {
            let mut world = serving();
            (world.orders.stopped, world.orders.restart_revision) = (is_stopped, restarts);
            world.pass_leased(role, 7, 3000);
            assert_eq!(world.verbs()[..2], expected, "{role:?}, stopped: {is_stopped}");
        }
    }
}

#[test]
fn a_shutdown_waits_to_hear_of_a_successor() {
    for (role, expected) in [(Role::Handover, KILLED), (Role::Active, GRACEFUL)] {
        let mut world = serving();
        world.step(Event::Shutdown);
        world.pass_leased(Role::Active, 7, 1000);
        assert_eq!((world.verbs(), world.core.vip_held()), (vec![], true));
        world.pass_leased(role, 7, 3000);
        assert_eq!(world.verbs(), expected, "{role:?}");
    }
}

#[test]
fn the_kill_waits_for_a_slow_unit_only_if_that_is_critical() {
    for critical in [false, true] {
        let switch = Unit {
            restores_calls: true,
            ..unit("switch")
        };
        let web = Unit {
            critical,
            ..unit("web")
        };
        let mut world = World::of(vec![switch, web]).activated();
        world.immortal[1] = true;
        world.step(Event::Shutdown);
        world.pass_leased(Role::Handover, 7, 1000);
        assert_eq!(world.running, [critical, true], "critical: {critical}");
    }
}
