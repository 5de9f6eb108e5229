//! Commands that move the PBX report whether it runs afterwards.

use std::fs;

use holdfast_tests::lab::{Lab, Node};
use serde_json::Value;

use super::{holdfast, lab_with, wait_ready};
use crate::common::{PATIENCE, seconds, start, status, wait_problem};

/// A PBX unit that exits if the node has the file `broken`, and does not finish starting while it has the file `slow`.
const PBX: &str = r#"
[[unit]]
name = "pbx"
start = ["/bin/sh", "-c", "test ! -e {dir}/broken && exec sleep 100000"]
health_command = ["/bin/test", "!", "-e", "{dir}/slow"]
health_every_ms = 200
"#;

/// Starts a lab and waits until both standbys are ready. Returns the nodes with the active one first.
fn cluster() -> (Lab, [Node; 3]) {
    let (lab, active) = lab_with(PBX);
    let [second, third] = [0, 1].map(|at| lab.others(active.name())[at].clone());
    wait_ready(&second);
    wait_ready(&third);
    (lab, [active, second, third])
}

fn mark(node: &Node, file: &str) {
    fs::write(node.dir().join(file), "").unwrap();
}

#[test]
fn a_switchover_fails_if_the_pbx_does_not_start_on_the_target() {
    let (_lab, [first, second, _]) = cluster();
    mark(&second, "broken");
    let why = holdfast(&first, &format!("switchover {}", second.name())).unwrap_err();
    assert!(why.contains("PBX") && why.contains(second.name()), "{why}");
}

#[test]
fn a_drain_fails_if_the_pbx_starts_on_no_standby() {
    let (_lab, [first, second, third]) = cluster();
    mark(&second, "broken");
    mark(&third, "broken");
    let why = holdfast(&third, &format!("node drain {}", first.name())).unwrap_err();
    assert!(why.contains("PBX") && why.contains("holdfast node undrain"), "{why}");
    holdfast(&first, &format!("wait --node {} --timeout 1", first.name())).unwrap_err();
    holdfast(&first, "wait --timeout 1").unwrap_err();
    assert!(holdfast(&first, "wait --node n4").unwrap_err().contains("n1, n2, n3"));
}

#[test]
fn a_switchover_waits_for_a_slow_pbx_but_not_for_a_stopped_one() {
    let (_lab, [first, second, third]) = cluster();
    for node in [&first, &second, &third] {
        mark(node, "slow");
    }
    holdfast(&first, "maintenance on").unwrap();
    holdfast(&first, &format!("switchover {} --no-wait", second.name())).unwrap();
    wait_ready(&third);
    let why = holdfast(&first, &format!("switchover {} --timeout 3", third.name())).unwrap_err();
    assert!(why.contains("unit pbx starting"), "{why}");

    wait_ready(&first);
    let target = first.clone();
    let waiting = start(move || holdfast(&target, &format!("switchover {}", target.name())));
    assert_eq!(waiting.within(seconds(5)), None);
    fs::remove_file(first.dir().join("slow")).unwrap();
    let said = waiting.within(PATIENCE).unwrap().unwrap();
    assert!(said.contains("The PBX is healthy"), "{said}");

    holdfast(&first, "pbx stop").unwrap();
    assert!(holdfast(&first, "switchover").unwrap().contains("holdfast pbx start"));
    assert!(
        holdfast(&first, "drill --all --yes")
            .unwrap_err()
            .contains("holdfast pbx start")
    );
}

#[test]
fn a_drill_of_all_nodes_returns_to_the_first_and_finds_a_broken_one() {
    let (lab, [first, second, third]) = cluster();
    let drill = || {
        let output = second
            .exec_within(&["holdfast", "drill", "--all", "--yes", "--json"], seconds(200))
            .unwrap();
        let result: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        assert_eq!(result["passed"], output.status.success());
        result
    };
    let result = drill();
    assert_eq!(result["passed"], true, "{result}");
    let mut failed = Vec::from_iter(
        result["drills"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(|it| it["from"].as_str()),
    );
    failed.sort_unstable();
    assert_eq!(failed, ["n1", "n2", "n3"]);
    assert_eq!(lab.wait_active(PATIENCE).unwrap(), first.name());
    if let Err(why) = holdfast(&first, "wait --timeout 20") {
        // Other programs that write to the lab's disk can degrade the cluster's health.
        assert!(why.contains("[space-low]") || why.contains("[disk-slow]"), "{why}");
    }

    mark(&third, "broken");
    let result = drill();
    assert!(
        result["error"].as_str().is_some_and(|why| why.contains(third.name())),
        "{result}"
    );
}

/// The daemon polls the records of procedures, so it lists one for a moment after another process has ended it.
#[test]
fn a_procedure_that_is_reported_as_ended_is_no_longer_in_the_status() {
    let (_lab, [first, ..]) = cluster();
    let config = first.files().config();
    let records = config.with_file_name("procedures");
    fs::create_dir_all(&records).unwrap();
    for command in ["abort", "abort --force", "continue"] {
        fs::write(records.join("drill.json"), "not a record").unwrap();
        wait_problem(&first, "procedure-unfinished", &[]);
        fs::remove_file(records.join("drill.json")).unwrap();
        let said = holdfast(&first, &format!("procedure {command} --config {}", config.display())).unwrap();
        assert!(said.contains("No procedure is unfinished."), "{said}");
        let status = status(&first);
        assert!(!status.contains("[procedure-unfinished]"), "{status}");
    }
}
