//! `holdfast doctor` in a running cluster.

use std::process::Command;

use holdfast_tests::lab::{LabOptions, Node};
use holdfast_tests::process::run_ok;
use serde_json::Value;

use crate::common::{PATIENCE, ip, lab, ready, seconds};

/// The exit code, and each finding as `STATUS CHECK: SUMMARY`.
fn doctor(node: &Node, arguments: &[&str]) -> (i32, String) {
    let output = node
        .exec_within(&[&["holdfast", "doctor", "--json"], arguments].concat(), seconds(90))
        .unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    let line = |finding: &Value| {
        let [status, check, summary] = ["status", "check", "summary"].map(|key| finding[key].as_str().unwrap());
        format!("{status} {check}: {summary}\n")
    };
    (
        output.status.code().unwrap(),
        report["findings"].as_array().unwrap().iter().map(line).collect(),
    )
}

#[test]
fn a_healthy_node_passes_and_each_network_fault_is_named() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let (here, peer) = (
        lab.others(active.name())[0].clone(),
        lab.others(active.name())[1].clone(),
    );
    let (own, other) = (here.name(), peer.name());
    let (_, findings) = doctor(&here, &[]);
    for (start, count) in [
        ("ok ports", 8),
        ("ok path-mtu", 2),
        ("ok vip", 1),
        ("ok configuration", 1),
        ("agrees", 2),
    ] {
        assert_eq!(findings.matches(start).count(), count, "{findings}");
    }

    let rule = format!("to {} ipproto tcp dport 7400 prohibit", lab.id().address(own));
    ip(&peer, &format!("rule add {rule}"));
    let (code, findings) = doctor(&here, &[]);
    assert!(
        code == 1 && findings.contains(&format!("failed ports: {other} to {own}, replication port 7400")),
        "{findings}"
    );
    assert_eq!(findings.matches("ok ports").count(), 7, "{findings}");
    ip(&peer, &format!("rule del {rule}"));

    ip(&peer, "link set eth0 mtu 1400");
    let (_, findings) = doctor(&here, &[]);
    assert!(
        findings.contains(&format!(
            "path-mtu: The MTU towards {other} is 1500, but packets above 14"
        )),
        "{findings}"
    );
    ip(&peer, "link set eth0 mtu 1500");

    // When the node's daemon is not running, doctor listens on the daemon's ports itself.
    here.kill().unwrap();
    let config = here.files().config();
    let (_, findings) = doctor(&here, &["--config", config.to_str().unwrap()]);
    assert_eq!(findings.matches("ok ports").count(), 8, "{findings}");
}

#[test]
fn the_bundle_has_status_events_and_logs_without_a_units_secret() {
    let units = r#"
[[unit]]
name = "pbx"
start = ["/bin/sh", "-c", "export DB_LOGIN=Hunter2x; echo connecting with $DB_LOGIN; exec sleep 100000"]
"#;
    let lab = lab(LabOptions {
        units: units.to_owned(),
        ..LabOptions::default()
    });
    let active = ready(&lab);
    let bundle = active.dir().join("bundle.tar.gz");
    doctor(&active, &["--bundle", bundle.to_str().unwrap()]);
    let tar = |flags: &str| run_ok(Command::new("tar").arg(flags).arg(&bundle), PATIENCE).unwrap();
    let (names, contents) = (tar("-tzf"), tar("-xzOf"));
    for name in [
        "status.json",
        "events.json",
        "holdfast.toml",
        "logs/holdfast.log",
        "logs/vip-agent.log",
    ] {
        assert!(names.contains(name), "{names}");
    }
    assert!(
        contents.contains("could_take_over") && !contents.contains("Hunter2x") && !contents.contains("PRIVATE KEY")
    );
}
