//! Each cause gives one problem, with the right severity and advice.

mod recorded;

use crate::placement::tests::facts;
use crate::placement::{Facts, Node};
use holdfast_proto::control::{
    AgentReport, ClusterStatus, Connection, CopyProgress, Link, NodeStatus, Notice, Orders, PeerView, Role, UnitStatus,
};

use super::{Health, Key, assess, correct_readiness, headline};
use crate::catalog::{Finding, Findings, Kind, Problem};
use crate::status::serving::{Outage, outages};
use crate::status::view::Cluster;

const NOW: u64 = 1_700_000_000_000;
const NAMES: [&str; 3] = ["n1", "n2", "n3"];

/// A cluster in which n1 is active.
struct Scene(ClusterStatus);

impl Scene {
    fn asked_on(asked: &str) -> Self {
        Self(ClusterStatus {
            active: "n1".into(),
            vip: "10.0.0.9/24".into(),
            needs_agent: true,
            asked: asked.into(),
            nodes: NAMES.map(healthy_node).to_vec(),
            ..ClusterStatus::default()
        })
    }

    /// Gives the active node the facts of a healthy cluster, with this change.
    fn place(&mut self, change: impl FnOnce(&mut Facts)) {
        let mut facts = facts(crate::placement::Role::Active(Node::ALL[0]), [None; 3]);
        facts.calls = None;
        change(&mut facts);
        self.node("n1").placement = serde_json::json!(facts).to_string();
    }

    /// Puts keys with their values into the register.
    fn register(&mut self, values: &[(&str, &str)]) {
        let asked = self.0.asked.clone();
        self.node(&asked).unix_ms = NOW;
        self.node(&asked).orders = Some(register_with(values));
    }

    /// Returns the reasons why n1 does not serve.
    fn outages(&self) -> Vec<Outage> {
        let cluster = Cluster::of(&self.0);
        outages(&cluster, &cluster.nodes[0])
    }

    fn headline(&self) -> String {
        headline(&self.0, &assess(&self.0))
    }

    /// Returns the ids of the problems that would page somebody.
    fn alarms(&self) -> Vec<String> {
        let problems = assess(&self.0).problems.into_iter();
        problems
            .filter(|it| it.needs_action)
            .map(|it| it.id().to_owned())
            .collect()
    }

    /// Returns the number of problems that have this id.
    fn count(&self, id: &str) -> usize {
        let problems = assess(&self.0).problems;
        problems.iter().filter(|problem| problem.id() == id).count()
    }

    fn peer(&mut self, name: &str) -> &mut PeerView {
        &mut self.0.nodes[NAMES.iter().position(|it| *it == name).unwrap()]
    }

    fn node(&mut self, name: &str) -> &mut NodeStatus {
        self.peer(name).status.as_mut().unwrap()
    }

    fn agent(&mut self, name: &str) -> &mut AgentReport {
        self.node(name).agent.as_mut().unwrap()
    }

    fn link(&mut self, from: &str, to: &str) -> &mut Link {
        self.node(from).links.iter_mut().find(|link| link.peer == to).unwrap()
    }

    fn block(&mut self, from: &str, to: &str, ports: &[u32]) {
        let link = self.link(from, to);
        for connection in [&mut link.replication, &mut link.control].into_iter().flatten() {
            if ports.contains(&connection.port) {
                (connection.error, connection.for_ms) = ("timed out".into(), 30_000);
            }
        }
        if ports.contains(&7401) && self.0.asked == from {
            let peer = self.peer(to);
            (peer.reachable, peer.last_heard_unix_ms) = (false, NOW - 30_000);
        }
    }

    fn cut(&mut self, one: &str, other: &str) {
        for (from, to) in [(one, other), (other, one)] {
            self.block(from, to, &[7400, 7401]);
            let link = self.link(from, to);
            (link.silent_ms, link.heard_for_ms) = (Some(30_000), 0);
        }
    }

    fn unplug(&mut self, name: &str) {
        NAMES
            .iter()
            .filter(|other| **other != name)
            .for_each(|other| self.cut(name, other));
        let node = self.node(name);
        (node.role, node.leader, node.could_take_over) = (Role::Candidate.into(), String::new(), false);
    }

    /// Asserts the verdict and the ids of all problems, and returns the worst problem.
    #[track_caller]
    fn gives(&mut self, health: Health, ids: &[&str]) -> Problem {
        correct_readiness(&mut self.0);
        let assessment = assess(&self.0);
        let found: Vec<&str> = assessment.problems.iter().map(|it| it.id()).collect();
        assert_eq!((assessment.health, found.as_slice()), (health, ids), "{assessment:#?}");
        assessment.problems[0].clone()
    }
}

fn healthy_node(name: &str) -> PeerView {
    let is_active = name == "n1";
    let connection = |port| {
        Some(Connection {
            port,
            ..Connection::default()
        })
    };
    let link = |peer: &&str| Link {
        peer: (*peer).into(),
        replication: connection(7400),
        control: connection(7401),
        silent_ms: Some(100),
        heard_for_ms: 60_000,
        ..Link::default()
    };
    let unit = |name: &str| UnitStatus {
        name: name.into(),
        state: if is_active { "healthy" } else { "stopped" }.into(),
        ..UnitStatus::default()
    };
    let status = NodeStatus {
        name: name.into(),
        role: if is_active { Role::Active } else { Role::Standby }.into(),
        leader: "n1".into(),
        sequenced: 9,
        committed: 9,
        applied: 9,
        mounted: true,
        writable: is_active,
        could_take_over: !is_active,
        links: NAMES.iter().filter(|peer| **peer != name).map(link).collect(),
        agent: Some(AgentReport {
            vip_held: is_active,
            eligible: true,
            units: vec![unit("db"), unit("pbx")],
            ..AgentReport::default()
        }),
        ..NodeStatus::default()
    };
    PeerView {
        status: Some(status),
        last_heard_unix_ms: NOW,
        reachable: true,
        ..PeerView::default()
    }
}

fn register_with(values: &[(&str, &str)]) -> Orders {
    let mut orders = Orders::default();
    for (key, value) in values {
        Key::parse(key).unwrap().write(&mut orders, value);
    }
    orders
}

fn alarm(id: &str, subject: &str) -> Notice {
    Notice {
        id: id.into(),
        subject: subject.into(),
        what: "what".into(),
        serious: true,
        ..Notice::default()
    }
}

#[test]
fn a_cut_over_is_one_critical_problem_until_its_node_is_lost() {
    let mut scene = Scene::asked_on("n2");
    let progress = r#"[{"command": "migrate", "step": "Stopping", "is_down": true, "orders": ["stop", "drain/n2"]}]"#;
    scene.register(&[("procedures/n1", progress), ("stop", ""), ("drain/n2", "")]);
    let ids = |scene: &Scene| Vec::from_iter(assess(&scene.0).problems.into_iter().map(|it| it.id().to_owned()));
    assert_eq!(ids(&scene), [Kind::ProcedureRunning.id()]);
    assert_eq!(assess(&scene.0).health, Health::Critical);
    scene.cut("n1", "n2");
    let found = ids(&scene);
    for id in [
        Kind::ProcedureUnfinished.id(),
        Kind::PbxStopped.id(),
        Kind::NodeDrained.id(),
    ] {
        assert!(found.iter().any(|it| it == id), "{found:?}");
    }
}

#[test]
fn a_node_that_leaves_needs_no_action_while_its_pbx_starts() {
    let mut scene = Scene::asked_on("n2");
    let progress = r#"[{"command": "leave", "is_down": true, "orders": ["stop", "drain/n2", "drain/n3"]}]"#;
    scene.register(&[
        ("procedures/n1", progress),
        ("stop", ""),
        ("drain/n2", ""),
        ("drain/n3", ""),
    ]);
    scene.cut("n1", "n2");
    scene.cut("n1", "n3");
    let mut unplanned_after = |silent_ms: u64| {
        let now_ms = scene.0.nodes[1].status.as_ref().unwrap().unix_ms;
        scene.0.nodes[0].last_heard_unix_ms = now_ms - silent_ms;
        Vec::from_iter(
            assess(&scene.0)
                .problems
                .into_iter()
                .filter(|problem| !problem.is_planned),
        )
    };
    assert_eq!(unplanned_after(120_000), []);
    assert!(unplanned_after(400_000).iter().any(|problem| problem.needs_action));
}

#[test]
fn a_cluster_without_units_says_so() {
    let mut scene = Scene::asked_on("n1");
    scene.agent("n1").units.clear();
    assert!(headline(&scene.0, &assess(&scene.0)).contains("no PBX is configured"));
}

#[test]
fn a_healthy_cluster_has_no_problem() {
    let status = Scene::asked_on("n2").0;
    let assessment = assess(&status);
    assert_eq!(assessment.problems, []);
    assert_eq!(
        headline(&status, &assessment),
        "OK: n1 is serving; n2 and n3 could take over"
    );
}

#[test]
fn a_pulled_cable_is_one_problem_on_every_node() {
    for asked in NAMES {
        let mut scene = Scene::asked_on(asked);
        scene.unplug("n3");
        scene.agent("n3").notices = vec![alarm(Kind::VipLinkDown.id(), "")];
        scene.link("n1", "n3").stalled_ms = 30_000;
        let problem = match asked {
            "n3" => scene.gives(Health::Critical, &[Kind::NoQuorum.id()]),
            _ => scene.gives(Health::Degraded, &[Kind::NodeUnreachable.id()]),
        };
        assert_eq!((problem.node.as_deref(), problem.since), (Some("n3"), NOW - 30_000));
        assert_eq!(problem.advice.contains("do not stop"), asked != "n3");
    }
}

#[test]
fn a_blocked_port_is_one_problem_with_its_direction_on_every_node() {
    let cases: [(_, _, &[u32], _, _); 5] = [
        (
            "n2",
            "n1",
            &[7400, 7401],
            Kind::ReplicationLinkDown.id(),
            "ports 7400 and 7401",
        ),
        ("n1", "n2", &[7400], Kind::ReplicationLinkDown.id(), "port 7400"),
        ("n2", "n3", &[7400], Kind::ReplicationLinkDown.id(), "port 7400"),
        ("n2", "n1", &[7401], Kind::ControlLinkDown.id(), "port 7401"),
        ("n1", "n2", &[7401], Kind::ControlLinkDown.id(), "port 7401"),
    ];
    for (from, to, ports, id, named) in cases {
        for asked in NAMES {
            let mut scene = Scene::asked_on(asked);
            scene.block(from, to, ports);
            let problem = scene.gives(Health::Degraded, &[id]);
            assert_eq!(
                problem.summary,
                format!("{from} cannot connect to {to} on TCP {named} (timed out)")
            );
            assert_eq!(problem.node.as_deref(), Some("n2"));
            assert_eq!(
                scene.node("n2").could_take_over,
                id == Kind::ControlLinkDown.id() || to == "n3"
            );
        }
    }
}

#[test]
fn a_node_that_has_just_returned_raises_no_alarm() {
    let mut scene = Scene::asked_on("n3");
    scene.block("n1", "n2", &[7400, 7401]);
    scene.link("n1", "n2").stalled_ms = 30_000;
    for (from, to) in [("n1", "n2"), ("n3", "n2"), ("n2", "n1"), ("n2", "n3")] {
        scene.link(from, to).heard_for_ms = 200;
    }
    assert!(!scene.gives(Health::Degraded, &[Kind::ReplicationLag.id()]).needs_action);
}

#[test]
fn a_standby_that_receives_nothing_is_behind_and_not_ready_whatever_it_believes() {
    for role in [Role::Standby, Role::Candidate] {
        let mut scene = Scene::asked_on("n2");
        scene.node("n2").set_role(role);
        let link = scene.link("n1", "n2");
        (link.stalled_ms, link.lag_bytes) = (7_000, 4096);
        let problem = scene.gives(Health::Degraded, &[Kind::ReplicationStalled.id()]);
        assert_eq!(
            problem.summary,
            "nothing from n1 has arrived at n2 on TCP port 7400 for 7 s"
        );
        let node = scene.node("n2");
        assert_eq!((node.lag_bytes, node.could_take_over), (4096, false));
    }
}

#[test]
fn a_small_lag_counts_once_it_is_some_seconds_old() {
    let mut scene = Scene::asked_on("n1");
    scene.node("n3").lag_bytes = 3 << 20;
    scene.link("n1", "n3").behind_ms = 28_000;
    let problem = scene.gives(Health::Degraded, &[Kind::ReplicationLag.id()]);
    assert_eq!(problem.summary, "n3 is catching up: 3.0 MiB and 28 s behind");
    assert!(!scene.node("n3").could_take_over);
}

#[test]
fn the_lag_after_a_resync_names_the_state_that_is_kept() {
    let summary = |age_s: Option<u64>| {
        let mut scene = Scene::asked_on("n1");
        let link = scene.link("n1", "n3");
        link.behind_ms = 28_000;
        link.is_further_behind = true;
        let n3 = scene.node("n3");
        n3.lag_bytes = 3 << 20;
        n3.unix_ms = NOW;
        n3.kept_state_unix_s = Some(age_s.map_or(0, |age_s| NOW / 1000 - age_s));
        scene.gives(Health::Degraded, &[Kind::ReplicationLag.id()]).summary
    };
    assert_eq!(
        summary(Some(40)),
        "n3 is catching up: 3.0 MiB and over 28 s behind; until that ends its resync, it keeps its consistent state of 40 s ago"
    );
    assert!(summary(None).ends_with("it has no consistent state until that ends its resync"));
}

#[test]
fn the_cost_of_an_absence_depends_on_the_other_two_nodes() {
    let cost = |change: fn(&mut Scene), node| {
        let mut scene = Scene::asked_on("n1");
        scene.link("n1", "n3").round_trip_us = 30_400;
        scene.link("n1", "n2").round_trip_us = 200;
        change(&mut scene);
        let absence = crate::status::absence::Absence::of(&Cluster::of(&scene.0), node);
        Vec::from_iter(absence.stop().into_iter().chain(absence.delay())).join(" ")
    };
    let lag: fn(&mut Scene) = |scene| {
        let n3 = scene.node("n3");
        n3.set_role(Role::CatchingUp);
        n3.lag_bytes = 30 << 20;
        n3.lag_left_ms = 50_000;
    };
    let slow = "Without n2, every write takes a round trip between n1 and n3, which is about 30 ms.";
    assert_eq!(cost(|_| {}, "n2"), slow);
    assert_eq!(cost(lag, "n3"), "");
    assert_eq!(
        cost(lag, "n2"),
        format!(
            "Without n2, all writes would stop until a catch-up ends: n3 is 30.0 MiB behind and needs about 50 s to catch \
             up at the current load. {slow}"
        )
    );
    let mut scene = Scene::asked_on("n1");
    lag(&mut scene);
    let cluster = Cluster::of(&scene.0);
    assert_eq!(
        crate::status::absence::Obstacle::lasting_reason(&cluster, &cluster.nodes[2]).unwrap(),
        "n3 is catching up, which takes up to 1 min at the current load"
    );
    assert!(cost(|scene| scene.unplug("n3"), "n2").contains("would stop: n3 is unreachable."));
    assert!(cost(|scene| scene.cut("n2", "n3"), "n1").contains("would stop: n2 and n3 cannot reach each other."));
    let full: fn(&mut Scene) = |scene| {
        let findings = Findings::NONE.with(Finding::DiskFull);
        scene.node("n3").findings = Some(findings.bits());
    };
    assert!(cost(full, "n2").contains("n3 cannot confirm writes, because its disk is full"));
}

#[test]
fn a_standby_that_is_not_ready_is_never_ok() {
    let mut scene = Scene::asked_on("n1");
    scene.node("n2").could_take_over = false;
    scene.gives(Health::Degraded, &[Kind::NodeNotReady.id()]);
}

/// Asserts that this role of n2 gives only the problem `id`, on n2.
#[track_caller]
fn assert_role_gives(role: Role, id: &str) {
    let mut scene = Scene::asked_on("n1");
    scene.node("n2").set_role(role);
    assert_eq!(scene.gives(Health::Degraded, &[id]).node.as_deref(), Some("n2"));
}

#[test]
fn a_node_that_is_no_standby_is_reported_by_its_role() {
    assert_role_gives(Role::Starting, Kind::NodeStarting.id());
    assert_role_gives(Role::Candidate, Kind::NoLeader.id());
    assert_role_gives(Role::Lost, Kind::RoleLost.id());
    assert_role_gives(Role::Halted, Kind::NodeHalted.id());
}

#[test]
fn the_only_node_with_data_is_named() {
    let mut scene = Scene::asked_on("n1");
    scene.0.active.clear();
    let standby = scene.agent("n2").clone();
    for name in NAMES {
        let node = scene.node(name);
        node.set_role(Role::Candidate);
        (node.leader, node.writable, node.agent) = (String::new(), false, Some(standby.clone()));
    }
    scene.node("n1").applied = 0;
    scene.gives(Health::Critical, &[Kind::NoActiveNode.id()]);
    scene.node("n2").applied = 0;
    let problem = scene.gives(Health::Critical, &[Kind::SingleReplica.id()]);
    assert!(problem.summary.starts_with("only n3 has the data"), "{problem:?}");
}

#[test]
fn a_unit_that_fails_everywhere_is_one_critical_problem() {
    let mut scene = Scene::asked_on("n1");
    let agent = scene.agent("n1");
    (agent.eligible, agent.gives_up, agent.pbx_failed) = (false, true, true);
    agent.notices = vec![
        alarm(Kind::UnitRestarted.id(), "db"),
        alarm(Kind::UnitFailed.id(), "db"),
    ];
    agent.units[1].state = "stopped".into();
    for standby in ["n2", "n3"] {
        scene.node(standby).could_take_over = false;
        let agent = scene.agent(standby);
        agent.eligible = false;
        agent.findings = Some(Findings::NONE.with(Finding::FailedBefore).bits());
        agent.not_eligible_because = vec!["any words".into()];
        agent.failed_unit = "db".into();
    }
    for state in ["failed", "starting", "unhealthy"] {
        scene.agent("n1").units[0].state = state.into();
        assert_eq!(scene.gives(Health::Critical, &[Kind::UnitFailed.id()]).subject, "db");
    }
}

#[test]
fn a_blocked_pbx_is_critical_although_it_may_not_move_and_a_past_failure_names_its_end() {
    let mut scene = Scene::asked_on("n1");
    scene.agent("n1").notices = vec![alarm(Kind::VipServiceBlocked.id(), "SIP")];
    scene.gives(Health::Degraded, &[Kind::VipServiceBlocked.id()]);
    scene.agent("n1").findings = Some(Findings::NONE.with(Finding::VipFailed).bits());
    scene.gives(Health::Critical, &[Kind::VipServiceBlocked.id()]);
    assert_eq!(scene.outages(), [Outage::VipSilent]);

    let mut scene = Scene::asked_on("n1");
    let agent = scene.agent("n2");
    (agent.eligible, agent.findings) = (false, Some(Findings::NONE.with(Finding::FailedBefore).bits()));
    assert!(
        scene
            .gives(Health::Degraded, &[Kind::NodeNotReady.id()])
            .advice
            .contains("`holdfast clear`")
    );
}

#[test]
fn a_unit_that_is_not_critical_only_degrades() {
    let mut scene = Scene::asked_on("n1");
    let unit = &mut scene.agent("n1").units[1];
    (unit.state, unit.non_critical) = ("failed".into(), true);
    scene.gives(Health::Degraded, &[Kind::UnitFailed.id()]);
    assert_eq!(scene.outages(), []);
}

/// Asserts that the fault gives only the problem `id` and is critical, although it has also stopped the PBX.
#[track_caller]
fn assert_outage(id: &str, fault: fn(&mut Scene)) {
    let mut scene = Scene::asked_on("n2");
    assert_eq!(scene.outages(), []);
    fault(&mut scene);
    assert_ne!(scene.outages(), []);
    if let Some(agent) = scene.node("n1").agent.as_mut().filter(|agent| !agent.gives_up) {
        agent.units[1].state = "stopped".into();
    }
    scene.gives(Health::Critical, &[id]);
}

#[test]
fn whatever_stops_the_service_is_critical_and_reported_once() {
    assert_outage(Kind::MountFailed.id(), |scene| scene.node("n1").writable = false);
    assert_outage(Kind::AgentDisconnected.id(), |scene| scene.node("n1").agent = None);
    assert_outage(Kind::VipNotHeld.id(), |scene| scene.agent("n1").vip_held = false);
    assert_outage(Kind::VipLinkDown.id(), |scene| {
        scene.agent("n1").notices = vec![alarm(Kind::VipLinkDown.id(), "")];
    });
    assert_outage(Kind::NodeNotReady.id(), |scene| scene.agent("n1").gives_up = true);
    assert_outage(Kind::UnitUnhealthy.id(), |scene| {
        scene.agent("n1").units[0].state = "unhealthy".into();
    });
    assert_outage(Kind::SwitchoverInProgress.id(), |scene| {
        scene.node("n1").set_role(Role::Handover);
    });
    assert_outage(Kind::LeaseExpired.id(), |scene| {
        scene.node("n1").set_role(Role::Suspended);
    });
}

/// Asserts that the order with this key gives only the problem `id`, which needs no action.
#[track_caller]
fn assert_order_gives(key: &str, health: Health, id: &str) {
    let mut scene = Scene::asked_on("n1");
    scene.node("n3").orders = Some(register_with(&[(key, "")]));
    scene.node("n2").could_take_over = id != Kind::NodeDrained.id();
    if id == Kind::PbxStopped.id() {
        for unit in &mut scene.agent("n1").units {
            unit.state = "stopped".into();
        }
    }
    assert!(!scene.gives(health, &[id]).needs_action);
}

#[test]
fn what_an_operator_has_set_counts_and_needs_no_action() {
    assert_order_gives("stop", Health::Critical, Kind::PbxStopped.id());
    assert_order_gives("maintenance", Health::Degraded, Kind::MaintenanceOn.id());
    assert_order_gives("drain/n2", Health::Degraded, Kind::NodeDrained.id());
}

#[test]
fn settings_that_differ_on_one_node_are_that_nodes_problem() {
    let mut scene = Scene::asked_on("n1");
    for (reporter, peer) in [("n1", "n3"), ("n2", "n3"), ("n3", "n1"), ("n3", "n2")] {
        scene.node(reporter).notices.push(alarm(Kind::ConfigDiffers.id(), peer));
    }
    assert_eq!(
        scene
            .gives(Health::Degraded, &[Kind::ConfigDiffers.id()])
            .node
            .as_deref(),
        Some("n3")
    );
}

#[test]
fn a_resync_is_one_problem() {
    let mut scene = Scene::asked_on("n1");
    scene.block("n1", "n3", &[7400]);
    scene.node("n1").notices = vec![
        alarm(Kind::ResyncNeeded.id(), "n3"),
        alarm(Kind::StoreChanged.id(), "n3"),
    ];
    *scene.node("n3") = NodeStatus {
        name: "n3".into(),
        role: Role::CatchingUp.into(),
        mounted: true,
        copy: Some(CopyProgress::default()),
        notices: vec![alarm(Kind::ResyncRunning.id(), "")],
        ..NodeStatus::default()
    };
    scene.gives(Health::Degraded, &[Kind::ResyncRunning.id()]);
}

#[test]
fn a_problem_of_a_newer_release_keeps_its_id_and_is_made_printable() {
    let mut scene = Scene::asked_on("n1");
    scene.node("n2").notices = vec![Notice {
        what: "bad\n\u{1b}[2J".into(),
        ..alarm("not-known-yet", "")
    }];
    assert_eq!(
        scene.gives(Health::Degraded, &["not-known-yet"]).summary,
        r"n2: bad\n\x1b[2J"
    );
}

#[test]
fn a_claim_of_an_earlier_term_conflicts_only_if_it_is_newer_than_the_present_lease() {
    // The clock of n1 is a day ahead, and n2 has answered a moment ago.
    for (lease_age_ms, conflicts) in [(100, false), (1500, false), (1700, true)] {
        let mut scene = Scene::asked_on("n3");
        scene.node("n2").set_role(Role::Active);
        scene.agent("n2").vip_held = true;
        scene.peer("n2").last_heard_unix_ms = NOW - 100;
        let leader = scene.node("n1");
        (leader.term, leader.unix_ms) = (1, NOW + 86_400_000);
        leader.last_failover = Some(holdfast_proto::control::Failover {
            began_unix_ms: leader.unix_ms - lease_age_ms - 900,
            lease_ms: 900,
            ..Default::default()
        });
        assert_eq!(scene.count(Kind::MultipleActive.id()), usize::from(conflicts));
        assert_eq!(scene.count(Kind::VipDuplicate.id()), usize::from(conflicts));
        let former = &super::json(&scene.0)["nodes"][1];
        assert_eq!([&former["outdated"], &former["vip"]], [!conflicts, conflicts]);
    }
}

#[test]
fn a_node_that_has_just_lost_its_lease_does_not_claim_that_nobody_serves() {
    let mut scene = Scene::asked_on("n1");
    scene.node("n1").set_role(Role::Suspended);
    scene.node("n1").lease_left_ms = 0;
    assert_eq!(
        scene.headline(),
        "CRITICAL: n1 does not serve, and has lost its lease - [lease-expired]"
    );
}

#[test]
fn a_drill_is_planned_work_but_other_faults_meanwhile_are_not() {
    let mut scene = Scene::asked_on("n2");
    scene.node("n1").role = Role::Suspended.into();
    scene.node("n1").notices.push(alarm(Kind::PbxHeld.id(), ""));
    scene.node("n3").notices.push(alarm(Kind::DiskError.id(), ""));
    assert_eq!(scene.alarms(), [Kind::PbxHeld.id(), Kind::DiskError.id()]);
    scene.register(&[("drill/node/n1", "yes")]);
    assert_eq!(scene.alarms(), [Kind::DiskError.id()]);
    let held = scene.gives(Health::Critical, &[Kind::PbxHeld.id(), Kind::DiskError.id()]);
    assert!(held.is_planned && held.summary.contains("drill"), "{held:?}");
    scene.unplug("n1");
    assert!(scene.alarms().iter().any(|id| id == Kind::NodeUnreachable.id()));
}

#[test]
fn a_restarted_node_is_no_alarm_until_the_procedure_fails() {
    let mut scene = Scene::asked_on("n1");
    scene.unplug("n3");
    for (progress, alarms) in [
        (r#"[{"command": "cluster restart", "absent": [2]}]"#, &[][..]),
        (
            r#"[{"command": "cluster restart", "absent": [1]}]"#,
            &[Kind::NodeUnreachable.id()],
        ),
        (
            r#"[{"command": "cluster restart", "absent": [2], "failure": "why"}]"#,
            &[Kind::NodeUnreachable.id(), Kind::ProcedureUnfinished.id()],
        ),
    ] {
        scene.register(&[("procedures/n1", progress)]);
        assert_eq!(scene.alarms(), alarms, "{progress}");
        assert_eq!(assess(&scene.0).health, Health::Degraded);
    }
}

#[test]
fn the_headline_says_no_service_only_if_phones_get_no_answer() {
    let mut scene = Scene::asked_on("n1");
    scene.agent("n1").units[0].state = "unhealthy".into();
    let partly = "CRITICAL: a part of the PBX runs on n1, but calls may fail - [unit-unhealthy]";
    assert_eq!(scene.headline(), partly);
    scene.agent("n1").units[1].has_sip_probe = true;
    assert!(scene.headline().starts_with("CRITICAL: n1 answers phones, but"));
    scene.agent("n1").vip_held = false;
    assert_eq!(scene.headline(), "CRITICAL: no service - [vip-not-held]");
    scene.agent("n1").vip_held = true;
    let units = &mut scene.agent("n1").units;
    (units[0].state, units[1].state) = ("healthy".into(), "unhealthy".into());
    assert_eq!(scene.headline(), "CRITICAL: no service - [unit-unhealthy]");
    let overloaded = alarm(Kind::UnitOverloaded.id(), &scene.agent("n1").units[0].name);
    scene.agent("n1").notices.push(overloaded);
    assert!(scene.headline().starts_with("CRITICAL: no service"));

    let mut scene = Scene::asked_on("n2");
    scene.unplug("n2");
    let isolated = "CRITICAL: n2 does not serve, and reaches no other node - [no-quorum]";
    assert_eq!(scene.headline(), isolated);
}

#[test]
fn the_headline_promises_a_takeover_only_if_the_standbys_could_elect() {
    let mut scene = Scene::asked_on("n1");
    scene.cut("n2", "n3");
    scene.place(|facts| facts.cut_links.push([Node::ALL[1], Node::ALL[2]]));
    let expected = "DEGRADED: n1 is serving; no standby could take over - [replication-link-down]";
    assert_eq!(scene.headline(), expected);
    assert_eq!(crate::status::json(&scene.0)["nodes"][1]["could_take_over"], true);
    let why = crate::status::why_ready_is_not_enough(&Cluster::of(&scene.0), &assess(&scene.0));
    assert_eq!(
        why.unwrap(),
        "You can switch over to n2 or n3. If n1 fails now, calls stop, because n2 and n3 cannot form a quorum."
    );
}

#[test]
fn a_standby_that_is_cut_from_the_active_node_explains_with_the_facts_of_the_other() {
    let mut scene = Scene::asked_on("n3");
    scene.place(|facts| *facts = facts.without(Node::ALL[0]));
    scene.node("n3").placement = scene.node("n1").placement.clone();
    scene.place(|_| {});
    scene.node("n2").placement = scene.node("n1").placement.clone();
    scene.cut("n1", "n3");
    let explanation = crate::status::why::Explanation::of(&Cluster::of(&scene.0)).unwrap();
    let text = explanation.text();
    assert!(text.contains("only what n2 knows.\nn1 is active"), "{text}");
}

#[test]
fn why_answers_without_the_leader_and_says_so() {
    let mut scene = Scene::asked_on("n2");
    scene.place(|facts| *facts = facts.without(Node::ALL[0]));
    scene.node("n2").placement = std::mem::take(&mut scene.node("n1").placement);
    scene.unplug("n1");
    let explanation = crate::status::why::Explanation::of(&Cluster::of(&scene.0)).unwrap();
    let text = explanation.text();
    assert!(
        text.starts_with("No leader answers, so this is only what n2 knows.\n"),
        "{text}"
    );
    assert!(text.contains("Next: n2 or n3 takes over after an election."), "{text}");
}

#[test]
fn a_node_without_peers_is_told_to_recover_only_if_it_may_have_lost_them() {
    let mut scene = Scene::asked_on("n1");
    scene.unplug("n1");
    scene.node("n1").agent = None;
    (scene.0.needs_agent, scene.0.active) = (false, String::new());
    scene.register(&[("procedures/n1", r#"[{"command": "setup"}]"#)]);
    let ids = [Kind::NoQuorum.id(), Kind::ProcedureRunning.id()];
    assert!(scene.gives(Health::Critical, &ids).advice.contains("holdfast recover"));
    scene.node("n1").notices.push(alarm(Kind::NodeReplaced.id(), ""));
    scene.gives(
        Health::Critical,
        &[Kind::NodeReplaced.id(), Kind::ProcedureRunning.id()],
    );
    scene.node("n1").notices.clear();
    NAMES.iter().for_each(|name| scene.node(name).sequenced = 0);
    scene.gives(
        Health::Degraded,
        &[Kind::SetupWaiting.id(), Kind::ProcedureRunning.id()],
    );
}
