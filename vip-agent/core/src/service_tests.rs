//! The supervision of compose services, and how far probes are believed.

use proptest::prelude::*;

use super::world::{World, unit};
use super::*;

/// Each service is given as whether it is critical, and what it depends on. Each probe names a service or none.
fn stack(services: &[(bool, Vec<u16>)], probes: impl IntoIterator<Item = Option<usize>>) -> World {
    let probe = |id: Option<usize>| world::probe(id.map(|id| format!("s{id}")));
    let mut world = World::of(vec![Unit {
        probes: probes.into_iter().map(probe).collect(),
        ..unit("pbx")
    }]);
    for (id, (critical, depends_on)) in services.iter().enumerate() {
        world.add_service(&format!("s{id}"), *critical, depends_on);
    }
    world
}

/// A database, two critical services and a non-critical one.
fn pbx(probe: Option<usize>) -> World {
    stack(
        &[(true, vec![]), (true, vec![0]), (true, vec![0]), (false, vec![0])],
        [probe],
    )
}

impl World {
    fn run(&mut self, millis: u64) -> Vec<Verb> {
        self.pass_long(Role::Active, 7, millis);
        self.verbs().into_iter().map(|(_, verb)| verb).collect()
    }

    fn crash(&mut self, id: usize) {
        self.services[id].seen.fault = Some("it has exited".to_owned());
    }
}

#[test]
fn each_service_has_its_own_budget() {
    let mut world = pbx(Some(1)).activated();
    world.services[1].is_hung = true;
    assert_eq!(world.run(3000), [Verb::RestartService(1)]);
    world.crash(2);
    assert_eq!(
        (world.run(3000), world.state(0)),
        (vec![Verb::RestartService(2)], "healthy")
    );
    world.crash(2);
    assert_eq!(
        (world.run(3000), world.state(0), world.has_failed()),
        (vec![], "failed", true)
    );
}

#[test]
fn a_crash_looping_non_critical_service_backs_off_and_never_fails_the_unit() {
    let mut world = pbx(None).activated();
    world.crash(3);
    world.services[3].crashes = true;
    assert_eq!(
        world.run(60_000),
        [Verb::RestartService(3); 4],
        "at once, then after 5, 10 and 20 s"
    );
    assert!(world.state(0) == "healthy" && !world.has_failed() && world.has_alarm("pbx/s3"));
    world.services[3].crashes = false;
    world.run(30_000);
    assert!(!world.has_alarm("pbx/s3"));
}

#[test]
fn a_slow_health_check_is_reported_while_it_lasts_and_restarts_nothing() {
    let mut world = pbx(None).activated();
    for is_slow in [true, false] {
        world.services[1].seen.is_slow = is_slow;
        assert_eq!(world.run(3000), []);
        assert_eq!(world.reports("unit-check-slow"), is_slow);
    }
}

#[test]
fn the_probe_of_the_unit_counts_while_a_critical_service_keeps_failing() {
    let mut world = pbx(None).activated();
    world.crash(2);
    world.services[2].crashes = true;
    world.run(60_000);
    world.sick[0] = true;
    assert_eq!(world.run(2600), [Verb::Abort, Verb::Start]);
}

#[test]
fn the_whole_unit_is_restarted_if_its_service_does_not_help_and_no_standby_takes_over() {
    let mut world = pbx(Some(1)).activated();
    world.sick[0] = true;
    assert_eq!(world.run(12_000), [Verb::RestartService(1), Verb::Abort, Verb::Start]);
}

#[test]
fn without_the_engine_only_a_critical_fault_moves_the_role() {
    let mut world = pbx(Some(1)).activated();
    world.is_engine_down = true;
    world.crash(3);
    assert_eq!((world.run(120_000), world.has_failed()), (vec![], false));
    assert!(world.has_alarm("does not answer"));
    world.crash(2);
    assert_eq!((world.run(1000), world.has_failed()), (vec![], true));
    world.is_engine_down = false;
    assert_eq!(
        (world.run(2000), world.has_failed()),
        ([2, 3].map(Verb::RestartService).into(), false)
    );
}

#[test]
fn an_operator_restarts_one_part_once_and_uses_no_budget() {
    let mut world = pbx(Some(1)).activated();
    for revision in 1..4 {
        world.orders.maintenance = revision == 3;
        world.part_restarts.insert("pbx/s0".into(), revision);
        assert_eq!(world.run(3000), [Verb::RestartServiceGracefully(0)]);
        world.part_restarts.insert("pbx".into(), revision);
        assert_eq!(
            (world.run(3000), world.state(0)),
            (vec![Verb::Stop, Verb::Start], "healthy")
        );
    }
}

#[test]
fn a_service_that_was_stopped_during_maintenance_starts_with_its_full_budget() {
    let mut world = pbx(None).activated();
    world.orders.maintenance = true;
    world.crash(2);
    assert_eq!(world.run(3000), []);
    world.orders.maintenance = false;
    assert_eq!(world.run(3000), [Verb::RestartService(2)]);
    world.crash(2);
    assert_eq!(world.run(3000), [Verb::RestartService(2)]);
}

#[test]
fn a_probe_that_has_never_passed_restarts_nothing_but_a_crash_does() {
    for probe in [None, Some(1)] {
        let mut world = pbx(probe);
        world.sick[0] = true;
        assert_eq!((world.run(600_000), world.has_failed()), (vec![Verb::Start], false));
        assert!(world.has_alarm("probably wrong") && world.state(0) == "unhealthy");
        world.crash(1);
        assert_eq!(world.run(60_000), [Verb::RestartService(1)]);
    }
}

#[test]
fn a_probe_that_stops_passing_is_tried_once_on_each_node() {
    for probe in [None, Some(1)] {
        let mut last = pbx(probe).activated();
        last.sick[0] = true;
        last.run(6000);
        for node in ["second", "third"] {
            assert!(last.has_failed());
            let mut next = pbx(probe);
            (next.node, next.records, next.sick[0]) = (node.into(), last.records, true);
            assert_eq!(next.run(600_000), [Verb::Start]);
            last = next;
        }
        assert!(!last.has_failed() && last.has_alarm("probably wrong"));
        last.sick[0] = false;
        last.run(2000);
        assert!(!last.has_alarm("probably wrong"));
        last.sick[0] = true;
        assert_ne!(last.run(2000), []);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_state_of_one_service_delays_the_recovery_of_an_unrelated_one(
        shape in prop::collection::vec(any::<(bool, u8)>(), 8),
        history in prop::collection::vec((0..8usize, 0..4u8, 0..20_000u64), 0..12),
        victim in 0..8usize,
        hangs: bool,
    ) {
        let mut services: Vec<(bool, Vec<u16>)> = Vec::new();
        for (critical, mask) in shape {
            let direct = (0..).zip(&services).filter(|(id, (critical, _))| *critical && mask >> id & 1 == 1);
            services.push((critical, direct.flat_map(|(id, (_, below))| below.iter().copied().chain([id])).collect()));
        }
        let mut world = stack(&services, (0..8).map(Some)).activated();
        let is_related = |id: usize| id == victim || services[victim].1.contains(&(id as u16));
        for (id, defect, millis) in history.into_iter().filter(|(id, ..)| !is_related(*id)) {
            (world.services[id].crashes, world.services[id].never_starts) = (defect == 0, defect == 1);
            if defect == 2 && world.services[id].seen.fault.is_none() {
                world.services[id].is_hung = true;
            } else {
                world.crash(id);
            }
            prop_assert!(!world.run(millis).contains(&Verb::RestartService(victim as u16)));
        }
        world.run(2000);
        if hangs {
            world.services[victim].is_hung = true;
        } else {
            world.crash(victim);
        }
        // A check takes place every 600 ms, and a hang needs two.
        world.run(if hangs { 1600 } else { 1000 });
        prop_assert!(!world.services[victim].is_hung && world.services[victim].seen.fault.is_none());
    }
}
