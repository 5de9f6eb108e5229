//! Tests of the stops, restarts and updates that others request through systemd or Docker.

use std::time::Duration;

use holdfast_health::catalog::Finding;
use proptest::prelude::*;

use super::world::{World, unit};
use super::*;

const TERM: u64 = 7;

impl World {
    fn serve(&mut self, millis: u64) -> Vec<(usize, Verb)> {
        self.pass_leased(Role::Active, TERM, millis);
        self.verbs()
    }

    fn intervene(&mut self, unit: usize, runs: bool, intervention: Option<Intervention>) {
        (self.running[unit], self.interventions[unit]) = (runs, intervention);
    }

    fn stop_service(&mut self, id: usize, number: u64) {
        let seen = &mut self.services[id].seen;
        (seen.fault, seen.intervention) = (Some("it has exited".to_owned()), Some(Intervention::Stop(number)));
    }

    fn has(&self, finding: Finding) -> bool {
        self.core.findings(world::at(self.now)).contains(finding)
    }

    /// Does what the daemon does for `holdfast pbx start`.
    fn order_start(&mut self) {
        self.records.retain(|key, _| !key.starts_with("stopped/"));
        self.orders.stop_revision += 1;
    }

    /// Returns the node that takes over, with this one's records.
    fn successor(&self, mut next: Self) -> Self {
        next.records.clone_from(&self.records);
        next.activated()
    }
}

/// Service 1 depends on service 0. Service 2 is not critical.
fn with_services() -> World {
    let mut world = World::new(1);
    world.add_service("s0", true, &[]);
    world.add_service("s1", true, &[0]);
    world.add_service("s2", false, &[]);
    world
}

#[test]
fn slow_restarts_spend_no_budget_and_become_an_alarm_when_they_are_overdue() {
    let mut world = World::new(2).activated();
    for _ in 0..3 {
        world.sick[0] = true;
        world.intervene(0, true, Some(Intervention::Restart));
        assert_eq!(world.serve(3000), []);
        assert!(world.has(Finding::LeftAlone) && !world.has_alarm("somebody"));
        assert!(world.reports("unit-restarting"));
        assert_eq!(world.serve(3000), []);
        assert!(world.reports("unit-restart-overdue") && !world.reports("unit-restarting"));
        assert!(world.has_alarm("has taken more than"));
        world.sick[0] = false;
        world.intervene(0, true, None);
        assert_eq!(world.serve(1000), []);
        assert!(world.state(0) == "healthy" && !world.has(Finding::LeftAlone));
    }
    world.intervene(0, false, None);
    assert_eq!(world.serve(1500), [(0, Verb::Abort), (0, Verb::Start)]);
}

#[test]
fn the_end_of_an_update_starts_only_what_the_update_has_stopped() {
    let mut world = World::new(2).activated();
    world.intervene(1, false, Some(Intervention::Stop(1)));
    world.serve(1000);
    world.intervene(0, false, Some(Intervention::Update));
    world.intervene(1, false, Some(Intervention::Update));
    assert_eq!(world.serve(3000), []);
    assert_eq!(world.successor(World::new(2)).running, [true, false]);
    world.interventions.fill(None);
    assert_eq!(world.serve(3000), [(0, Verb::Start)]);
}

#[test]
fn a_skipped_start_ends_only_the_stop_that_its_own_node_has_made() {
    let named = |name: &str| {
        let mut world = World::new(1);
        world.node = name.to_owned();
        world
    };
    let mut first = named("n1").activated();
    first.intervene(0, false, Some(Intervention::Stop(1)));
    first.serve(1000);
    let mut second = first.successor(named("n2"));
    for (name, ends) in [("n3", false), ("n1", true)] {
        let mut standby = named(name);
        standby.records.clone_from(&second.records);
        standby.hear(Role::Standby, TERM, 0);
        assert_eq!(standby.core.role_state().starts, Starts::Forbidden);
        standby.step(Event::StartSkipped { unit: 0 });
        let own = standby
            .core
            .changed_records()
            .into_iter()
            .filter(|(key, _)| key.starts_with("agent/"));
        second.records.extend(own);
        second.serve(1000);
        assert_eq!((second.running[0], standby.reports("start-skipped")), (ends, !ends));
    }
    assert_eq!(second.records["stopped/u0"], "");
}

#[test]
fn a_start_that_is_skipped_while_the_agent_ends_the_unit_is_not_reported() {
    let mut world = World::new(1).activated();
    world.immortal[0] = true;
    world.hear(Role::Standby, TERM, 0);
    assert!(["stopping", "killing"].contains(&world.state(0)), "{}", world.state(0));
    world.step(Event::StartSkipped { unit: 0 });
    assert!(!world.reports("start-skipped"));
}

#[test]
fn a_stop_ends_by_hand_by_order_or_at_the_configured_limit() {
    for way in ["hand", "start", "restart", "limit"] {
        let manual_stop_limit = (way == "limit").then_some(Duration::from_secs(61));
        let mut world = World::of(vec![Unit {
            manual_stop_limit,
            ..unit("u0")
        }])
        .activated();
        world.intervene(0, false, Some(Intervention::Stop(1)));
        assert_eq!(world.serve(60_000), []);
        assert!(world.has_alarm("has stopped unit u0") && world.has(Finding::LeftAlone));
        match way {
            "hand" => world.intervene(0, true, None),
            "start" => world.order_start(),
            "restart" => drop(world.part_restarts.insert("u0".to_owned(), 1)),
            _ => {}
        }
        assert_eq!(
            world.serve(3000),
            Vec::from_iter((way != "hand").then_some((0, Verb::Start))),
            "{way}"
        );
        assert!(world.state(0) == "healthy" && world.fault_texts().is_empty(), "{way}");
        assert_eq!(world.successor(World::new(1)).running, [true], "{way}");
    }
}

#[test]
fn a_stopped_service_stays_stopped_while_the_others_are_supervised() {
    let mut world = with_services().activated();
    world.stop_service(2, 1);
    assert_eq!(world.serve(5000), []);
    assert!(world.state(0) == "healthy" && !world.has(Finding::LeftAlone));
    world.services[1].seen.fault = Some("it has exited".to_owned());
    assert_eq!(world.serve(2000), [(0, Verb::RestartService(1))]);
    world.stop_service(0, 2);
    assert_eq!(world.serve(5000), []);
    assert!(world.has(Finding::LeftAlone) && !world.has(Finding::PbxFailed));

    let mut next = world.successor(with_services());
    assert_eq!(next.serve(5000), []);
    next.order_start();
    assert_eq!(
        next.serve(3000),
        [0, 2].map(|id| (0, Verb::RestartServiceGracefully(id)))
    );
    assert_eq!(next.state(0), "healthy");
}

#[test]
fn a_stop_and_a_start_count_before_any_check_has_seen_them() {
    let mut world = World::new(1).activated();
    for (intervention, runs_elsewhere) in [(Intervention::Stop(1), false), (Intervention::Restart, true)] {
        // What was started has crashed at once.
        world.running[0] = false;
        world.step(Event::Intervened {
            unit: 0,
            service: None,
            intervention,
        });
        world.hear(Role::Active, TERM, 1500);
        assert_eq!(world.successor(World::new(1)).running, [runs_elsewhere]);
    }
    world.serve(2000);
    assert_eq!(world.state(0), "healthy");
}

#[test]
fn only_the_loss_of_the_active_node_ends_a_stop_and_only_a_young_one() {
    for (age_ms, follows_loss, runs) in [(5000, true, true), (5000, false, false), (70_000, true, false)] {
        let mut world = World::new(1).activated();
        world.intervene(0, false, Some(Intervention::Stop(1)));
        world.serve(age_ms);
        let mut next = World::new(1);
        next.pass(world.now - next.now);
        next.follows_loss = follows_loss;
        let mut next = world.successor(next);
        next.serve(1000);
        assert_eq!((next.running[0], next.records["stopped/u0"].is_empty()), (runs, runs));

        // A stop in the new role is not affected.
        next.intervene(0, false, Some(Intervention::Stop(2)));
        assert_eq!(next.serve(5000), []);
    }
}

#[test]
fn a_stop_of_what_has_failed_ends_its_retries() {
    let mut world = World::new(1).activated();
    (world.running[0], world.refuses[0]) = (false, true);
    for (number, is_retried) in [(1, true), (2, false)] {
        world.step(Event::Intervened {
            unit: 0,
            service: None,
            intervention: Intervention::StopWhileDown(number),
        });
        assert_eq!(world.serve(60_000).contains(&(0, Verb::Start)), is_retried);
    }

    let mut world = with_services().activated();
    (world.services[0].seen.fault, world.services[0].crashes) = (Some("it has exited".to_owned()), true);
    world.serve(20_000);
    world.stop_service(1, 1);
    world.stop_service(2, 2);
    assert_eq!(world.serve(60_000), []);
}

#[test]
fn nothing_starts_during_an_unfinished_upgrade() {
    let mut world = World::new(1);
    world.records.insert("upgrade/u0".to_owned(), "why".to_owned());
    let mut world = world.activated();
    world.order_start();
    assert_eq!((world.serve(5000), world.running[0]), (vec![], false));
    assert!(world.has_alarm("is not known: why") && world.has(Finding::LeftAlone));
    world.records.clear();
    assert_eq!(world.serve(1000), [(0, Verb::Start)]);
}

fn hold(world: &mut World, millis: u64) -> Vec<(usize, Verb)> {
    for _ in 0..millis / 100 {
        let facts = Facts {
            grace_until: Some(BootMs(1)),
            hold: Duration::from_secs(100_000),
            ..world.facts(Role::Suspended, TERM, 0)
        };
        world.step(Event::Facts(facts));
        world.pass(100);
    }
    world.verbs()
}

#[test]
fn nothing_goes_on_running_in_a_hold() {
    let mut world = World::new(1).activated();
    assert_eq!(hold(&mut world, 1000), [(0, Verb::Freeze)]);
    world.frozen[0] = false;
    assert_eq!(hold(&mut world, 1000), [(0, Verb::Freeze)]);
    world.frozen[0] = false;
    world.intervene(0, true, Some(Intervention::Restart));
    assert_eq!(hold(&mut world, 1000), [(0, Verb::Kill)]);
    world.intervene(0, true, None);
    assert_eq!(hold(&mut world, 1000), [(0, Verb::Freeze)]);
}

#[test]
fn a_stop_without_a_quorum_holds_in_this_role_only() {
    for is_same_role in [true, false] {
        let mut world = World::new(1).activated();
        hold(&mut world, 1000);
        world.intervene(0, false, Some(Intervention::Stop(1)));
        hold(&mut world, 1000);
        if !is_same_role {
            world.step(Event::Facts(world.facts(Role::Standby, TERM + 1, 0)));
            world.pass(1000);
            world.step(Event::Facts(world.facts(Role::Promoting, TERM + 2, 1500)));
        }
        world.pass_leased(Role::Active, if is_same_role { TERM } else { TERM + 2 }, 5000);
        assert_eq!(world.running, [!is_same_role]);
        assert_eq!(world.successor(World::new(1)).running, [true]);
        world.order_start();
        world.pass_leased(Role::Active, if is_same_role { TERM } else { TERM + 2 }, 1000);
        assert_eq!(world.running, [true]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Whatever the operator and the packages do, the unit runs exactly if no stop is in force and no update goes on.
    #[test]
    fn the_unit_follows_the_last_request(steps in prop::collection::vec(0..7_u8, 1..16)) {
        let mut world = World::new(1).activated();
        let (mut is_stopped, mut is_updating) = (false, false);
        for (number, step) in (1..).zip(steps) {
            match step {
                0 => {
                    world.intervene(0, false, Some(Intervention::Stop(number)));
                    (is_stopped, is_updating) = (true, false);
                }
                1 if world.running[0] => {
                    world.intervene(0, false, Some(Intervention::Update));
                    is_updating = true;
                }
                2 if std::mem::take(&mut is_updating) => world.interventions[0] = None,
                3 => {
                    world.intervene(0, true, Some(Intervention::Restart));
                    world.serve(2500);
                    world.interventions[0] = None;
                    (is_stopped, is_updating) = (false, false);
                }
                4 => {
                    world.order_start();
                    is_stopped = false;
                }
                5 => {
                    world = world.successor(World::new(1));
                    is_updating = false;
                }
                _ => {}
            }
            prop_assert!(world.serve(2000).iter().all(|(_, verb)| *verb == Verb::Start));
            prop_assert_eq!(world.running[0], !is_stopped && !is_updating);
            prop_assert_eq!(world.has(Finding::LeftAlone), is_stopped || is_updating);
        }
    }
}
