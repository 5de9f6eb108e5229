//! A PBX that is slow or busy, and a kernel that is, are not made worse.

use holdfast_proto::control::{ReachCheck, ReachReport, reach_check};

use super::reach::Input;
use super::world::{World, unit};
use super::*;
use crate::ProbeCause;

/// A world whose unit, or else its one service, never comes up within its minute.
fn hung_start(is_service: bool) -> World {
    let mut world = World::of(vec![Unit {
        start_timeout: Duration::from_secs(60),
        ..unit("u0")
    }]);
    world.sick[0] = !is_service;
    if is_service {
        world.add_service("sip", true, &[]).never_starts = true;
    }
    world.activated()
}

/// Returns the whole minutes until the start is killed. DNS is silent here for the given seconds.
fn minutes_until_kill(world: &mut World, silent_s: u64, standby: reach_check::State) -> u64 {
    let is_killed = |second: &u64| {
        let now = BootMs(world.now);
        for job in world.core.take_reach_jobs() {
            let error = (*second < silent_s).then(|| "no answer".to_owned());
            world.core.hear_reach(now, Input::Result { job: job.id, error });
        }
        let checks = vec![ReachCheck {
            name: "DNS".into(),
            state: standby.into(),
            ..ReachCheck::default()
        }];
        world.core.hear_reach(
            now,
            Input::Peers(vec![ReachReport {
                round: now.0,
                checks,
                ..ReachReport::default()
            }]),
        );
        world.pass_long(Role::Active, 7, 1000);
        assert!(*second != 30 || world.refuses[0] || world.reports("dns-silent") == (silent_s > 30));
        !world.verbs().is_empty()
    };
    ((0..3600).find(is_killed).unwrap() + 10) / 60
}

#[test]
fn a_start_waits_for_dns_only_while_it_answers_no_node_and_for_15_minutes() {
    use reach_check::State::{Failing, Steady, Unknown};
    for is_service in [false, true] {
        for (silent_s, standby, minutes) in [
            (9999, Failing, 15),
            (9999, Unknown, 15),
            (9999, Steady, 1),
            (180, Failing, 4),
            (0, Failing, 1),
        ] {
            assert_eq!(
                minutes_until_kill(&mut hung_start(is_service), silent_s, standby),
                minutes,
                "{silent_s} {standby:?}"
            );
        }
    }
    let mut world = hung_start(false);
    (world.running[0], world.refuses[0]) = (false, true);
    assert_eq!(
        minutes_until_kill(&mut world, 9999, Failing),
        1,
        "its process has ended"
    );
}

#[test]
fn a_pbx_that_is_up_causes_no_lookups() {
    let mut world = World::new(1).activated();
    world.pass_long(Role::Active, 7, 60_000);
    assert!(world.core.take_reach_jobs().is_empty());
}

#[test]
fn each_retry_of_a_start_that_timed_out_gets_twice_the_time() {
    for is_service in [false, true] {
        let (mut world, mut limits) = (hung_start(is_service), Vec::new());
        for _ in 0..3600 {
            world.pass_long(Role::Active, 7, 1000);
            let is_named = |limit: &u64| world.has_alarm(&format!("not healthy within {limit}s"));
            limits.extend([60, 120, 240, 480, 900, 960].into_iter().filter(is_named));
        }
        limits.dedup();
        assert_eq!(limits, [60, 120, 240, 480, 900]);
    }
}

#[test]
fn a_unit_that_is_down_is_retried_once_when_a_full_disk_has_space_again() {
    let fill_and_free = |world: &mut World| {
        world.is_full = true;
        world.pass_long(Role::Active, 7, 1000);
        world.is_full = false;
        world.pass_long(Role::Active, 7, 1000);
        world.verbs()
    };
    let restart = [(0, Verb::Abort), (0, Verb::Start)];
    assert_eq!(fill_and_free(&mut World::new(1).activated()), []);

    let mut world = hung_start(false);
    assert_eq!(fill_and_free(&mut world), restart);
    assert_eq!(fill_and_free(&mut world), []);

    let mut world = hung_start(false);
    while !world.reports("unit-failed") {
        world.pass_long(Role::Active, 7, 200);
    }
    world.take();
    assert_eq!(fill_and_free(&mut world), restart);
    assert!(!world.reports("unit-failed"));

    assert_eq!(fill_and_free(&mut hung_start(true)), []);
    let mut world = hung_start(false);
    world.orders.maintenance = true;
    assert_eq!(fill_and_free(&mut world), []);
}

#[test]
fn a_busy_pbx_and_a_refused_probe_are_only_alarms() {
    for (cause, has_calls, id) in [
        (ProbeCause::Busy, true, "unit-overloaded"),
        (ProbeCause::Kernel("full".into()), false, "unit-probe-refused"),
    ] {
        for health_overload in [None, Some(Duration::from_secs(30))] {
            let probes = vec![world::probe(None)];
            let mut world = World::of(vec![Unit {
                health_overload,
                probes,
                ..unit("u0")
            }])
            .activated();
            (world.sick[0], world.has_calls, world.cause) = (true, has_calls, cause.clone());
            world.pass_long(Role::Active, 7, 1_200_000);
            assert!(world.verbs().is_empty() && world.reports(id));
            (world.has_calls, world.cause) = (false, ProbeCause::Busy);
            world.pass_leased(Role::Active, 7, 2000);
            assert_eq!(world.verbs(), [(0, Verb::Abort), (0, Verb::Start)]);
        }
    }
}

/// A world whose unit, or else its one service, has a SIP probe and no way to count its calls.
fn without_call_count(is_service: bool) -> World {
    let mut world = World::of(vec![Unit {
        probes: vec![world::probe(is_service.then(|| "sip".to_owned()))],
        ..unit("u0")
    }]);
    if is_service {
        world.add_service("sip", true, &[]);
    }
    world.are_calls_unknown = true;
    world.cause = ProbeCause::Busy;
    world.activated()
}

#[test]
fn a_pbx_that_answers_503_and_cannot_count_its_calls_gets_ten_minutes() {
    for is_service in [false, true] {
        let mut world = without_call_count(is_service);
        // Each burst has its own ten minutes.
        for _ in 0..2 {
            world.sick[0] = false;
            world.pass_long(Role::Active, 7, 2000);
            assert!(!world.reports("unit-overloaded"));
            world.sick[0] = true;
            world.pass_long(Role::Active, 7, 595_000);
            assert_eq!(world.verbs(), []);
            assert!(world.has_alarm("ten minutes"));
        }
        world.pass_long(Role::Active, 7, 8000);
        assert!(!world.verbs().is_empty());
        // A start that only ever answers 503 has just its timeout.
        world.pass_long(Role::Active, 7, 4000);
        assert!(world.reports("unit-failed") && !world.reports("unit-overloaded"));
    }
}

#[test]
fn a_pbx_that_falls_silent_after_503_is_restarted_without_waiting() {
    let mut world = without_call_count(false);
    world.sick[0] = true;
    world.pass_long(Role::Active, 7, 20_000);
    world.cause = ProbeCause::Unit;
    world.pass_long(Role::Active, 7, 2400);
    assert_eq!(world.verbs(), [(0, Verb::Abort), (0, Verb::Start)]);
}

#[test]
fn the_crash_of_a_service_during_maintenance_is_only_an_event() {
    let mut world = without_call_count(true);
    world.orders.maintenance = true;
    world.pass_long(Role::Active, 7, 2000);
    assert!(!world.reports("unit-restarted"));
    world.services[0].seen.fault = Some("it has exited".to_owned());
    world.pass_long(Role::Active, 7, 10_000);
    assert!(world.reports("unit-restarted") && world.verbs().is_empty());
}

#[test]
fn a_slow_kernel_keeps_neither_a_start_nor_a_switchover_waiting() {
    let mut world = World::new(1);
    world.hear(Role::Standby, 6, 0);
    world.is_kernel_slow = true;
    let mut world = world.activated();
    world.pass_long(Role::Active, 7, 60_000);
    assert_eq!(world.core.phase(BootMs(world.now)), "active: the PBX is healthy");
    assert!(world.reports("kernel-query-failed") && !world.take().contains(&Duty::AddVip));
    world.pass_leased(Role::Handover, 7, 1000);
    assert_eq!(world.core.released_term(), 7);
    world.is_kernel_slow = false;
    world.take();
    world.pass_long(Role::Standby, 8, 6000);
    assert!(!world.reports("kernel-query-failed") && world.take().contains(&Duty::ClearSource));
}

#[test]
fn a_new_agent_takes_a_pbx_with_calls_for_one_that_has_come_up() {
    let policy = || {
        vec![Unit {
            probes: vec![world::probe(None)],
            ..unit("u0")
        }]
    };
    for cause in [ProbeCause::Busy, ProbeCause::Kernel("full".into())] {
        let mut world = World::of(policy());
        world.records = World::of(policy()).activated().records;
        (world.running[0], world.sick[0], world.has_calls, world.cause) = (true, true, true, cause);
        world.pass_leased(Role::Active, 7, 10_000);
        assert!(world.verbs().is_empty() && world.core.units_healthy_since().is_some());
        assert_eq!(world.state(0), "unhealthy");
    }
}

#[test]
fn a_new_agent_waits_for_a_busy_pbx_that_cannot_count_its_calls() {
    let earlier = without_call_count(false);
    let mut world = World::of(vec![Unit {
        probes: vec![world::probe(None)],
        ..unit("u0")
    }]);
    world.records = earlier.records;
    (world.running[0], world.sick[0]) = (true, true);
    (world.are_calls_unknown, world.cause) = (true, ProbeCause::Busy);
    world.pass_long(Role::Active, 7, 590_000);
    assert_eq!(world.verbs(), []);
    world.pass_long(Role::Active, 7, 120_000);
    assert!(!world.verbs().is_empty());
}
