//! The restart policy and the order of units, one rule in each test.

use super::world::{World, at, unit};
use super::*;

const RESTART: [(usize, Verb); 2] = [(0, Verb::Abort), (0, Verb::Start)];

fn active(units: Vec<Unit>) -> World {
    World::of(units).activated()
}

fn run(world: &mut World, millis: u64) {
    world.pass_leased(Role::Active, 7, millis);
}

fn after(name: &str, others: &[&str]) -> Unit {
    Unit {
        after: Some(others.iter().map(|other| (*other).to_owned()).collect()),
        ..unit(name)
    }
}

#[test]
fn an_unhealthy_unit_is_killed_and_restarted_and_then_moves_the_role_although_it_runs() {
    for healthy_ms in [0, 620_000] {
        let mut world = active(vec![unit("pbx"), after("web", &[])]);
        world.pass_long(Role::Active, 7, healthy_ms);
        world.sick[0] = true;
        run(&mut world, 1400);
        assert_eq!((world.verbs(), world.has_failed()), (RESTART.to_vec(), false));
        run(&mut world, 3000);
        assert_eq!((world.state(0), world.state(1)), ("failed", "healthy"));
        assert!(world.running[0] && world.has_failed() && world.has_alarm("pbx has failed"));
        world.sick[0] = false;
        run(&mut world, 1000);
        assert!(!world.has_failed() && !world.has_alarm("failed"));
        assert_eq!(world.core.not_eligible_because(at(world.now)), [""; 0]);
    }
}

#[test]
fn only_restarts_within_the_window_count() {
    let mut world = active(vec![Unit {
        restarts: 2,
        restart_window: Duration::from_secs(60),
        ..unit("pbx")
    }]);
    for wait_ms in [40_000, 40_000, 40_000, 4000] {
        world.running[0] = false;
        run(&mut world, wait_ms);
        assert_eq!((world.verbs(), world.state(0)), (RESTART.to_vec(), "healthy"));
    }
    world.running[0] = false;
    run(&mut world, 1000);
    assert_eq!((world.verbs(), world.has_failed()), (vec![], true));
}

#[test]
fn a_switchover_kills_a_failed_unit_at_once_and_stops_the_others_gracefully() {
    let pbx = Unit {
        restarts: 0,
        ..unit("pbx")
    };
    let mut world = active(vec![unit("db"), pbx, unit("web")]);
    world.sick[1] = true;
    run(&mut world, 2000);
    world.hear(Role::Handover, 7, 1500);
    assert_eq!(world.verbs(), [(2, Verb::Stop), (1, Verb::Abort)]);
    world.pass_leased(Role::Handover, 7, 500);
    assert_eq!(world.verbs(), [(0, Verb::Stop)]);
}

#[test]
fn retries_back_off_to_one_in_five_minutes() {
    let mut world = active(vec![unit("pbx")]);
    (world.running[0], world.refuses[0]) = (false, true);
    run(&mut world, 4000);
    world.take();
    let starts = [330_000, 3_030_000].map(|millis| {
        world.pass_long(Role::Active, 7, millis);
        assert!(world.has_failed() && world.has_alarm("pbx has failed"));
        world.verbs().iter().filter(|(_, verb)| *verb == Verb::Start).count()
    });
    assert_eq!(starts, [6, 10], "after 5, 10, 20, 40, 80 and 160 s, then every 300 s");
}

#[test]
fn failed_probes_do_not_count_during_the_grace_period_but_death_does() {
    let patient = || Unit {
        health_grace: Duration::from_secs(20),
        ..unit("pbx")
    };
    let mut world = active(vec![patient()]);
    world.sick[0] = true;
    run(&mut world, 15_000);
    assert_eq!(world.verbs(), []);
    run(&mut world, 5000);
    assert_eq!(world.verbs(), RESTART);

    let mut world = active(vec![patient()]);
    world.running[0] = false;
    run(&mut world, 1000);
    assert_eq!(world.verbs(), RESTART);
}

#[test]
fn a_slow_answer_is_not_a_failure() {
    let mut world = active(vec![unit("pbx")]);
    world.unit_takes = 4000;
    run(&mut world, 60_000);
    assert_eq!((world.verbs(), world.state(0)), (vec![], "healthy"));
}

#[test]
fn a_non_critical_unit_is_retried_and_reported_and_disturbs_nothing() {
    let mut world = World::of(vec![
        Unit {
            critical: false,
            ..unit("board")
        },
        unit("pbx"),
    ]);
    world.refuses[0] = true;
    let mut world = world.activated();
    assert!(world.core.units_healthy_since().is_some());
    run(&mut world, 60_000);
    let verbs = world.verbs();
    assert!(
        verbs.len() >= 4 && verbs.iter().all(|(unit, _)| *unit == 0),
        "{verbs:?}"
    );
    assert!(!world.has_failed() && world.has_alarm("non-critical unit board"));
    assert_eq!(world.core.not_eligible_because(at(world.now)), [""; 0]);
}

#[test]
fn a_unit_is_not_blamed_while_one_before_it_is_restarted() {
    let slow_start = Unit {
        start_timeout: Duration::from_secs(60),
        ..unit("db")
    };
    let mut world = active(vec![slow_start, unit("pbx")]);
    world.sick = vec![true, true];
    run(&mut world, 20_000);
    world.sick = vec![false, false];
    run(&mut world, 2000);
    assert_eq!((world.verbs(), world.state(1)), (RESTART.to_vec(), "healthy"));
}

#[test]
fn independent_units_start_and_stop_side_by_side() {
    let mut world = World::of(vec![unit("db"), after("cache", &[]), after("pbx", &["db", "cache"])]);
    world.sick[0] = true;
    world.pass_leased(Role::Promoting, 7, 1000);
    assert_eq!(world.verbs(), [(0, Verb::Start), (1, Verb::Start)]);
    world.sick[0] = false;
    run(&mut world, 1000);
    assert_eq!(world.verbs(), [(2, Verb::Start)]);
    world.unit_takes = 300;
    world.pass_leased(Role::Handover, 7, 500);
    assert_eq!(world.verbs(), [(2, Verb::Stop)]);
    world.pass_leased(Role::Handover, 7, 300);
    assert_eq!(world.verbs(), [(1, Verb::Stop), (0, Verb::Stop)]);
}

#[test]
fn a_unit_that_needs_no_vip_starts_before_the_vip_is_here() {
    let mut world = World::of(vec![
        Unit {
            needs_vip: false,
            ..unit("db")
        },
        unit("pbx"),
    ]);
    let vip_not_before = BootMs(world.now + 1000);
    let mut wait = |steps| {
        for _ in 0..steps {
            let facts = world.facts(Role::Active, 7, 1500);
            world.step(Event::Facts(Facts {
                vip_not_before,
                ..facts
            }));
            world.pass(100);
        }
        (world.verbs(), world.core.vip_held())
    };
    assert_eq!(wait(8), (vec![(0, Verb::Start)], false));
    assert_eq!(wait(8), (vec![(1, Verb::Start)], true));
}

#[test]
fn a_switchover_does_not_wait_for_a_non_critical_unit_while_calls_are_down() {
    let web = Unit {
        critical: false,
        stop_timeout: Duration::from_secs(60),
        ..after("web", &[])
    };
    let mut world = active(vec![unit("pbx"), web]);
    world.stop_fails[1] = 100;
    world.pass_leased(Role::Handover, 7, 1500);
    assert_eq!(world.core.released_term(), 7);
}

/// Docker may not have started yet when the agent does.
#[test]
fn a_standby_whose_unit_never_answered_can_still_serve_as_a_last_resort() {
    let mut world = World::new(1);
    world.unclear[0] = true;
    world.pass_long(Role::Standby, 6, 30_000);
    assert!(world.core.is_last_resort(at(world.now)));
}
