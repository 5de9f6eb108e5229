//! Snapshots that end early: readers get errors, nothing is left behind, and the live file system is unharmed.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use super::run::{begin, finish};
use super::{assert_nothing_is_left, create, list, roles, sh, snapshot, text, try_sh, without_agent};
use crate::common::disks::Disks;
use crate::common::{PATIENCE, assert_all_run, assert_same, lab, log, stop, wait_logged, wait_status};
use crate::replication::copies::outrun_the_log;
use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::{LabOptions, Node};

const UNTIL_UNREADABLE: &str = "while cat file >/dev/null; do sleep 0.05; done";

fn wait_ended(node: &Node) -> String {
    let ended = wait_for("the snapshot to end", PATIENCE, || {
        Ok(list(node)[0]["ended_because"].as_str().map(String::from))
    });
    ended.unwrap()
}

#[test]
fn a_snapshot_gives_its_space_up_before_the_live_file_system_is_full() {
    // After the log and the file, about 170 MiB are free. A snapshot must leave 128 MiB free, and the live file system
    // 64 MiB.
    let disks = Disks::ext4([400; 3]);
    let lab = lab(LabOptions {
        agent: false,
        ..disks.options()
    });
    let (active, standby) = roles(&lab);
    let write = |name: &str, mib: u32| {
        let script = format!("dd if=/dev/urandom of={name} bs=1M count={mib} conv=notrunc,fsync status=none");
        sh(&active, &active.mnt(), &script);
    };
    write("file", 120);
    let views = [&active, &standby].map(|node| (node, create(node, "full")));
    let open = File::open(views[1].1.join("file")).unwrap();
    // If the snapshot kept the overwritten data, the volume would fall below its reserve and the new file would fail.
    write("file", 120);
    write("new", 60);
    for (node, view) in &views {
        assert!(wait_ended(node).contains("running out of space"));
        assert!(!try_sh(node, view, "cat file").status.success());
        assert_nothing_is_left(node, &disks.of(node.name()).point().join("store"));
    }
    assert!(open.read_at(&mut [0; 10], 0).is_err());
    wait_status(&active, &["- [snapshot-ended]", "running out of space"]);
    let refused = snapshot(&active, &["create"]);
    assert!(text(&refused.stderr).contains("free some space"), "{refused:?}");
    assert!(snapshot(&active, &["delete", "full"]).status.success());
    assert_all_run(&lab);
    assert_same(&lab);
}

#[test]
fn snapshots_end_with_their_daemon_and_a_crash_leaves_nothing_behind() {
    let lab = lab(without_agent());
    let (active, standby) = roles(&lab);
    for crashes in [false, true] {
        sh(&active, &active.mnt(), "echo old >file");
        let view = create(&standby, "kept");
        sh(&active, &active.mnt(), "echo new >file");
        let (child, _) = begin(&standby, UNTIL_UNREADABLE);
        let open = File::open(view.join("file")).unwrap();
        match crashes {
            false => stop(&standby),
            true => standby.kill_daemon("holdfast").unwrap(),
        }
        assert!(open.read_at(&mut [0; 10], 0).is_err());
        drop(open);
        let (code, errors) = finish(child);
        assert!(code == Some(125) && errors.contains("incomplete"), "{code:?}: {errors}");
        if crashes {
            assert_ne!(sh(&standby, &standby.files().store(), "find preserved -type f"), "");
        } else {
            assert_nothing_is_left(&standby, &standby.files().store());
        }
        standby.start().unwrap();
        lab.wait_all_up_to_date(PATIENCE).unwrap();
        assert_nothing_is_left(&standby, &standby.files().store());
        assert!(list(&standby).is_empty());
    }
    let view = create(&standby, "kept");
    assert_eq!(sh(&standby, &view, "cat file"), "new\n");
    sh(&standby, &standby.dir(), "umount snapshots/kept");
    assert!(wait_ended(&standby).contains("unmounted"));
    assert_nothing_is_left(&standby, &standby.files().store());
    assert_same(&lab);
}

#[test]
fn a_resync_ends_the_snapshots_and_is_not_held_up_by_them() {
    let lab = lab(without_agent());
    let (active, standby) = roles(&lab);
    sh(&active, &active.mnt(), "echo old >file");
    let view = create(&standby, "kept");
    let (child, _) = begin(&standby, UNTIL_UNREADABLE);
    lab.cut(standby.name()).unwrap();
    outrun_the_log(active.mnt());
    assert_eq!(sh(&standby, &view, "cat file"), "old\n");
    lab.heal().unwrap();
    wait_logged(&standby, "holdfast", &["the resync has transferred all differences"]);
    let (code, errors) = finish(child);
    assert!(code == Some(125) && errors.contains("resync"), "{code:?}: {errors}");
    assert_all_run(&lab);
    assert_same(&lab);
    assert!(!log(&standby, "holdfast").contains("still in use"));
    assert_nothing_is_left(&standby, &standby.files().store());
    let later = create(&standby, "kept");
    assert_eq!(sh(&standby, &later, "ls"), "churned\nfile\n");
}
