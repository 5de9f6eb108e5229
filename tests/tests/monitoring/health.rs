//! `holdfast health` and the problems in `status`, under faults that let some traffic pass.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::{Lab, LabOptions, Node, cluster_status};
use serde_json::Value;

use crate::common::{
    Appender, PATIENCE, all_output, lab, pbx, ready, seconds, status, wait_other, wait_problem, write_synced,
};
use crate::replication::copies::outrun_the_log;

/// Returns the exit code and all output.
fn run(node: &Node, words: &[&str]) -> (i32, String) {
    let output = node.exec_within(words, PATIENCE).unwrap();
    (output.status.code().unwrap(), all_output(&output))
}

fn wait_health(node: &Node, code: i32) {
    let reached = wait_for("the exit code of health", PATIENCE, || {
        Ok((run(node, &["holdfast", "health"]).0 == code).then_some(()))
    });
    reached.unwrap_or_else(|error| panic!("{error:#} to be {code}:\n{}", status(node)));
}

fn healthy_lab(options: LabOptions) -> (Lab, Node, Node) {
    let lab = lab(options);
    let active = ready(&lab);
    lab.nodes().iter().for_each(|node| wait_health(node, 0));
    // With equal logs the last standby is the preferred successor, so a fault there tests the choice.
    let standby = lab.others(active.name())[1].clone();
    (lab, active, standby)
}

/// Drops the incoming packets that match.
fn drop_input(node: &Node, matching: &str) {
    let rules =
        format!("table inet wall {{ chain way_in {{ type filter hook input priority 0; {matching} drop; }}; }}");
    assert_eq!(run(node, &["nft", &rules]), (0, String::new()));
}

fn repair(lab: &Lab, node: &Node) {
    assert_eq!(run(node, &["nft", "flush ruleset"]).0, 0);
    lab.nodes().iter().for_each(|node| wait_health(node, 0));
}

/// Waits until this is the only problem that the node reports. Asserts that it stays, with an unchanged start time.
fn steady_problem(node: &Node, id: &str, words: &str) -> Value {
    let look = || {
        let view = cluster_status::of_node(node).unwrap();
        let is_it = |problem: &Value| problem["id"] == id && problem["summary"].as_str().unwrap().contains(words);
        matches!(view["problems"].as_array().unwrap().as_slice(), [problem] if is_it(problem)).then_some(view)
    };
    let first = wait_for("the problem", PATIENCE, || Ok(look()));
    let first = first.unwrap_or_else(|error| panic!("{error:#} {id} with {words:?}:\n{}", status(node)));
    let since = |view: &Value| view["problems"][0]["since_unix_ms"].as_u64().unwrap();
    for _ in 0..8 {
        pause(seconds(1) / 2);
        let again = look().unwrap_or_else(|| panic!("{id} is not steady:\n{}", status(node)));
        assert_eq!(since(&again), since(&first));
    }
    assert!(status(node).contains(&format!("\n  ! [{id}] ")));
    first
}

/// Asserts that every node shows the problem and the standby's lag, and that a switchover to the standby is refused.
fn assert_shunned(lab: &Lab, standby: &Node, id: &str, words: &str) {
    for node in lab.nodes() {
        let view = steady_problem(node, id, words);
        let entry = cluster_status::entry(&view, standby.name());
        assert_eq!(
            (&view["health"], &entry["could_take_over"]),
            (&"degraded".into(), &false.into())
        );
        assert!(entry["lag_bytes"].as_u64().unwrap() > 0, "{entry}");
    }
    let active = lab.node(&lab.wait_active(PATIENCE).unwrap());
    let (code, said) = run(active, &["holdfast", "switchover", "--to", standby.name()]);
    assert!(code == 1 && !said.contains("stopping"), "{said}");
    assert_eq!(lab.wait_active(PATIENCE).unwrap(), active.name());
}

#[test]
fn a_standby_that_gets_only_small_packets_is_reported_and_not_chosen() {
    let (lab, active, standby) = healthy_lab(LabOptions::default());
    drop_input(&standby, "tcp dport 7400 meta length gt 1400");
    write_synced(active.mnt().join("large"), vec![7; 64 << 10])
        .within(PATIENCE)
        .unwrap()
        .unwrap();
    let words = format!(
        "from {} has arrived at {} on TCP port 7400",
        active.name(),
        standby.name()
    );
    assert_shunned(&lab, &standby, "replication-stalled", &words);
    assert_eq!(run(&active, &["holdfast", "switchover"]).0, 0);
    assert_ne!(wait_other(&lab, &active).name(), standby.name());
    repair(&lab, &standby);
}

#[test]
fn a_replication_port_that_is_blocked_in_one_direction_is_named() {
    let (lab, active, standby) = healthy_lab(LabOptions::default());
    let writer = Appender::start(active.mnt().join("calls"), true);
    for (from, to) in [(&active, &standby), (&standby, &active)] {
        drop_input(
            to,
            &format!("ip saddr {} tcp dport 7400", lab.id().address(from.name())),
        );
        let words = format!("{} cannot connect to {} on TCP port 7400", from.name(), to.name());
        assert_shunned(&lab, &standby, "replication-link-down", &words);
        repair(&lab, to);
    }
    assert!(writer.finish().1.is_none());
}

#[test]
fn a_blocked_control_port_is_named_and_is_no_outage() {
    let (lab, active, standby) = healthy_lab(LabOptions::default());
    drop_input(&active, "tcp dport 7401");
    for node in lab.nodes() {
        let from = if node.name() == active.name() { &standby } else { node };
        let words = format!("{} cannot connect to {} on TCP port 7401", from.name(), active.name());
        steady_problem(node, "control-link-down", &words);
        wait_health(node, 1);
    }
    repair(&lab, &active);
}

#[test]
fn health_follows_a_pulled_cable_a_stopped_pbx_and_a_dead_daemon() {
    let (lab, active, standby) = healthy_lab(LabOptions {
        units: pbx("exec sleep 1000"),
        ..LabOptions::default()
    });
    lab.cut(standby.name()).unwrap();
    steady_problem(&active, "node-unreachable", standby.name());
    steady_problem(&standby, "no-quorum", active.name());
    wait_health(&active, 1);
    wait_health(&standby, 2);
    lab.heal().unwrap();
    wait_health(&active, 0);

    assert_eq!(run(&active, &["holdfast", "pbx", "stop"]).0, 0);
    wait_health(&active, 2);
    assert_eq!(run(&active, &["holdfast", "status"]).0, 0);

    standby.kill().unwrap();
    wait_health(&standby, 3);
}

#[test]
fn a_user_who_may_open_the_socket_can_read_and_change_nothing() {
    let (lab, active, _) = healthy_lab(LabOptions::default());
    // Copy the program, because other users may have no access to the build directory.
    let program = lab.dir().join("holdfast-copy");
    let found = run(&active, &["sh", "-c", "command -v holdfast"]).1;
    fs::copy(found.trim(), &program).unwrap();
    let as_nobody = |command: &str| {
        let user = [
            "setpriv",
            "--reuid=65534",
            "--regid=65534",
            "--clear-groups",
            program.to_str().unwrap(),
        ];
        run(&active, &Vec::from_iter(user.into_iter().chain(command.split(' '))))
    };
    assert_eq!(as_nobody("health").0, 3);
    // This stands in for membership of the group `holdfast`, because a test must not add a group to the machine.
    fs::set_permissions(active.files().socket(), Permissions::from_mode(0o666)).unwrap();
    for command in ["health", "status", "status --json"] {
        assert_eq!(as_nobody(command).0, 0, "{command}");
    }
    for command in [
        "switchover",
        "pbx stop",
        "maintenance on",
        "clear",
        "scrub",
        "check --repair",
        "classes",
    ] {
        let (code, said) = as_nobody(command);
        assert!(code != 0 && said.contains("needs root"), "{command}: {said}");
    }
    assert_eq!(as_nobody("health").0, 0);
}

#[test]
fn an_edit_that_is_not_in_effect_is_shown_until_it_is_undone() {
    let (_lab, active, standby) = healthy_lab(LabOptions::default());
    let file = standby.files().config();
    let original = fs::read_to_string(&file).unwrap();
    let resized = original.replace("log_mib = 64", "log_mib = 128");
    fs::write(&file, resized + &pbx("exec sleep 1000").replace("{dir}", "/run")).unwrap();
    steady_problem(&active, "config-pending", "[store] and [[unit]]");
    fs::write(&file, original).unwrap();
    wait_health(&active, 0);
}

#[test]
fn addresses_and_a_log_size_that_one_node_does_not_share_are_reported() {
    let (_lab, active, standby) = healthy_lab(LabOptions::default());
    let edit = |node: &Node, from: &str, to: &str| {
        let text = fs::read_to_string(node.files().config()).unwrap();
        assert!(text.contains(from), "{text}");
        fs::write(node.files().config(), text.replace(from, to)).unwrap();
    };
    // Change n1's port in the standby's file. That is a peer's entry, because `healthy_lab` never returns n1 as the
    // standby.
    let port = |port: u16| format!("name = \"n1\"\nreplication_port = {port}");
    edit(&standby, &port(7400), &port(7500));
    wait_problem(&active, "membership-differs", &[standby.name()]);
    edit(&standby, &port(7500), &port(7400));
    wait_health(&active, 0);

    edit(&standby, "[store]", "[stroe]");
    edit(&active, "revision = 0", "revision = 1");
    wait_problem(&active, "membership-not-adopted", &[standby.name()]);
    edit(&standby, "[stroe]", "[store]");
    wait_health(&active, 0);

    edit(&standby, "[store]", "[alerts]\nattempts = 2\n[store]");
    wait_problem(&active, "config-differs", &[standby.name(), "alerts"]);
    edit(&standby, "[alerts]\nattempts = 2\n", "");
    wait_health(&active, 0);

    // The store's log is enlarged only after a graceful stop, so after this kill it keeps its old size.
    standby.kill().unwrap();
    edit(&standby, "log_mib = 64", "log_mib = 128");
    standby.start().unwrap();
    wait_problem(&active, "log-size-differs", &[standby.name(), "64 MiB"]);
}

#[test]
fn a_standby_behind_the_log_is_reported_until_its_resync_can_start() {
    let (lab, active, standby) = healthy_lab(LabOptions::default());
    standby.kill().unwrap();
    outrun_the_log(active.mnt());
    drop_input(&standby, "tcp sport 7401");
    standby.start().unwrap();
    wait_problem(&active, "resync-needed", &[standby.name()]);
    repair(&lab, &standby);
}
