//! Tests of the gate, the additional VIPs and the VIP's commands.

use std::collections::VecDeque;

use super::world::{World, at};
use super::*;

#[test]
fn a_lease_that_needs_a_gate_is_used_only_while_the_gate_works() {
    let mut world = World::new(1).activated();
    let hear = |world: &mut World, ungated_ms: u64| {
        let facts = Facts {
            gate_needed_after: Some(BootMs(world.now + ungated_ms)),
            ..world.facts(Role::Active, 7, 1500)
        };
        world.step(Event::Facts(facts));
        world.pass(300);
    };
    world.step(Event::Gate { works: true });
    hear(&mut world, 0);
    assert!(world.core.vip_held());
    world.step(Event::Gate { works: false });
    assert_eq!(world.address_until, None);
    hear(&mut world, 399);
    assert!(!world.core.vip_held());
    hear(&mut world, 1400);
    assert!(world.core.vip_held());
    assert_eq!(world.verbs(), [], "the PBX is left alone");
}

#[test]
fn the_gate_closes_with_the_lease_and_is_retired_when_nothing_is_left() {
    assert_eq!(World::new(1).core.gate_closes_at(), None);
    let mut world = World::new(1).activated();
    world.hear(Role::Active, 7, 900);
    assert_eq!(world.core.gate_closes_at(), Some(BootMs(world.now + 900)));
    let suspended_at = BootMs(world.now);
    world.hear(Role::Suspended, 7, 0);
    world.pass(500);
    assert_eq!(world.core.gate_closes_at(), Some(suspended_at));
    world.hear(Role::Lost, 7, 0);
    world.pass(500);
    assert_eq!(world.core.gate_closes_at(), Some(BootMs(0)));
}

#[test]
fn the_loop_sleeps_only_until_the_next_renewal_or_while_nothing_is_held() {
    let mut world = World::new(1).activated();
    let next_ms = |world: &World| world.core.next_tick_in(BootMs(world.now)).as_millis() as u64;
    let (began, mut ticks) = (world.now, 0);
    while world.now < began + 2000 {
        world.now += next_ms(&world);
        world.hear(Role::Active, 7, 1500);
        assert!(world.address_until.unwrap() >= world.now + 780);
        ticks += 1;
    }
    assert!(ticks < 25, "{ticks}");
    world.hear(Role::Suspended, 7, 0);
    assert_eq!(next_ms(&world), 20);
    world.hear(Role::Standby, 8, 0);
    world.pass(500);
    assert_eq!(next_ms(&world), 200);
}

/// A node with two VIPs, both commands and no units.
struct Node {
    core: Core,
    now: u64,
    present: [bool; 2],
    is_source: [bool; 2],
    /// The kernel refuses the second address.
    refuses: bool,
    /// The kernel does not remove the second address.
    keeps: bool,
    commands: Vec<(u64, VipCommand)>,
}

impl Node {
    fn new() -> Self {
        let policy = Policy {
            additional_vips: vec!["fd00::9/64".to_owned()],
            vip_command_attempts: 2,
            ..world::policy(Vec::new())
        };
        Self {
            core: Core::new(policy, at(1000)),
            now: 1000,
            present: [false; 2],
            is_source: [false; 2],
            refuses: false,
            keeps: false,
            commands: Vec::new(),
        }
    }

    fn step(&mut self, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let first = self.core.step(at(self.now), event).into_iter().map(|duty| (0, duty));
            for (position, duty) in first.chain(self.core.take_additional_duties()) {
                events.extend(self.perform(position, duty).map(|event| match position {
                    0 => Event::Address(event),
                    _ => Event::AdditionalAddress { position, event },
                }));
            }
        }
    }

    fn perform(&mut self, position: usize, duty: Duty) -> Option<AddressEvent> {
        Some(match duty {
            Duty::AddVip if self.refuses && position == 1 => AddressEvent::Failed {
                what: "refused".to_owned(),
            },
            Duty::AddVip | Duty::RenewVip => {
                self.present[position] = true;
                AddressEvent::Renewed {
                    asked: BootMs(self.now),
                }
            }
            Duty::DropVip | Duty::ReadVip => {
                self.present[position] &= duty == Duty::ReadVip || (self.keeps && position == 1);
                AddressEvent::Read {
                    present: self.present[position],
                    interface: Ok("eth0".to_owned()),
                    has_link: true,
                }
            }
            Duty::AskForVip { .. } => AddressEvent::Asked { other: None },
            Duty::SetSource => {
                self.is_source[position] = true;
                AddressEvent::SourceSet
            }
            Duty::ClearSource => {
                self.is_source[position] = false;
                AddressEvent::SourceCleared
            }
            Duty::VipCommand { job, command } => {
                self.commands.push((job, command));
                return None;
            }
            Duty::Announce | Duty::Unit { .. } => return None,
        })
    }

    fn pass(&mut self, role: Role, millis: u64) {
        let mut world = World::new(0);
        let lease_ms = if matches!(role, Role::Active | Role::Handover) {
            900
        } else {
            0
        };
        for _ in 0..millis / 50 {
            self.now += 50;
            world.now = self.now;
            self.step(Event::Facts(world.facts(role, 7, lease_ms)));
        }
    }

    /// Ends the only command that was begun since the last call.
    fn end(&mut self, expected: VipCommand, error: Option<&str>) {
        let (job, command) = self.commands.pop().unwrap();
        assert_eq!((command, self.commands.len()), (expected, 0));
        let error = error.map(str::to_owned);
        self.step(Event::VipCommand { job, error });
    }

    fn problems(&self) -> Vec<(&str, &str)> {
        let faults = self.core.raised_faults.iter();
        faults.map(|fault| (fault.kind.id(), fault.subject.as_str())).collect()
    }
}

#[test]
fn a_switchover_moves_all_addresses_and_waits_for_the_release_command() {
    let mut node = Node::new();
    node.pass(Role::Standby, 500);
    assert_eq!(node.commands, []);
    node.pass(Role::Active, 3000);
    assert_eq!(node.present, [true; 2]);
    assert!(!node.core.is_serving(BootMs(node.now)));
    assert_eq!((node.is_source, node.core.address_ready()), ([false; 2], true));
    node.end(VipCommand::Acquire, None);
    assert_eq!(node.is_source, [true; 2]);
    assert!(node.core.is_serving(BootMs(node.now)));
    node.pass(Role::Handover, 500);
    assert_eq!(node.present, [false; 2]);
    node.end(VipCommand::Release, Some("no answer"));
    node.pass(Role::Handover, 1500);
    assert!(node.core.released_term() < 7);
    node.end(VipCommand::Release, Some("no answer"));
    assert_eq!(node.core.released_term(), 7);
    node.pass(Role::Standby, 20_000);
    assert_eq!(
        (node.commands.len(), node.problems()),
        (0, vec![("vip-release-failed", "")])
    );
}

#[test]
fn a_node_that_cannot_acquire_the_address_gives_up_and_remembers_it() {
    let mut node = Node::new();
    for gives_up in [false, true] {
        node.pass(Role::Active, 1500);
        node.end(VipCommand::Acquire, Some("denied"));
        assert_eq!(node.problems(), [("vip-acquire-failed", "")]);
        assert_eq!(node.core.gives_up(at(node.now)), gives_up);
    }
    node.pass(Role::Active, 10_000);
    let (late, _) = node.commands.pop().expect("it keeps trying while it is active");
    node.pass(Role::Lost, 500);
    assert_eq!(
        node.core.released_term(),
        7,
        "a lost role does not wait for the command"
    );
    node.step(Event::VipCommand { job: late, error: None });
    node.end(VipCommand::Release, None);
    node.pass(Role::Standby, 500);
    assert!(node.core.not_eligible_because(at(node.now))[0].contains("denied"));
    assert!(node.core.is_last_resort(at(node.now)));
}

#[test]
fn an_additional_address_that_fails_is_named_and_does_not_stop_the_first() {
    let mut node = Node::new();
    node.refuses = true;
    node.pass(Role::Active, 1000);
    node.end(VipCommand::Acquire, None);
    assert!(!node.core.address_ready() && !node.core.gives_up(at(node.now)));
    node.pass(Role::Active, 5000);
    assert_eq!(
        (node.present, node.problems()),
        ([true, false], vec![("vip-error", "fd00::9/64")])
    );
    assert!(node.core.address_ready() && node.core.gives_up(at(node.now)));
    node.pass(Role::Standby, 500);
    assert!(node.core.is_last_resort(at(node.now)));
}

#[test]
fn an_exit_is_reported_once_every_address_is_gone() {
    let mut node = Node::new();
    node.pass(Role::Active, 1000);
    node.end(VipCommand::Acquire, None);
    node.keeps = true;
    node.step(Event::DaemonExited { boot: 42 });
    assert_eq!(node.present, [false, true]);
    assert_eq!(node.core.gate_closes_at(), Some(BootMs(node.now)));
    assert_eq!(node.core.take_exit_notice(BootMs(node.now)), None);
    node.keeps = false;
    node.now += 100;
    node.step(Event::Tick);
    assert_eq!(node.core.next_tick_in(BootMs(node.now)), Duration::from_millis(20));
    let notice = node.core.take_exit_notice(BootMs(node.now));
    assert_eq!(notice, Some(ExitNotice { boot: 42, term: 7 }));
    // The notice has not waited for this command.
    node.end(VipCommand::Release, None);
}

#[test]
fn a_role_that_resumes_adds_every_address_without_probes() {
    let mut node = Node::new();
    node.pass(Role::Active, 4000);
    node.pass(Role::Suspended, 500);
    assert_eq!(node.present, [false; 2]);
    node.pass(Role::Active, 50);
    assert_eq!(node.present, [true; 2]);
}

#[test]
fn a_repeat_of_acquire_is_sent_from_the_node_only_while_nothing_arrives_for_the_vip() {
    for (is_silent, packet_arrives) in [(false, false), (true, false), (true, true)] {
        let mut node = Node::new();
        let mut vip = holdfast_config::Vip::new([10, 0, 0, 9].into(), 24);
        (vip.commands.acquire, vip.commands.check) = (vec!["acquire".into()], vec!["check".into()]);
        node.core.describe_vip(&vip);
        node.pass(Role::Active, 1000);
        node.end(VipCommand::Acquire, None);
        node.pass(Role::Active, 6000);
        node.end(VipCommand::Check, Some("timeout"));
        node.pass(Role::Active, 1000);
        let jobs = node.core.take_reach_jobs();
        assert!(jobs.iter().any(|it| it.subject == reach::Subject::VipTraffic) && node.commands.is_empty());
        let hear = |node: &mut Node, is_silent| {
            node.core
                .hear_reach(BootMs(node.now), reach::Input::VipTraffic { is_silent });
            node.pass(Role::Active, 100);
            assert_eq!(node.is_source, [!is_silent, true]);
            assert!(node.core.address_ready() && node.core.is_serving(BootMs(node.now)));
        };
        hear(&mut node, is_silent);
        if packet_arrives {
            hear(&mut node, false);
        }
        node.end(VipCommand::Acquire, Some("denied"));
        node.pass(Role::Active, 100);
        assert_eq!(node.is_source, [true; 2]);
    }
}
