//! Three state machines, a lossy network and daemons that carry the reports late, under seeded faults.

use proptest::prelude::*;

use super::*;
use crate::world::at;

const TICK: u64 = 200;
/// The daemon hands over when the agent has given up for this long.
const HANDOVER_AFTER: u64 = 6000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Firewall,
    Router,
    Pings,
    Trunk,
    TrunkIgnoresVip,
    TrunkKnowsOnlyVip,
    /// The trunk blocks each active node after a while.
    TrunkTires,
    /// The PBX answers after this many milliseconds.
    SlowPbx(u64),
    /// The agent is frozen, and its daemon repeats its last report.
    Frozen,
    /// This standby's routers drop its probes.
    NoPath,
    NoBgp,
}
use Fault::*;

#[derive(Default)]
struct Node {
    reach: Reach,
    raised_faults: RaisedFaults,
    faults: Vec<Fault>,
    results: Vec<(u64, Input)>,
    clock_offset: u64,
}

#[derive(Default)]
struct Model {
    nodes: [Node; 3],
    random: u64,
    now: u64,
    active: usize,
    moves: u64,
    moved_at: u64,
    gave_up_for: u64,
    loss_percent: u64,
    in_maintenance: bool,
}

fn routes(further: &[(&str, u8, &str)]) -> Input {
    let all = [("0.0.0.0", 0, "10.0.0.1"), ("10.0.0.0", 24, "")].iter().chain(further);
    let table = all.map(|(network, prefix, via)| Route {
        network: network.parse().unwrap(),
        prefix: *prefix,
        gateways: Vec::from_iter(via.parse().map(|address| Gateway { address, interface: 2 })),
        delivers: true,
        is_for_phones: true,
    });
    Input::Routes(Routes {
        table: table.collect(),
        vips: vec![([10, 0, 0, 9].into(), 24)],
    })
}

impl Model {
    /// A cluster that has run for a while with these faults on every node.
    fn new(seed: u64, faults: &[Fault]) -> Self {
        let mut model = Self {
            random: seed,
            ..Self::default()
        };
        let health = Health::Tcp("10.0.0.9:5060".parse().unwrap());
        let probe = UnitProbe {
            name: "SIP".into(),
            vip: [10, 0, 0, 9].into(),
            as_configured: health.clone(),
            to_vip: health,
            is_critical: true,
        };
        for index in 0..3 {
            model.nodes[index].clock_offset = model.below(100_000);
            let reach = &mut model.nodes[index].reach;
            reach.report.node = format!("n{index}");
            let targets = vec![("trunk".into(), ReachTarget::Ping("trunk".into()))];
            for input in [routes(&[]), Input::Probes(vec![probe.clone()]), Input::Targets(targets)] {
                reach.hear(BootMs(0), input);
            }
        }
        model.everywhere(faults);
        model.pass(12);
        model
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % bound
    }

    fn everywhere(&mut self, faults: &[Fault]) {
        self.nodes.iter_mut().for_each(|node| node.faults = faults.to_vec());
    }

    fn answers(&self, index: usize, job: &Job) -> bool {
        let (has, pbx) = (
            |fault| self.nodes[index].faults.contains(&fault),
            &self.nodes[self.active].faults,
        );
        let is_slow = pbx
            .iter()
            .any(|it| matches!(it, SlowPbx(ms) if Duration::from_millis(*ms) > job.within));
        !match job.subject {
            Subject::Gateway(_) => has(Router),
            Subject::GatewayPing(_) => has(Router) || has(Pings),
            Subject::Target(_) if has(Router) || has(Trunk) => true,
            Subject::Target(_) if index != self.active => has(TrunkKnowsOnlyVip),
            Subject::Target(_) => has(TrunkIgnoresVip) || (has(TrunkTires) && self.now > self.moved_at + 20_000),
            Subject::BgpSession => has(NoBgp),
            Subject::Traffic(_) | Subject::VipTraffic | Subject::OtherPbx(_) | Subject::NameServers => false,
            Subject::LocalProbe(_) => is_slow,
            Subject::OutsideProbe { .. } => is_slow || pbx.contains(&Firewall) || has(NoPath),
        }
    }

    fn step(&mut self, index: usize) {
        let now = at(self.now + self.nodes[index].clock_offset);
        if now.boot.0 % 1000 < TICK {
            let peers = [1, 2].map(|step| self.nodes[(index + step) % 3].reach.report.clone());
            self.nodes[index].reach.hear(now.boot, Input::Peers(peers.into()));
        }
        let node = &mut self.nodes[index];
        for (_, result) in node.results.extract_if(.., |(due, _)| *due <= self.now) {
            node.reach.hear(now.boot, result);
        }
        let position = if index == self.active {
            Position::Active { term: self.moves + 1 }
        } else {
            Position::Standby
        };
        let situation = Situation {
            position,
            pbx_is_up: true,
            has_slow_start: false,
            may_reacquire: false,
            may_move: !self.in_maintenance,
        };
        node.reach.update(now, situation, &mut node.raised_faults);
        for job in std::mem::take(&mut node.reach.jobs) {
            // The real checks also repeat a lost packet, so this is worse than a link with that loss.
            let passes = self.answers(index, &job) && self.below(100) >= self.loss_percent;
            let takes = if passes { 0 } else { job.within.as_millis() as u64 };
            let result = Input::Result {
                job: job.id,
                error: (!passes).then(String::new),
            };
            self.nodes[index].results.push((self.now + takes, result));
        }
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds * 1000 / TICK {
            self.now += TICK;
            for index in 0..3 {
                if !self.nodes[index].faults.contains(&Frozen) {
                    self.step(index);
                }
            }
            self.gave_up_for = if self.nodes[self.active].reach.gives_up() {
                self.gave_up_for + TICK
            } else {
                0
            };
            let ready = Vec::from_iter((0..3).filter(|it| *it != self.active && self.is_ready(*it)));
            if self.gave_up_for > HANDOVER_AFTER && !ready.is_empty() {
                self.active = ready[self.below(ready.len() as u64) as usize];
                (self.moves, self.moved_at, self.gave_up_for) = (self.moves + 1, self.now, 0);
            }
        }
    }

    /// Shows node 0 a request from this host to its SIP port, or an answer to that host.
    fn see_packet(&mut self, host: u8, is_answer: bool) {
        let (probe, host) = ("SIP".into(), [10, 0, 0, host].into());
        let now = BootMs(self.now + self.nodes[0].clock_offset);
        self.nodes[0].reach.hear(now, Input::Traffic { probe, host, is_answer });
    }

    fn is_ready(&self, index: usize) -> bool {
        self.nodes[index].reach.faults_as_standby().next().is_none()
    }

    fn reporters(&self, id: &str) -> [bool; 3] {
        self.nodes
            .each_ref()
            .map(|node| node.raised_faults.iter().any(|raised| raised.kind.id() == id))
    }

    fn alarms(&self, index: usize) -> Vec<&str> {
        let alarms = self.nodes[index]
            .raised_faults
            .iter()
            .filter(|raised| raised.needs_action);
        alarms.map(|raised| raised.kind.id()).collect()
    }
}

const PATH_FAULTS: [Fault; 4] = [Firewall, Router, Pings, Trunk];

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 8, ..ProptestConfig::default() })]

    #[test]
    fn a_fault_of_the_active_node_causes_one_prompt_failover(seed: u64) {
        for fault in PATH_FAULTS {
            let mut model = Model::new(seed, &[]);
            model.nodes[0].faults.push(fault);
            model.pass(13);
            prop_assert_eq!(model.moves, 1, "{:?}", fault);
            model.pass(30);
            prop_assert!(!model.is_ready(0) && model.alarms(model.active).is_empty());
            model.everywhere(&[]);
            model.pass(10);
            prop_assert_eq!((model.moves, model.is_ready(0)), (1, fault != Firewall));
            model.nodes[0].reach.forget();
            model.pass(1);
            prop_assert!(model.alarms(0).is_empty());
        }
    }

    #[test]
    fn a_routed_vip_is_probed_through_routers_that_have_passed_a_probe(seed: u64, has_path: bool) {
        let mut model = Model::new(seed, &[NoPath]);
        for (network, node) in (1..).zip(&mut model.nodes) {
            let Input::Routes(mut own) = routes(&[]) else { unreachable!() };
            (own.table[0].gateways[0].address, own.table[1].network) = ([10, 0, network, 1].into(), [10, 0, network, 0].into());
            own.vips[0].1 = 32;
            node.reach.hear(BootMs(0), Input::Routes(own));
            node.faults.retain(|_| network == 3 && !has_path);
        }
        model.pass(30);
        prop_assert!((0..3).all(|index| model.alarms(index).is_empty() && model.is_ready(index)));
        // The node that has only ever been active is a witness too.
        (model.active, model.moves) = (1, 1);
        model.nodes[1].faults.push(Firewall);
        model.pass(30);
        prop_assert_eq!((model.moves - 1, model.nodes[1].reach.fails_from_outside()), (has_path.into(), !has_path));
    }

    #[test]
    fn a_node_needs_a_bgp_session_once_an_active_node_has_had_one(seed: u64) {
        let mut model = Model::new(seed, &[NoBgp]);
        model.nodes.iter_mut().for_each(|node| node.reach.hear(BootMs(0), Input::MayNeedBgp));
        model.nodes[2].faults.clear();
        model.pass(30);
        prop_assert!(model.moves == 0 && (0..3).all(|index| model.alarms(index).is_empty() && model.is_ready(index)));
        model.nodes[0].faults.clear();
        model.pass(10);
        prop_assert_eq!((model.is_ready(1), model.is_ready(2)), (false, true));
        model.nodes[0].faults.push(NoBgp);
        model.pass(30);
        prop_assert_eq!((model.moves, model.active), (1, 2));
        model.everywhere(&[]);
        model.pass(10);
        prop_assert!((0..3).all(|index| model.alarms(index).is_empty() && model.is_ready(index)));
    }

    /// The faults change at random, but each lasts long enough to be noticed.
    #[test]
    fn every_failover_is_an_improvement_and_none_is_missed(seed: u64) {
        let mut model = Model::new(seed, &[]);
        for _ in 0..12 {
            for index in 0..3 {
                model.nodes[index].faults = [Trunk, Router][..model.below(3) as usize].to_vec();
            }
            model.in_maintenance = model.below(4) == 0;
            let harm = model.nodes.each_ref().map(|node| node.faults.len());
            let (before, moves) = (harm[model.active], model.moves);
            model.pass(30);
            let expected = if model.in_maintenance { before } else { *harm.iter().min().unwrap() };
            prop_assert_eq!((harm[model.active], model.moves - moves), (expected, u64::from(expected < before)));
            prop_assert_eq!(model.alarms(model.active).is_empty(), expected == 0);
        }
    }

    #[test]
    fn loss_a_slow_pbx_and_what_never_answered_move_nothing(seed: u64) {
        let mut model = Model::new(seed, &[Pings, TrunkKnowsOnlyVip]);
        prop_assert!((0..3).all(|index| model.alarms(index).is_empty() && model.is_ready(index)));
        model.loss_percent = 5;
        for _ in 0..20 {
            let (delay, seconds) = (model.below(2000), model.below(25));
            model.everywhere(&[Pings, TrunkKnowsOnlyVip, SlowPbx(delay)]);
            model.pass(seconds);
        }
        prop_assert_eq!(model.moves, 0);
        let mut model = Model::new(seed, &[Firewall]);
        model.pass(30);
        prop_assert_eq!((model.moves, model.alarms(0)), (0, vec![holdfast_health::catalog::Kind::VipServiceUnverified.id()]));
    }

    #[test]
    fn a_fault_on_all_nodes_does_not_rotate_the_pbx(seed: u64) {
        for (fault, most) in [(Pings, 0), (Firewall, 2), (TrunkIgnoresVip, 2), (TrunkTires, 5)] {
            let mut model = Model::new(seed, &[]);
            model.everywhere(&[fault]);
            model.pass(40 * (most + 1));
            prop_assert!(model.moves <= most, "{:?} caused {} failovers", fault, model.moves);
            prop_assert_eq!(model.alarms(model.active).is_empty(), fault == Pings);
        }
    }

    #[test]
    fn a_pbx_that_answers_a_phone_stays_until_that_phone_asks_in_vain(seed: u64) {
        let mut model = Model::new(seed, &[]);
        model.nodes[0].faults.push(Firewall);
        let mut packet = |host, is_answer, seconds| {
            model.see_packet(host, is_answer);
            model.pass(seconds);
            (model.moves, model.alarms(0).concat())
        };
        for _ in 0..12 {
            packet(100, true, 1);
        }
        prop_assert_eq!(packet(100, true, 100), (0, "vip-probes-blocked".to_owned()));
        prop_assert_eq!(packet(66, false, 30).0, 0);
        prop_assert_eq!(packet(100, false, 12).0, 1);
    }

    #[test]
    fn the_evidence_of_service_outlasts_the_active_nodes_agent(seed: u64) {
        let mut model = Model::new(seed, &[]);
        model.nodes[0].faults.push(Firewall);
        for _ in 0..15 {
            model.see_packet(100, true);
            model.pass(1);
        }
        let Reach { targets, probes, routes, report, .. } = std::mem::take(&mut model.nodes[0].reach);
        model.nodes[0].reach = Reach { targets, probes, routes, report, ..Reach::default() };
        model.pass(100);
        prop_assert_eq!((model.moves, model.alarms(0)), (0, vec!["vip-probes-blocked"]));
    }

    #[test]
    fn stale_evidence_moves_nothing(seed: u64) {
        for fault in PATH_FAULTS {
            let mut model = Model::new(seed, &[]);
            (model.in_maintenance, model.nodes[0].faults) = (true, vec![fault]);
            model.pass(20);
            model.nodes[1..].iter_mut().for_each(|node| node.faults.push(Frozen));
            model.pass(2);
            model.in_maintenance = false;
            model.pass(20);
            prop_assert_eq!(model.moves, 0);
        }
    }
}

#[test]
fn a_probe_moves_the_role_only_if_it_is_critical_and_both_standbys_tested_this_term_and_run() {
    let changes: [fn(&mut Reach); 4] = [
        |reach| reach.peers[0].term -= 1,
        |reach| reach.peers[0].checks.last_mut().unwrap().run -= 1,
        |reach| reach.peers.truncate(1),
        |reach| reach.probes[0].is_critical = false,
    ];
    for change in changes {
        let mut model = Model::new(1, &[]);
        model.everywhere(&[Firewall]);
        model.pass(8);
        let node = &mut model.nodes[0];
        let now = BootMs(model.now + node.clock_offset);
        assert!(node.reach.judge(now).give_up_for.is_some());
        change(&mut node.reach);
        assert!(node.reach.judge(now).give_up_for.is_none());
    }
}

#[test]
fn a_phone_that_asks_in_vain_stands_in_for_a_standby_that_is_away() {
    for (packets, gives_up) in [(&[][..], false), (&[false, true], false), (&[false], true)] {
        let mut model = Model::new(1, &[]);
        (model.nodes[0].faults, model.nodes[2].faults) = (vec![Firewall], vec![Frozen]);
        model.pass(20);
        for &is_answer in packets {
            model.see_packet(100, is_answer);
        }
        for calls in [None, Some(1), Some(0)] {
            model.nodes[0].reach.calls = calls;
            model.pass(if calls.is_none() { 4 } else { 2 });
            let expected = gives_up && calls == Some(0);
            assert_eq!(model.nodes[0].reach.gives_up(), expected, "{packets:?}, {calls:?}");
        }
        model.pass(4);
        assert!(!model.nodes[0].reach.gives_up(), "an old request still counts");
    }
}

#[test]
fn a_standby_without_a_route_objects_even_after_the_active_node_has_died() {
    let mut model = Model::new(1, &[]);
    model.nodes[0]
        .reach
        .hear(BootMs(0), routes(&[("10.9.1.0", 24, "10.0.0.2")]));
    model.nodes[1]
        .reach
        .hear(BootMs(0), routes(&[("10.9.0.0", 16, "10.0.0.2")]));
    model.pass(15);
    model.nodes[0].faults.push(Frozen);
    model.pass(15);
    assert!(model.is_ready(1) && model.alarms(0).is_empty());
    let expected = "n0 routes 10.9.1.0/24 via 10.0.0.2, but this node routes it via 10.0.0.1";
    let faults = model.nodes[2].reach.faults_as_standby();
    assert_eq!(
        Vec::from_iter(faults.map(|it| (it.kind.id(), it.finding, it.summary))),
        [("vip-routes-differ", Some(Finding::OtherRoutes), expected.to_owned())]
    );
    model.nodes[2].reach.forget();
    model.pass(15);
    assert!(model.is_ready(2));
    for further in [&[("10.9.1.0", 24, "10.0.0.2")][..], &[]] {
        model.nodes[2].reach.hear(BootMs(0), routes(further));
        model.pass(15);
    }
    assert!(!model.is_ready(2), "a difference that returns is a new one");
}

#[test]
fn a_new_active_node_awaits_a_pass_from_outside() {
    for faults in [vec![], vec![Firewall]] {
        let mut model = Model::new(1, &[]);
        (model.active, model.moves, model.nodes[1].faults) = (1, 1, faults.clone());
        model.step(1);
        assert!(model.nodes[1].reach.report.awaits_witness);
        model.pass(6);
        assert_eq!(model.nodes[1].reach.report.awaits_witness, !faults.is_empty());
    }
}

#[test]
fn a_restart_of_the_agent_does_not_cancel_a_failover() {
    let mut model = Model::new(1, &[]);
    model.nodes[0].faults.push(Firewall);
    model.pass(6);
    model.nodes[0].reach.forget();
    model.pass(12);
    assert_eq!(model.moves, 1);
}

#[test]
fn the_standbys_report_a_target_until_it_answers_them_too() {
    let mut model = Model::new(1, &[TrunkKnowsOnlyVip]);
    model.pass(15);
    assert_eq!(model.reporters("vip-target-unverified"), [false, true, true]);
    model.everywhere(&[]);
    model.pass(30);
    assert_eq!(model.reporters("vip-target-unverified"), [false; 3]);
}

#[test]
fn only_the_active_node_reports_containers_that_do_not_send_from_the_vip() {
    let mut model = Model::new(1, &[]);
    for fails in [true, false] {
        for node in &mut model.nodes {
            let error = fails.then(|| "nft is not installed".to_owned());
            node.reach
                .hear(BootMs(model.now + node.clock_offset), Input::ContainerSource(error));
        }
        model.pass(10);
        assert_eq!(model.reporters("vip-container-source"), [fails, false, false]);
    }
    assert_eq!(model.moves, 0);
}
