//! `holdfast events`.

use std::fs::{self, File};

use holdfast_tests::clock::unix_ms;
use holdfast_tests::lab::LabOptions;
use holdfast_tests::process::run_ok;
use serde_json::Value;

use super::{get, history, holdfast, wait_event, wait_until};
use crate::common::{PATIENCE, lab, pbx, ready, stop, wait_other, write_synced};

#[test]
fn every_node_has_the_history_from_both_sides_of_a_partition_and_keeps_it_across_restarts() {
    let lab = lab(LabOptions::default());
    let old = ready(&lab);
    lab.cut(old.name()).unwrap();
    let new = wait_other(&lab, &old);
    let alone = wait_event(&old, "problem-raised", |event| event["problem"]["id"] == "no-quorum");
    assert_eq!(
        (&alone["recorded_by"], &alone["quorum"]),
        (&old.name().into(), &false.into())
    );
    let is_about_old = |event: &Value| event["problem"]["id"] == "node-unreachable" && event["node"] == old.name();
    wait_event(&new, "problem-raised", is_about_old);

    lab.heal().unwrap();
    for node in lab.nodes() {
        let failover = wait_event(node, "failover", |event| event["failover"]["vip_ms"].is_u64());
        let phases = &failover["failover"];
        assert!(phases["from"] == old.name() && phases["to"] == new.name(), "{failover}");
        assert!(phases["detected_ms"].as_u64() <= phases["mounted_ms"].as_u64());
        wait_event(node, "role-lost", |event| event["node"] == old.name());
        wait_event(node, "problem-cleared", is_about_old);
        wait_event(node, "problem-cleared", |event| event["clears"][0] == alone["id"]);
    }
    let before = history(&old).unwrap();
    let raised = |event: &&Value| event["kind"] == "problem-raised" && is_about_old(event);
    assert_eq!(before.iter().filter(raised).count(), 1, "{before:#?}");

    stop(&old);
    lab.nodes().iter().for_each(|node| node.kill().unwrap());
    let has_all = |now: &[Value]| {
        before
            .iter()
            .all(|event| now.iter().any(|kept| kept["id"] == event["id"]))
    };
    let config = old.files().config();
    let stored = holdfast(&old, &["events", "--json", "--config", config.to_str().unwrap()]);
    assert!(has_all(&serde_json::from_str::<Vec<Value>>(&stored).unwrap()));
    old.start().unwrap();
    wait_until("the history without a peer", || {
        history(&old).is_ok_and(|now| has_all(&now))
    });
}

#[test]
fn commands_name_their_user_and_a_switchover_includes_stopping_the_pbx() {
    let lab = lab(LabOptions {
        units: pbx("trap 'sleep 1.5; exit' TERM; while :; do sleep 0.1; done"),
        ..LabOptions::default()
    });
    let old = ready(&lab);
    let [new, third] = lab.others(old.name())[..] else {
        panic!()
    };
    let followed = lab.dir().join("followed");
    let mut follow = third.command("holdfast").unwrap();
    follow.args(["events", "--follow", "--json", "--since", &unix_ms().to_string()]);
    let mut follow = follow.stdout(File::create(&followed).unwrap()).spawn().unwrap();
    wait_event(&old, "election", |event| event["failover"]["units_ms"].is_u64());

    let mut switchover = third.command("holdfast").unwrap();
    switchover
        .args(["switchover", "--to", new.name()])
        .env("SUDO_USER", "al\x1bice");
    run_ok(&mut switchover, PATIENCE).unwrap();
    let command = wait_event(&old, "command", |_| true);
    assert_eq!(command["command"], format!("holdfast switchover --to {}", new.name()));
    assert!(
        command["user"] == "al\\x1bice" && command["node"] == third.name(),
        "{command}"
    );
    let event = wait_event(third, "switchover", |event| event["failover"]["units_ms"].is_u64());
    assert!(event["failover"]["detected_ms"].as_u64() >= Some(1500), "{event}");
    let status: Value = serde_json::from_str(&holdfast(&old, &["status", "--json"])).unwrap();
    for key in [
        "from",
        "to",
        "began_unix_ms",
        "detected_ms",
        "mounted_ms",
        "vip_ms",
        "units_ms",
    ] {
        assert_eq!(status["last_failover"][key], event["failover"][key], "{key}");
    }

    let pid = fs::read_to_string(new.dir().join("pbx.pid")).unwrap();
    new.exec_within(&["kill", "-KILL", pid.trim()], PATIENCE).unwrap();
    wait_event(&old, "unit-restarted", |event| {
        event["unit"] == "pbx" && event["node"] == new.name()
    });

    let drain = format!("node drain {}", old.name());
    let commands = [
        "maintenance on",
        "maintenance off",
        "clear",
        "scrub",
        "check --repair",
        &drain,
    ];
    holdfast(&old, &["check"]);
    for command in commands {
        holdfast(&old, &command.split(' ').collect::<Vec<_>>());
    }
    let recorded = history(&old)
        .unwrap()
        .into_iter()
        .filter(|event| event["kind"] == "command");
    let recorded: Vec<Value> = recorded.skip(1).map(|event| event["command"].clone()).collect();
    assert_eq!(recorded, commands.map(|command| format!("holdfast {command}")));

    wait_until("--follow", || fs::read_to_string(&followed).unwrap().contains(&drain));
    follow.kill().unwrap();
    follow.wait().unwrap();
    let lines = fs::read_to_string(&followed).unwrap();
    let printed = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let changes: Vec<_> = printed.filter(|event| event["failover"]["from"].is_string()).collect();
    assert!(changes.len() == 1 && changes[0]["id"] == event["id"], "{lines}");
    assert!(!holdfast(&old, &["events"]).contains('\x1b'));
    assert!(history(&old).unwrap().iter().all(|event| event["kind"] != "role-lost"));
}

#[test]
fn a_node_with_a_new_disk_gets_the_history_back_and_serves_http_through_its_resync() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let written = write_synced(active.mnt().join("file"), vec![7; 4 << 20]);
    written.within(PATIENCE).unwrap().unwrap();
    let standby = lab.others(active.name())[0];
    holdfast(standby, &["clear"]);
    let command = wait_event(&active, "command", |_| true);
    standby.kill().unwrap();
    fs::remove_dir_all(standby.files().store()).unwrap();
    lab.slow_down(8).unwrap();
    standby.start().unwrap();

    let resyncing = format!(
        "holdfast_resync_running{{cluster=\"lab\",node=\"{}\"}} 1",
        standby.name()
    );
    wait_until("metrics during the resync", || {
        get(standby, "/metrics").1.contains(&resyncing)
    });
    wait_event(standby, "command", |event| event["id"] == command["id"]);
    wait_event(&active, "resync-finished", |event| event["node"] == standby.name());
    wait_until("health after the resync", || get(standby, "/health?strict").0 == 200);
    let stored = || fs::read_to_string(standby.files().store().join("events.jsonl")).unwrap_or_default();
    wait_until("the stored history", || {
        stored().contains(command["id"].as_str().unwrap())
    });
}
