//! A VIP that the kernel holds but that phones may not reach.

use super::world::{World, at};
use super::*;

const MAC: &str = "02:00:00:00:00:08";

impl World {
    fn tell(&mut self, event: AddressEvent) {
        self.step(Event::Address(event));
    }

    fn claim(&mut self, is_answer: bool) {
        let mac = MAC.to_owned();
        self.tell(AddressEvent::Claimed { mac, is_answer });
    }

    fn peers(&mut self, serve_vip: bool, get_no_answer: bool) {
        self.tell(AddressEvent::Peers {
            serve_vip,
            get_no_answer,
        });
    }

    fn count(&mut self, duty: Duty) -> usize {
        self.take().iter().filter(|done| **done == duty).count()
    }

    fn gives_up(&self) -> bool {
        self.core.gives_up(at(self.now))
    }

    fn is_eligible(&self) -> bool {
        self.core.not_eligible_because(at(self.now)).is_empty()
    }

    fn hand_over(&mut self) {
        self.hear(Role::Handover, 7, 10_000);
        self.pass(500);
        self.hear(Role::Standby, 8, 0);
        self.pass(500);
    }

    /// Passes probe intervals as a standby that receives the given frames in each.
    fn watch(&mut self, intervals: u32, probes: bool, answers: bool) {
        for _ in 0..intervals {
            self.pass(2000);
            if probes {
                self.tell(AddressEvent::ProbeHeard);
            }
            if answers {
                self.claim(true);
            }
        }
    }
}

fn standby() -> World {
    let mut world = World::new(0);
    world.hear(Role::Standby, 7, 0);
    world.peers(true, false);
    world
}

#[test]
fn a_conflict_is_reported_and_defended_at_a_bounded_rate_without_a_failover() {
    let mut world = World::new(1).activated();
    world.claim(false);
    assert!(world.has_alarm(MAC));
    assert_eq!(world.count(Duty::Announce), 1);
    for seconds in [20, 30] {
        world.take();
        for _ in 0..seconds * 10 {
            world.claim(false);
            world.pass_leased(Role::Active, 7, 100);
        }
    }
    assert!((3..=6).contains(&world.count(Duty::Announce)));
    assert!(world.core.vip_held() && !world.gives_up());
    world.pass_leased(Role::Active, 7, 13_000);
    assert!(!world.has_alarm(MAC) && world.fault_texts()[0].contains(MAC));
}

#[test]
fn a_notification_causes_a_check_at_once() {
    let mut world = World::new(0).activated();
    world.tell(AddressEvent::Changed { routing: true });
    assert_eq!(world.take(), [Duty::ReadVip, Duty::SetSource]);
    world.tell(AddressEvent::Moved);
    assert_eq!(world.take(), [Duty::RenewVip, Duty::Announce, Duty::SetSource]);
}

#[test]
fn a_routing_fault_causes_one_failover_and_is_remembered_until_the_routes_change() {
    let mut world = World::new(1).activated();
    world.route_problem = Some("a rule drops it".to_owned());
    world.tell(AddressEvent::Changed { routing: true });
    world.pass_leased(Role::Active, 7, 500);
    assert!(!world.gives_up(), "a moment of reconfiguration is no fault");
    world.pass_leased(Role::Active, 7, 1000);
    assert!(world.gives_up() && world.has_alarm("a rule drops it"));
    world.hand_over();
    world.tell(AddressEvent::Changed { routing: false });
    assert!(!world.is_eligible() && world.core.is_last_resort(at(world.now)));
    world.tell(AddressEvent::Changed { routing: true });
    assert!(world.is_eligible() && world.fault_texts().is_empty());
}

#[test]
fn routes_that_cannot_be_changed_are_a_fault_until_they_can() {
    let mut world = World::new(0).activated();
    for fails in [true, false] {
        world.source_error = fails.then(|| "permission denied".to_owned());
        world.tell(AddressEvent::Changed { routing: true });
        world.pass_leased(Role::Active, 7, 1500);
        assert_eq!([world.reports("vip-source-error"), world.gives_up()], [fails; 2]);
    }
}

#[test]
fn a_routing_table_with_another_source_is_reported_without_a_failover() {
    let mut world = World::new(0).activated();
    for differs in [true, false] {
        let problem = differs.then(|| "table 100 has another source".to_owned());
        world.tell(AddressEvent::TablesChecked { problem });
        world.pass_leased(Role::Active, 7, 1500);
        assert_eq!(
            [world.reports("vip-source-differs"), world.gives_up()],
            [differs, false]
        );
    }
}

#[test]
fn a_vip_that_somebody_removes_is_reported_and_added_again() {
    let mut world = World::new(0).activated();
    assert!(!world.reports("vip-vanished"));
    world.address_until = None;
    world.tell(AddressEvent::Changed { routing: false });
    world.pass_leased(Role::Active, 7, 1000);
    assert!(world.reports("vip-vanished") && world.address_until.is_some());
}

#[test]
fn only_a_default_route_that_disappears_is_a_fault_and_clear_accepts_it() {
    let mut world = World::new(0).activated();
    assert!(!world.has_default_route && !world.gives_up());
    for has_default_route in [true, false] {
        world.has_default_route = has_default_route;
        world.tell(AddressEvent::Changed { routing: true });
    }
    world.pass_leased(Role::Active, 7, 1500);
    assert!(world.gives_up() && world.has_alarm("default route"));
    world.orders.clear_revision += 1;
    world.pass_leased(Role::Active, 7, 6000);
    assert!(!world.gives_up() && world.fault_texts().is_empty());
}

#[test]
fn a_standby_blames_the_active_node_only_if_it_still_hears_other_probes() {
    let mut world = standby();
    world.watch(2, true, true);
    world.watch(5, true, false);
    assert!(world.core.vip_unanswered() && world.is_eligible());
    world.watch(5, false, false);
    assert!(!world.core.vip_unanswered() && !world.is_eligible());
    assert!(world.has_alarm("no longer receives anything"));
    world.watch(1, true, true);
    assert!(world.is_eligible() && world.fault_texts().is_empty());
}

#[test]
fn probes_that_never_worked_or_that_nobody_should_answer_move_nothing() {
    let mut world = standby();
    world.watch(10, false, false);
    assert!(world.is_eligible() && world.fault_texts().is_empty());
    world.watch(2, true, false);
    assert!(world.has_alarm("never answered") && !world.core.vip_unanswered());
    world.watch(1, true, true);
    world.peers(false, false);
    world.watch(10, false, false);
    assert!(world.is_eligible() && !world.core.vip_unanswered());
}

#[test]
fn an_active_node_that_the_standbys_cannot_reach_gives_up_until_the_vip_has_worked_elsewhere() {
    let mut world = World::new(0).activated();
    world.peers(false, true);
    assert!(!world.gives_up(), "the report may be about the former active node");
    world.pass_leased(Role::Active, 7, 3000);
    assert!(world.gives_up() && world.has_alarm("no longer answers"));
    assert!(world.reports("vip-unreachable"));
    world.hand_over();
    world.peers(true, false);
    world.watch(5, true, true);
    assert!(!world.is_eligible());
    world.watch(12, true, true);
    assert!(world.is_eligible());
}
