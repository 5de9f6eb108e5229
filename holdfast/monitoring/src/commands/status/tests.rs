//! What is shown for a healthy cluster, and for each thing that can be wrong with one.

use holdfast_health::status::json;
use holdfast_proto::control::{
    AgentReport, ClusterStatus, CopyProgress, Failover, NodeStatus, Notice, PeerView, Role, Scrub, ScrubResult,
    UnitStatus,
};

use super::{Clock, text};

const CLOCK: Clock = Clock {
    now_unix_ms: 1_700_000_000_000,
    offset_s: 0,
};

fn agent(vip_held: bool, state: &str) -> AgentReport {
    let unit = UnitStatus {
        name: "db".into(),
        state: state.into(),
        ..UnitStatus::default()
    };
    AgentReport {
        vip_held,
        eligible: true,
        units: vec![unit],
        ..AgentReport::default()
    }
}

fn node(id: u64, role: Role) -> PeerView {
    let active = role == Role::Active;
    let status = NodeStatus {
        name: format!("n{id}"),
        id,
        role: role.into(),
        term: 5,
        leader: "n1".into(),
        sequenced: 1042,
        durable: 1042,
        committed: 1041,
        applied: 1040,
        mounted: true,
        writable: active,
        mount_path: "/var/lib/portsip".into(),
        agent: Some(agent(active, if active { "healthy" } else { "stopped" })),
        could_take_over: role == Role::Standby,
        ..NodeStatus::default()
    };
    let last_heard_unix_ms = CLOCK.now_unix_ms;
    PeerView {
        status: Some(status),
        last_heard_unix_ms,
        reachable: true,
        address: format!("10.0.0.13{id}"),
        removed: false,
    }
}

fn healthy() -> ClusterStatus {
    let mut nodes = vec![node(1, Role::Active), node(2, Role::Standby), node(3, Role::Standby)];
    nodes[0].status.as_mut().unwrap().last_failover = Some(Failover {
        planned: false,
        drill: false,
        calls: None,
        began_unix_ms: CLOCK.now_unix_ms - 60_000,
        detected_ms: 610,
        lease_ms: 950,
        mounted_ms: 1100,
        vip_ms: 1702,
        units_ms: 2900,
        first_write_ms: 0,
        from: "n3".into(),
        reason: "n3 not heard".into(),
    });
    ClusterStatus {
        needs_agent: true,
        cluster: "pbx".into(),
        cluster_id: "3f0d".into(),
        term: 5,
        active: "n1".into(),
        why: "elected in term 5".into(),
        vip: "10.0.0.130/24".into(),
        additional_vips: Vec::new(),
        nodes,
        asked: "n2".into(),
    }
}

/// Returns a healthy cluster in which the status of one node has been changed.
fn with(index: usize, change: impl FnOnce(&mut NodeStatus)) -> ClusterStatus {
    let mut cluster = healthy();
    change(cluster.nodes[index].status.as_mut().unwrap());
    cluster
}

fn unreachable(index: usize) -> ClusterStatus {
    let mut cluster = with(index, |status| status.role = Role::Down.into());
    cluster.nodes[index].reachable = false;
    cluster.nodes[index].last_heard_unix_ms -= 33_000;
    cluster
}

fn shows(cluster: &ClusterStatus, parts: &[&str]) -> String {
    let text = text(cluster, &CLOCK);
    assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
    let text = text.replace("\n    ", " ");
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in:\n{text}");
    }
    assert!(!text.contains("unknown"), "{text}");
    text
}

#[test]
fn the_last_scrub_of_each_node_is_shown() {
    let mut status = healthy();
    let scrub = |found| Scrub {
        began_unix_ms: CLOCK.now_unix_ms - 2000,
        ended_unix_ms: CLOCK.now_unix_ms - 1000,
        found,
        mended: found,
        ..Scrub::default()
    };
    for (node, found) in status.nodes.iter_mut().zip([0, 2, 0]) {
        node.status.as_mut().unwrap().scrub = Some(scrub(found));
    }
    status.nodes[2].status.as_mut().unwrap().scrub = Some(Scrub {
        running: true,
        keys: 1,
        keys_total: 4,
        last: Some(ScrubResult {
            found: 5,
            mended: 5,
            metadata_differ: true,
            ..ScrubResult::default()
        }),
        ..Scrub::default()
    });
    shows(
        &status,
        &[
            "n1: 22:13:19 UTC, no corruption\n",
            "2 corrupt blocks, 2 repaired",
            "n3: running, 25 %, no corruption so far (at ",
            ": 5 corrupt blocks, 5 repaired, corrupt metadata)",
        ],
    );
    assert_eq!(json(&status)["nodes"][1]["scrub"]["mended"], 2);
}

#[test]
fn a_healthy_cluster() {
    let text = shows(
        &healthy(),
        &[
            "Cluster pbx, term 5, as n2 sees it at 22:13:20 UTC",
            "n1 is active: elected in term 5",
            "VIP 10.0.0.130/24 on n1",
            "n2: yes",
            "n3: yes",
            "Last change from n3 to n1 at 22:12:20 UTC (n3 not heard)",
            "detected 0.61 s, lease 0.95 s, mounted 1.10 s, VIP 1.70 s, PBX healthy 2.90 s\n",
            "Nothing needs attention.",
        ],
    );
    assert!(text.starts_with("OK: n1 is serving; n2 and n3 could take over\n"));
    let row = |name: &str| {
        let line = text
            .lines()
            .find(|line| line.starts_with(&format!("{name}  ")))
            .unwrap();
        line.split_whitespace().map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(row("NODE").len(), 11);
    let n1 = [
        "n1",
        "10.0.0.131",
        "active",
        "5",
        "1041",
        "1042",
        "1040",
        "-",
        "yes",
        "serving",
        "healthy",
    ];
    assert_eq!(row("n1"), n1);
    let n2 = [
        "n2",
        "10.0.0.132",
        "standby",
        "5",
        "1041",
        "1042",
        "1040",
        "0",
        "B",
        "no",
        "mounted",
        "stopped",
    ];
    assert_eq!(row("n2"), n2);
}

#[test]
fn an_unreachable_node() {
    let problem = "! [node-unreachable] n3 is unreachable (last known role: standby) Since 22:12:47 UTC. ";
    shows(
        &unreachable(2),
        &[
            "DEGRADED",
            "down",
            problem,
            "n3: no, because it has not answered since 22:12:47",
        ],
    );
    let mut never = unreachable(2);
    never.nodes[2].last_heard_unix_ms = 0;
    shows(&never, &["has not answered since this daemon started"]);
    shows(
        &unreachable(0),
        &[
            "CRITICAL",
            "n1 is no longer active",
            "role: active)",
            "on no reachable node",
        ],
    );
}

#[test]
fn long_names_addresses_and_output_fit_and_stay_text() {
    let mut cluster = with(0, |node| {
        node.committed = u64::MAX;
        let unit = &mut node.agent.as_mut().unwrap().units[0];
        unit.state = "failed".into();
        unit.detail = format!("\u{1b}[2J\n  ! forged {}", "x".repeat(300));
    });
    cluster.nodes[1].address = "fd00:1111:2222:3333:4444:5555:6666:7777".into();
    cluster.nodes[2].status.as_mut().unwrap().name = "n".repeat(63);
    let text = shows(&cluster, &[r"\x1b[2J\n", "ROLE", "PBX"]);
    assert_eq!((text.matches("\n  !").count(), text.contains('\u{1b}')), (1, false));
}

#[test]
fn colour_marks_the_verdict_and_changes_no_word() {
    let coloured = text::render(&unreachable(2), &CLOCK, true);
    assert!(coloured.starts_with("\u{1b}[1m\u{1b}[33mDEGRADED"), "{coloured:?}");
    let plain = ["0", "1", "33"]
        .iter()
        .fold(coloured, |text, code| text.replace(&format!("\u{1b}[{code}m"), ""));
    assert_eq!(plain, text(&unreachable(2), &CLOCK));
}

#[test]
fn status_reports_when_only_one_node_has_the_data() {
    let mut cluster = healthy();
    cluster.active = String::new();
    for peer in &mut cluster.nodes {
        peer.status.as_mut().unwrap().role = Role::Candidate.into();
    }
    let said = "only n2 has the data: the stores of n1 and n3";
    assert!(!text(&cluster, &CLOCK).contains(said));
    cluster.nodes[0].status.as_mut().unwrap().applied = 0;
    cluster.nodes[2].status.as_mut().unwrap().copy = Some(CopyProgress::default());
    shows(&cluster, &[said, "Two nodes are lost"]);
    let copy = |source: &str| CopyProgress {
        source: source.into(),
        ..CopyProgress::default()
    };
    cluster.nodes[2].status.as_mut().unwrap().copy = Some(copy("n2"));
    shows(
        &cluster,
        &[
            "only n2 has all the data, and n3 is resyncing",
            "active after the resync",
        ],
    );
    assert!(!text(&cluster, &CLOCK).contains(said));
    cluster.nodes[2].status.as_mut().unwrap().copy = Some(copy(""));
    cluster.nodes[2].reachable = false;
    assert!(
        !text(&cluster, &CLOCK).contains(said),
        "it may have more than is known here"
    );
}

#[test]
fn every_role_is_explained() {
    let cases = [
        (Role::Starting, "recovers its store"),
        (Role::CatchingUp, "is catching up"),
        (Role::Promoting, "is taking over"),
        (Role::Suspended, "released the VIP, and requests wait"),
        (Role::Lost, "is killing its PBX"),
        (Role::Handover, "handing the active role over"),
        (Role::Candidate, "knows no leader"),
        (Role::Halted, "has halted"),
        (Role::Unspecified, "is starting"),
    ];
    for (role, sentence) in cases {
        let cluster = with(1, |status| {
            status.role = role.into();
            status.could_take_over = false;
        });
        shows(&cluster, &["n2 ", sentence, "n2: no, because it"]);
    }
}

#[test]
fn catching_up_says_how_long_and_whether_it_stands_still() {
    let behind = |left_ms, still_ms, silent_ms| {
        with(1, |status| {
            (status.role, status.lag_bytes) = (Role::CatchingUp.into(), 300 << 20);
            (status.lag_left_ms, status.lag_still_ms, status.lag_silent_ms) = (left_ms, still_ms, silent_ms);
        })
    };
    shows(
        &behind(2500, 0, 0),
        &["- [replication-lag] n2 is catching up: 300.0 MiB behind, about 2.50 s left"],
    );
    shows(
        &behind(0, 7000, 0),
        &["! [replication-lag]", "the lag has not shrunk for 7 s"],
    );
    shows(
        &behind(0, 7000, 6000),
        &["! [replication-stalled] nothing from n1 has arrived at n2", "for 6 s"],
    );
}

#[test]
fn a_missing_mount_agent_or_vip_is_reported() {
    shows(
        &with(0, |n| n.writable = false),
        &["n1 is active, but its file system does not serve"],
    );
    shows(
        &with(1, |n| n.mounted = false),
        &["/var/lib/portsip is not mounted on n2"],
    );
    shows(
        &with(1, |n| n.agent = None),
        &["vip-agent is not connected on n2", "systemctl start vip-agent"],
    );
    let copied = with(1, |n| {
        (n.agent, n.copy, n.role) = (None, Some(CopyProgress::default()), Role::CatchingUp.into());
    });
    let shown = text(&copied, &CLOCK);
    assert!(!shown.contains("vip-agent is not connected"), "{shown}");
    shows(
        &with(0, |n| n.agent = Some(agent(false, "healthy"))),
        &["n1 is active but does not hold the VIP"],
    );
    let both = with(1, |n| n.agent = Some(agent(true, "stopped")));
    shows(&both, &["n1 and n2 each report that they hold the VIP"]);
    shows(
        &with(1, |n| n.role = Role::Active.into()),
        &["n1 and n2 each report that they are active"],
    );
    let ill = with(1, |n| {
        let agent = n.agent.as_mut().unwrap();
        agent.eligible = false;
        agent.not_eligible_because = vec!["no image of db".into()];
    });
    shows(&ill, &["n2 may not become active: no image of db"]);
}

#[test]
fn units_in_the_wrong_state_are_reported() {
    let state = |index, state: &str| with(index, |n| n.agent.as_mut().unwrap().units[0].state = state.into());
    shows(&state(0, "unhealthy"), &["db on n1 is unhealthy", "journalctl"]);
    shows(&state(0, "stopped"), &["db on n1 is stopped", "[unit-not-running]"]);
    shows(&state(1, "healthy"), &["db on n2 is healthy", "[unit-stray]"]);
    let mixed = with(0, |n| {
        let unit = UnitStatus {
            name: "pbx".into(),
            state: "starting".into(),
            ..UnitStatus::default()
        };
        n.agent.as_mut().unwrap().units.push(unit);
    });
    shows(
        &mixed,
        &["1/2 healthy", "- [unit-not-running] unit pbx on n1 is starting"],
    );
}

#[test]
fn notices_and_reasons() {
    let cluster = with(1, |status| {
        status.could_take_over = false;
        status.cannot_because = vec!["its disk is full".into(), "port 5060 is taken".into()];
        let (what, advice) = ("the store is below its reserve.".into(), "Make room.".into());
        status.notices = vec![Notice {
            what,
            advice,
            since_unix_ms: CLOCK.now_unix_ms - 90_000_000,
            serious: true,
            ..Notice::default()
        }];
    });
    shows(
        &cluster,
        &[
            "n2: no, because its disk is full; port 5060 is taken",
            "! [unclassified] n2: the store is below its reserve Since 2023-11-13 21:13:20 UTC. Make room.",
        ],
    );
}

#[test]
fn json_reports_no_current_state_for_an_unreachable_node() {
    let mut cluster = healthy();
    cluster.nodes[0].reachable = false;
    let n1 = &json(&cluster)["nodes"][0];
    assert_eq!(
        (&n1["units"], &n1["lease_left_ms"]),
        (&serde_json::json!([]), &0.into())
    );
    assert!(n1["agent_phase"].is_null() && n1["eligible"].is_null());
    assert_eq!((&n1["vip"], &n1["writable"]), (&false.into(), &false.into()));
}

#[test]
fn json_has_its_keys() {
    let document = json(&healthy());
    for key in [
        "health",
        "problems",
        "cluster",
        "cluster_id",
        "asked",
        "term",
        "active",
        "why",
        "vip",
        "nodes",
        "last_failover",
    ] {
        assert!(!document[key].is_null(), "{key}");
    }
    assert_eq!(document["nodes"].as_array().unwrap().len(), 3);
    let keys = [
        "name",
        "id",
        "address",
        "role",
        "reachable",
        "committed",
        "durable",
        "applied",
        "sequenced",
        "lag_bytes",
        "lag_ms",
        "lag_left_ms",
        "lag_still_ms",
        "lag_silent_ms",
        "vip",
        "mounted",
        "writable",
        "units",
        "could_take_over",
        "cannot_because",
        "notices",
    ];
    for key in keys {
        assert!(!document["nodes"][1][key].is_null(), "{key}");
    }
    let n1 = &document["nodes"][0];
    assert_eq!(
        (&n1["role"], &n1["vip"], &n1["committed"]),
        (&"active".into(), &true.into(), &1041.into())
    );
    assert_eq!(
        (&n1["units"][0]["name"], &n1["units"][0]["state"]),
        (&"db".into(), &"healthy".into())
    );
    assert_eq!(n1["last_failover"]["detected_ms"], 610);
    assert!(
        n1["last_failover"]["first_write_ms"].is_null(),
        "a phase that hasn't come has no time"
    );
    assert_eq!(document["last_failover"]["to"], "n1");
    assert_eq!(document["nodes"][1]["role"], "standby");
}

#[test]
fn json_separates_the_last_known_role_from_the_current_one() {
    let document = json(&unreachable(0));
    let n1 = &document["nodes"][0];
    assert!(document["active"].is_null());
    assert_eq!(
        (&n1["role"], &n1["last_known_role"]),
        (&"down".into(), &"active".into())
    );
    for key in ["vip", "writable", "mounted", "could_take_over", "reachable"] {
        assert_eq!(n1[key], false, "{key}");
    }
    assert_eq!(n1["committed"], 1041);
}

#[test]
fn an_empty_answer_is_shown_too() {
    let mut cluster = ClusterStatus {
        nodes: vec![PeerView::default(); 3],
        ..ClusterStatus::default()
    };
    shows(&cluster, &["no node is active", "has not answered"]);
    assert!(json(&cluster)["active"].is_null());
    cluster.nodes.clear();
    shows(&cluster, &["no node is active"]);
}

#[test]
fn the_short_form_fits_a_console_and_keeps_the_worst_problem() {
    let brief = |status: &ClusterStatus, height: usize| {
        let text = super::brief::render(status, &CLOCK, false);
        assert!(text.lines().count() <= height, "{text}");
        assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
        text
    };
    let expected = "\
OK: n1 is serving; n2 and n3 could take over

NODE  ROLE     PBX      READY
n1    active   healthy  -
n2    standby  stopped  yes
n3    standby  stopped  yes

Last backup: none.
`holdfast status --verbose` shows the details.
";
    let mut status = healthy();
    assert_eq!(brief(&status, 12), expected);

    let notice = |number: usize| Notice {
        id: "snapshot-ended".into(),
        subject: number.to_string(),
        what: "a long sentence \x1b[2J".repeat(20),
        ..Notice::default()
    };
    status.nodes[0].status.as_mut().unwrap().notices = (0..30).map(notice).collect();
    let text = brief(&status, 12);
    assert!(
        text.contains("  - 29 more: snapshot-ended") && !text.contains('\x1b'),
        "{text}"
    );

    status.nodes[2].reachable = false;
    let text = brief(&status, 24);
    assert!(text.starts_with("DEGRADED: n1 is serving; no standby could take over - [node-unreachable]\n"));
    assert!(
        text.contains("  ! [node-unreachable] n3 is unreachable") && text.contains("replace n3"),
        "{text}"
    );
    assert!(text.contains("\nYou can switch over to n2. If n1 fails now,"), "{text}");
}
