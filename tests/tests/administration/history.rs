//! Restored backups and forced recoveries never overwrite acknowledged data. If two sides of a cluster have both
//! served, only one of them continues.

use std::fs;
use std::path::Path;
use std::process::Command;

use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::{Lab, LabOptions, Node};
use holdfast_tests::process::{run, run_ok};
use rustix::process::Signal;

use super::recover::{confirm_empty, put_aside, recover};
use super::survivor::{CONFIRMED, serve_alone, wait_quorum};
use crate::common::{
    PATIENCE, assert_same, content, holds_vip, lab, pbx, ready, seconds, status, wait_logged, wait_other, wait_problem,
    write_synced,
};
use crate::failover::holds::wait_unit;
use crate::failover::takeover::{settled, wait_gone};
use crate::supervision::holdfast;

fn with_pbx() -> LabOptions {
    LabOptions {
        units: pbx("echo >>{dir}/starts; exec sleep 100000"),
        ..LabOptions::default()
    }
}

fn record(node: &Node, name: &str) {
    write_synced(node.mnt().join(name), name)
        .within(PATIENCE)
        .expect("ends")
        .unwrap();
}

fn kill_all(lab: &Lab) {
    for node in lab.nodes() {
        node.kill().unwrap();
        lab.reboot_network(node.name()).unwrap();
    }
}

fn copy_store(node: &Node) -> std::path::PathBuf {
    let backup = node.dir().join("backup");
    let mut copy = Command::new("cp");
    run_ok(copy.arg("--archive").arg(node.files().store()).arg(&backup), PATIENCE).unwrap();
    backup
}

fn back_up(node: &Node) -> std::path::PathBuf {
    node.signal_daemon("holdfast", Signal::STOP).unwrap();
    let backup = copy_store(node);
    node.signal_daemon("holdfast", Signal::CONT).unwrap();
    backup
}

fn restore(node: &Node, backup: &Path) {
    fs::remove_dir_all(node.files().store()).unwrap();
    fs::rename(backup, node.files().store()).unwrap();
}

#[track_caller]
fn assert_exports(node: &Node, name: &str) {
    node.kill().unwrap();
    let out = node.dir().join("export");
    let mut export = node.command("holdfast").unwrap();
    export
        .arg("export")
        .arg("--config")
        .arg(node.files().config())
        .arg("--out")
        .arg(&out);
    run_ok(&mut export, PATIENCE).unwrap();
    assert_eq!(fs::read_to_string(out.join(name)).unwrap(), name);
}

#[test]
fn a_copy_from_the_time_alone_never_serves_and_overwrites_nothing() {
    let lab = lab(with_pbx());
    let survivor = ready(&lab);
    let others = lab.others(survivor.name());
    kill_all(&lab);
    others.iter().for_each(|node| drop(put_aside(&lab, node)));
    serve_alone(&survivor);
    lab.wait_writable(survivor.name(), PATIENCE).unwrap();
    record(&survivor, "alone");
    let backup = back_up(&survivor);
    others.iter().for_each(|node| drop(node.start().unwrap()));
    wait_quorum(&survivor);
    for node in &others {
        holdfast(&survivor, &format!("wait --node {}", node.name())).unwrap();
    }
    record(&survivor, "together");
    survivor.kill().unwrap();
    let active = wait_other(&lab, &survivor);

    restore(&survivor, &backup);
    fs::remove_file(survivor.dir().join("starts")).unwrap();
    survivor.start().unwrap();
    wait_problem(&survivor, "store-obsolete", &[survivor.name()]);
    pause(seconds(4));
    assert!(!survivor.dir().join("starts").exists() && !holds_vip(&lab, survivor.name()));
    assert_eq!(content(&active.mnt().join("together")), b"together");
    record(&active, "later");
    assert_exports(&survivor, "alone");
}

#[test]
fn a_recovery_from_an_old_store_goes_on_and_status_names_what_it_lacks() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let [survivor, third] = [0, 1].map(|at| lab.others(active.name())[at]);
    record(&active, "before");
    assert_same(&lab);
    let old = put_aside(&lab, survivor);
    record(&active, "after");
    survivor.start().unwrap();
    wait_logged(survivor, "holdfast", &["the resync is complete"]);
    assert_same(&lab);
    kill_all(&lab);
    restore(survivor, &old);
    serve_alone(survivor);
    // One old node cannot serve, so the survivor does not wait for it.
    active.start().unwrap();
    lab.wait_writable(survivor.name(), PATIENCE).unwrap();
    wait_problem(&active, "store-obsolete", &[active.name()]);
    third.start().unwrap();
    wait_problem(third, "store-obsolete", &[third.name()]);
    let unshared = format!("{} has acknowledged writes from ", active.name());
    wait_problem(survivor, "stranded-writes", &["!", &unshared]);
    // The winner remembers that, also while the loser is off.
    pause(seconds(2));
    assert_exports(&active, "after");
    crate::common::wait_status(survivor, &[active.name(), "has not answered since"]);
    wait_problem(survivor, "stranded-writes", &[&unshared]);
    assert!(status(survivor).contains("holdfast export"));
}

#[test]
fn an_unused_recovery_does_not_replace_a_cluster_that_has_served_since() {
    let lab = lab(with_pbx());
    let active = ready(&lab);
    let [unused, third] = [0, 1].map(|at| lab.others(active.name())[at]);
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    unused.kill().unwrap();
    for other in lab.others(unused.name()) {
        lab.cut_between(unused.name(), other.name()).unwrap();
    }
    assert!(recover(unused, &["--alone"], CONFIRMED).0);
    lab.heal().unwrap();
    record(&active, "later");
    pause(seconds(4));
    // Both nodes of the quorum restart, and the recovered one boots while only one of them is back.
    for node in [third, &active] {
        crate::common::stop(node);
        node.kill().unwrap();
    }
    active.start().unwrap();
    unused.start().unwrap();
    wait_problem(unused, "recovery-conflict", &["!", unused.name()]);
    third.start().unwrap();
    wait_problem(unused, "store-obsolete", &[unused.name()]);
    let active = lab.node(&lab.wait_active(PATIENCE).unwrap());
    lab.wait_writable(active.name(), PATIENCE).unwrap();
    assert_eq!(content(&active.mnt().join("later")), b"later");
    pause(seconds(2));
    assert!(!unused.dir().join("starts").exists());
    assert!(!status(active).contains("[stranded-writes]"), "{}", status(active));
}

#[test]
fn a_forced_recovery_beside_a_serving_quorum_advises_emptying_only_itself() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let standby = lab.others(active.name())[0];
    crate::common::stop(standby);
    assert!(recover(standby, &["--force"], "lab\n").0);
    standby.start().unwrap();
    wait_problem(
        &active,
        "recovery-waiting",
        &[&format!("empty the store of {}", standby.name())],
    );
}

#[test]
fn a_recovery_yields_to_a_quorum_that_never_stopped() {
    let lab = lab(with_pbx());
    let (active, pbx) = settled(&lab);
    let mistaken = lab.others(active.name())[0];
    mistaken.kill().unwrap();
    for other in lab.others(mistaken.name()) {
        lab.cut_between(mistaken.name(), other.name()).unwrap();
    }
    serve_alone(mistaken);
    lab.wait_writable(mistaken.name(), PATIENCE).unwrap();
    record(mistaken, "alone");
    holdfast(mistaken, "pbx stop").unwrap();
    lab.heal().unwrap();
    wait_problem(mistaken, "store-obsolete", &[mistaken.name()]);
    wait_problem(&active, "stranded-writes", &[mistaken.name()]);
    pause(seconds(3));
    record(&active, "later");
    assert!(pbx.alive() && !holds_vip(&lab, mistaken.name()));

    // Removing the node ends its alarm, so the command repeats it.
    lab.cut(mistaken.name()).unwrap();
    let mut remove = active.command("holdfast").unwrap();
    remove
        .args(["node", "remove", mistaken.name(), "--config"])
        .arg(active.files().config());
    let warning = wait_for("the removal", PATIENCE, || {
        let output = run(&mut remove, PATIENCE)?;
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        anyhow::ensure!(output.status.success(), "{errors}");
        Ok(Some(errors))
    })
    .unwrap();
    let expected = format!("WARNING: {} has acknowledged writes", mistaken.name());
    assert!(warning.contains(&expected), "{warning}");

    // The serving side names the writes again when the removed machine calls.
    lab.heal().unwrap();
    let unshared = format!("the former machine of {} has acknowledged writes", mistaken.name());
    wait_problem(&active, "stranded-writes", &[&unshared]);
    assert_exports(mistaken, "alone");
}

#[test]
fn a_node_keeps_what_two_restored_peers_lack() {
    let lab = lab(LabOptions::default());
    let current = ready(&lab);
    let others = lab.others(current.name());
    record(&current, "early");
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    kill_all(&lab);
    let backups = Vec::from_iter(others.iter().map(|node| copy_store(node)));
    lab.nodes().iter().for_each(|node| drop(node.start().unwrap()));
    record(&ready(&lab), "late");
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    // A clean stop takes a checkpoint, so this node knows that the write of `late` is committed.
    crate::common::stop(&current);
    kill_all(&lab);
    for (node, backup) in others.iter().zip(&backups) {
        restore(node, backup);
        node.start().unwrap();
    }
    let active = lab.node(&lab.wait_active(seconds(90)).unwrap());
    lab.wait_writable(active.name(), PATIENCE).unwrap();
    record(active, "other");
    current.start().unwrap();
    wait_problem(&current, "history-conflict", &[]);
    wait_problem(active, "stranded-writes", &[current.name()]);
    assert!(
        holdfast(&current, "pbx stop")
            .unwrap_err()
            .contains("it has different data")
    );
    record(active, "later");
    assert!(!status(active).contains("[pbx-stopped]"), "{}", status(active));
    assert_exports(&current, "late");
}

#[test]
fn former_members_create_a_file_system_only_when_it_is_confirmed() {
    let lab = lab(with_pbx());
    let last = ready(&lab);
    let emptied = lab.others(last.name());
    let are_members = || {
        Ok(emptied
            .iter()
            .all(|node| node.dir().join("member").exists())
            .then_some(()))
    };
    wait_for("the records of membership", PATIENCE, are_members).unwrap();
    assert!(recover(&last, &["--empty"], "lab\n").1.contains("not empty"));
    kill_all(&lab);
    for node in &emptied {
        put_aside(&lab, node);
        node.start().unwrap();
    }
    wait_problem(emptied[0], "store-empty", &[]);
    assert!(lab.wait_active(seconds(8)).is_err());
    last.start().unwrap();
    wait_for("the refusal", PATIENCE, || {
        Ok(recover(emptied[0], &["--empty"], "no\n")
            .1
            .contains("has the data")
            .then_some(()))
    })
    .unwrap();

    put_aside(&lab, &last);
    confirm_empty(emptied[0]);
    last.start().unwrap();
    record(&ready(&lab), "new");
}

#[test]
fn stores_that_are_emptied_one_after_another_create_a_file_system() {
    let lab = lab(LabOptions::default());
    record(&ready(&lab), "old");
    let are_members = || {
        Ok(lab
            .nodes()
            .iter()
            .all(|node| node.dir().join("member").exists())
            .then_some(()))
    };
    wait_for("the records of membership", PATIENCE, are_members).unwrap();
    let [first, second, dead] = [0, 1, 2].map(|at| &lab.nodes()[at]);
    dead.kill().unwrap();
    // The first empty store meets the second node's old store, and then its new one.
    for node in [first, second] {
        put_aside(&lab, node);
        node.start().unwrap();
        wait_problem(node, "store-empty", &[]);
        pause(seconds(2));
    }
    confirm_empty(first);
    let active = lab.node(&lab.wait_active(PATIENCE).unwrap());
    lab.wait_writable(active.name(), PATIENCE).unwrap();
    record(active, "new");
}

#[test]
fn a_stop_without_a_quorum_stays_on_its_node() {
    let lab = lab(with_pbx());
    let (isolated, held) = settled(&lab);
    lab.cut(isolated.name()).unwrap();
    let successor = wait_other(&lab, &isolated);
    wait_unit(&successor, "healthy");
    assert!(holdfast(&isolated, "pbx stop").unwrap().contains("on this node only"));
    wait_gone(held);
    lab.heal().unwrap();
    holdfast(&successor, &format!("wait --node {}", isolated.name())).unwrap();
    pause(seconds(3));
    assert!(!status(&successor).contains("[pbx-stopped]"), "{}", status(&successor));
    assert_eq!(fs::read(successor.dir().join("starts")).unwrap(), b"\n");
    holdfast(&successor, &format!("switchover {}", isolated.name())).unwrap();
    wait_unit(&isolated, "healthy");
}
