//! Faults of the machine around a healthy daemon: its mount is detached or covered, or nothing reads its log output.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;

use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::{Lab, LabOptions, Node};
use rustix::fs::{CWD, Mode, mkfifoat};

use crate::common::{
    Held, PATIENCE, content, holds_vip, lab, ready, seconds, status, wait_other, wait_problem, wait_status,
    write_synced,
};
use crate::faults::disk_faults::switch;

fn run(lab: &Lab, node: &Node, words: &[&str]) {
    let output = lab.exec(node.name(), words).unwrap();
    assert!(output.status.success(), "{words:?}: {output:?}");
}

fn lab_with_a_file() -> (Lab, Node, String) {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    write_synced(active.mnt().join("file"), b"kept")
        .within(PATIENCE)
        .unwrap()
        .unwrap();
    let mount = active.mnt().display().to_string();
    (lab, active, mount)
}

#[test]
fn a_mount_that_is_detached_while_in_use_is_restored_and_reported_until_cleared() {
    let (lab, first, mount) = lab_with_a_file();
    let _in_use = Held::new(File::open(first.mnt().join("file")).unwrap());
    run(&lab, &first, &["umount", "--lazy", &mount]);
    wait_problem(&first, "mount-lost", &["!", first.name()]);
    let active = ready(&lab);
    assert_eq!(content(&active.mnt().join("file")), b"kept");
    run(&lab, &first, &["holdfast", "clear"]);
    assert!(!status(&first).contains("was unmounted"), "{}", status(&first));
}

#[test]
fn a_file_system_mounted_inside_is_an_alarm_and_one_mounted_on_top_moves_the_role() {
    let (lab, first, mount) = lab_with_a_file();
    let inside = format!("{mount}/db");
    fs::create_dir(&inside).unwrap();
    run(&lab, &first, &["mount", "-t", "tmpfs", "stray", &inside]);
    wait_problem(&first, "foreign-mount", &["!", &inside]);
    run(&lab, &first, &["umount", &inside]);

    run(&lab, &first, &["mount", "-t", "tmpfs", "stray", &mount]);
    let second = wait_other(&lab, &first);
    assert_eq!(content(&second.mnt().join("file")), b"kept");
    wait_problem(
        &second,
        "mount-failed",
        &["!", first.name(), "stray (tmpfs) is mounted there"],
    );
    run(&lab, &first, &["umount", &mount]);
    wait_status(&second, &[&format!("{}: yes", first.name())]);
}

/// Restarts the node with full pipes as its logs, and returns the pipes.
fn restart_with_unread_logs(node: &Node) -> [File; 2] {
    node.kill().unwrap();
    let logs = ["holdfast", "vip-agent"].map(|daemon| node.files().log(daemon));
    let pipes = logs.clone().map(|log| {
        fs::remove_file(&log).unwrap();
        mkfifoat(CWD, &log, Mode::RUSR | Mode::WUSR).unwrap();
        let mut options = File::options();
        let mut pipe = options
            .read(true)
            .write(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(log)
            .unwrap();
        while pipe.write(b"\n").is_ok() {}
        pipe
    });
    node.start().unwrap();
    // The daemons keep the full pipes open. Remove the names, because the lab would hang if it read them for a report.
    logs.iter().for_each(|log| fs::remove_file(log).unwrap());
    pipes
}

#[test]
fn log_lines_that_overflow_the_queue_are_reported() {
    let lab = lab(LabOptions::default().env("RUST_LOG", "trace"));
    let active = ready(&lab);
    let node = lab.others(active.name())[0];
    let _pipes = restart_with_unread_logs(node);
    wait_problem(node, "log-lines-dropped", &[node.name()]);
}

#[test]
fn a_node_whose_log_is_not_read_takes_over_keeps_the_role_and_gives_it_away() {
    let lab = lab(LabOptions::default());
    let first = ready(&lab);
    let node = lab.others(first.name())[0];
    let pipes = restart_with_unread_logs(node);
    ready(&lab);
    if lab.wait_active(PATIENCE).unwrap() != node.name() {
        switch(&lab, node);
    }
    first.kill().unwrap();
    pause(seconds(3));
    assert!(holds_vip(&lab, node.name()));
    write_synced(node.mnt().join("file"), b"x")
        .within(PATIENCE)
        .unwrap()
        .unwrap();
    wait_for("a switchover", PATIENCE, || {
        Ok(lab
            .exec(node.name(), &["holdfast", "switchover"])?
            .status
            .success()
            .then_some(()))
    })
    .unwrap();
    assert!(!holds_vip(&lab, node.name()));
    drop(pipes);
}
