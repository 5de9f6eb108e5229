//! What a site has besides its files: recordings, classes and its configuration.

use std::fs;
use std::path::{Path, PathBuf};

use holdfast_tests::clock::pause;
use holdfast_tests::lab::options::find_binaries;
use holdfast_tests::lab::{Lab, Node};
use holdfast_tests::process::run_ok;

use super::{old_lab, old_lab_with, upgrade};
use crate::common::classes::directory_of;
use crate::common::disks::directory;
use crate::common::skip::skip;
use crate::common::{PATIENCE, assert_same, content, ready, seconds, status};
use crate::recordings::{listed, run, wait_until};
use crate::supervision::holdfast;
use crate::versions::switch_to;

const NEEDS_RELEASE: &str = "this test needs an earlier release (`make soak STEPS=upgrade`)";

fn earlier_release() -> Option<PathBuf> {
    std::env::var_os("HOLDFAST_UPGRADE_FROM").map(PathBuf::from)
}

/// Upgrades one node after the other. After each step, `on_active` gets an active node of each release that still
/// runs. Returns the active node.
fn upgrade_all(lab: &Lab, mut on_active: impl FnMut(&Node)) -> Node {
    let new = find_binaries(None).unwrap();
    let mut nodes = lab.nodes().to_vec();
    switch_to(lab, &nodes[2]);
    for at in 0..nodes.len() {
        if ready(lab).name() == nodes[at].name() {
            switch_to(lab, &nodes[(at + 1) % nodes.len()]);
        }
        nodes[at] = upgrade(lab, &nodes[at], &new);
        for node in nodes.get(at + 1).into_iter().chain([&nodes[at]]) {
            switch_to(lab, node);
            on_active(node);
        }
    }
    assert_same(lab);
    nodes.pop().unwrap()
}

fn wait_archived(node: &Node, path: &Path) {
    wait_until("the upload", || {
        listed(node, path, "recordings")[0]["state"] == "archived"
    });
}

#[test]
fn the_archive_its_legal_holds_and_the_kept_versions_survive_a_rolling_upgrade() {
    let Some(old) = earlier_release() else {
        return skip(NEEDS_RELEASE);
    };
    let archive = directory();
    let settings = format!("archive.url = {:?}\nrecordings.keep_s = '30d'", archive.path());
    let lab = old_lab_with(&old, "--settings", &settings);
    let first = ready(&lab);
    let recording = |node: &Node, name: &str| node.mnt().join("recordings").join(name);
    directory_of("recordings", &first.mnt());
    fs::write(recording(&first, "truncated"), "the first part").unwrap();
    for name in ["truncated", "held", "archived"] {
        fs::write(recording(&first, name), name).unwrap();
        wait_archived(&first, &recording(&first, name));
    }
    for reason in ["case 1", "case 2"] {
        run(&first, &["hold", "--reason", reason], &recording(&first, "held"));
    }
    fs::remove_file(recording(&first, "archived")).unwrap();

    // Whichever release is active keeps what there is, and goes on uploading.
    let mut calls = 0;
    let active = upgrade_all(&lab, |active| {
        let held = listed(active, &recording(active, "held"), "recordings");
        assert_eq!(held[0]["hold"]["reason"], "case 1; case 2", "{}", active.name());
        assert_eq!(listed(active, &recording(active, "truncated"), "versions").len(), 1);
        calls += 1;
        let call = recording(active, &format!("call-{calls}"));
        fs::write(&call, format!("call {calls}")).unwrap();
        wait_archived(active, &call);
        // `[recordings]` has keys whose defaults depend on the release.
        let said = status(active);
        assert!(!said.contains("config-differs"), "{said}");
    });

    let truncated = recording(&active, "truncated");
    let version = &listed(&active, &truncated, "versions")[0];
    let restored = active.mnt().join("restored");
    let id = version["id"].as_str().unwrap();
    run(
        &active,
        &["restore", "--id", id, "--to", restored.to_str().unwrap()],
        &truncated,
    );
    assert_eq!(content(&restored), b"the first part");
    run(&active, &["restore"], &recording(&active, "archived"));
    assert_eq!(content(&recording(&active, "archived")), b"archived");
    run(&active, &["verify", "--archive"], &active.mnt());
    let held = recording(&active, "held");
    assert!(archive.path().join(".holdfast/owner").exists());
    for reason in ["case 1", "case 2"] {
        holdfast(&active, &format!("recordings purge --yes {}", held.display())).unwrap_err();
        assert_eq!(content(&held), b"held");
        run(&active, &["release", "--reason", reason], &held);
    }
    run(&active, &["purge", "--yes"], &held);
}

fn class(path: &Path) -> String {
    let mut value = [0; 16];
    let len = rustix::fs::getxattr(path, "holdfast.class", &mut value).unwrap();
    String::from_utf8_lossy(&value[..len]).into_owned()
}

#[test]
fn a_site_gets_new_defaults_without_a_problem_and_its_call_records_leave_the_logs() {
    let Some(old) = earlier_release() else {
        return skip(NEEDS_RELEASE);
    };
    let lab = old_lab(&old);
    for node in lab.nodes() {
        let mut config: toml::Table = fs::read_to_string(node.files().config()).unwrap().parse().unwrap();
        config.remove("floors").unwrap();
        config["timers"].as_table_mut().unwrap().remove("hold_ms").unwrap();
        fs::write(node.files().config(), config.to_string()).unwrap();
        node.kill().unwrap();
        node.start().unwrap();
        ready(&lab);
    }
    let logs = directory_of("logs", &ready(&lab).mnt());
    let records = ["queue_log", "master.db", "cel-custom", "cel-custom/events"];
    fs::create_dir(logs.join("cel-custom")).unwrap();
    for name in ["full", "queue_log", "master.db", "cel-custom/events"] {
        fs::write(logs.join(name), "a line").unwrap();
    }

    let new = find_binaries(None).unwrap().join("holdfast");
    let active = upgrade_all(&lab, |active| {
        // The nodes exchange their settings once a second.
        pause(seconds(3));
        let said = status(active);
        assert!(!said.contains("config-differs"), "{said}");
        let mut diff = active.command(&new).unwrap();
        run_ok(
            diff.args(["config", "diff", "--config"]).arg(active.files().config()),
            PATIENCE,
        )
        .unwrap();
    });
    let logs = active.mnt().join("logs");
    wait_until("the class of the call records", || {
        records.iter().all(|name| class(&logs.join(name)) == "default")
    });
    assert_eq!(class(&logs.join("full")), "logs");
}
