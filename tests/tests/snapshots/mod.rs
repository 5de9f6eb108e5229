//! Snapshots on real nodes: what they contain, who may read them, and how they end.

mod backup;
mod ending;
mod everyday;
mod holds;
mod links;
mod repository;
mod restore;
mod run;
mod site;

use std::path::{Path, PathBuf};
use std::process::Output;

use crate::common::{Appender, PATIENCE, RECORD, assert_records, assert_same, lab, ready, seconds, start, wait_other};
use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::disk::FileSystem;
use holdfast_tests::lab::{Lab, LabOptions, Node, mounts};
use serde_json::Value;

/// Prints every name with its attributes, and the hash of every file.
const FINGERPRINT: &str = "find . -printf '%p %y %m %U %G %n %s %T@ %l\\n' | sort; getfattr -R -h -d -m - . | sort; \
                           find . -type f -exec sha256sum {} + | sort";

fn without_agent() -> LabOptions {
    LabOptions {
        agent: false,
        ..LabOptions::default()
    }
}

/// Returns the active node and a standby.
fn roles(lab: &Lab) -> (Node, Node) {
    let active = ready(lab);
    let standby = lab.others(active.name())[0].clone();
    (active, standby)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn try_sh(node: &Node, directory: &Path, script: &str) -> Output {
    let script = format!("set -e; cd \"$0\"; {script}");
    let words = ["sh", "-c", &script, directory.to_str().unwrap()];
    node.exec_within(&words, seconds(180)).unwrap()
}

#[track_caller]
fn sh(node: &Node, directory: &Path, script: &str) -> String {
    let output = try_sh(node, directory, script);
    assert!(output.status.success(), "{script}: {}", text(&output.stderr));
    text(&output.stdout)
}

fn snapshot(node: &Node, words: &[&str]) -> Output {
    let words = [&["holdfast", "snapshot"], words].concat();
    node.exec_within(&words, seconds(90)).unwrap()
}

#[track_caller]
fn create(node: &Node, name: &str) -> PathBuf {
    let output = snapshot(node, &["create", name]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    text(&output.stdout).trim_end().into()
}

fn list(node: &Node) -> Vec<Value> {
    serde_json::from_slice(&snapshot(node, &["list", "--json"]).stdout).unwrap()
}

/// Waits until the node has neither a mount point nor data of any snapshot.
#[track_caller]
fn assert_nothing_is_left(node: &Node, store: &Path) {
    let (points, data) = (node.dir().join("snapshots"), store.join("preserved"));
    let gone = wait_for("the snapshots to be removed", PATIENCE, || {
        let is_empty = |path: &Path| std::fs::read_dir(path).map(|mut entries| entries.next().is_none());
        Ok((mounts::below(&points)?.is_empty() && is_empty(&points)? && is_empty(&data)?).then_some(()))
    });
    gone.unwrap();
}

#[test]
fn a_snapshot_keeps_its_instant_on_ext4_and_xfs() {
    let lab = lab(without_agent().with_disks([FileSystem::Ext4, FileSystem::Xfs, FileSystem::Xfs]));
    let active = ready(&lab);
    sh(
        &active,
        &active.mnt(),
        "for name in overwritten appended truncated emptied punched renamed replaced deleted both same; do
             head -c 700001 /dev/urandom >$name; done
         mkdir -p tree/below; for number in $(seq 300); do echo $number >tree/below/$number; done
         ln same linked; ln -s same symbolic; mkfifo pipe; setfattr -n user.note -v old same
         truncate -s 20M sparse; echo middle | dd of=sparse bs=1M seek=10 conv=notrunc status=none",
    );
    let before = sh(&active, &active.mnt(), FINGERPRINT);
    let views: Vec<_> = lab.nodes().iter().map(|node| (node, create(node, "before"))).collect();
    sh(
        &active,
        &active.mnt(),
        "dd if=/dev/urandom of=overwritten bs=300000 seek=1 count=1 conv=notrunc status=none
         echo more >>appended; truncate -s 5000 truncated; truncate -s 900000 truncated
         head -c 800000 /dev/urandom >emptied; fallocate --punch-hole -o 1000 -l 600000 punched
         mv renamed moved; echo new >new; mv new replaced; rm -r deleted tree linked
         echo x | dd of=both bs=1 seek=9000 conv=notrunc status=none; truncate -s 600000 both; rm both
         echo filled | dd of=sparse conv=notrunc status=none; chmod 600 same; setfattr -n user.note -v new same",
    );
    let after = sh(&active, &active.mnt(), FINGERPRINT);
    assert_ne!(before, after);
    for (node, view) in &views {
        // This also waits until the node has applied the changes.
        let later = create(node, "after");
        assert_eq!(sh(node, view, FINGERPRINT), before, "{}", node.name());
        assert_eq!(sh(node, &later, FINGERPRINT), after, "{}", node.name());
        let blocks: u64 = sh(node, view, "stat -c %b sparse").trim().parse().unwrap();
        assert!(blocks < 100, "the sparse file has {blocks} blocks");
        assert!(text(&try_sh(node, view, "echo x >>same").stderr).contains("Read-only file system"));
        let space = rustix::fs::statvfs(view).unwrap();
        assert!(space.f_bavail > 0 && space.f_ffree > 0, "monitoring sees a full disk");
        assert!(!snapshot(node, &["create", "before"]).status.success());
        assert_eq!(list(node).len(), 2);
        assert!(
            snapshot(node, &["delete", "before", later.to_str().unwrap()])
                .status
                .success()
        );
        assert!(list(node).is_empty() && !view.exists());
        assert_nothing_is_left(node, &node.dir().join("disk/store"));
    }
    assert_same(&lab);
}

#[test]
fn a_standby_includes_what_was_just_committed_and_keeps_it_through_a_failover() {
    let lab = lab(without_agent());
    let (active, standby) = roles(&lab);
    let appender = Appender::start(active.mnt().join("records"), true);
    let mut taken = Vec::new();
    for number in 0..8 {
        appender.wait_for(appender.acknowledged() + 5);
        taken.push((appender.acknowledged(), create(&standby, &format!("s{number}"))));
    }
    appender.finish();
    active.kill().unwrap();
    let next = wait_other(&lab, &active);
    sh(&next, &next.mnt(), "echo gone >records; sync records");
    create(&standby, "last");
    for (committed, view) in taken {
        assert_records(&view.join("records"), committed);
    }
}

#[test]
fn a_lagging_standby_catches_up_first_and_an_isolated_node_refuses() {
    let lab = lab(without_agent());
    let (active, standby) = roles(&lab);
    lab.cut(standby.name()).unwrap();
    let appender = Appender::start(active.mnt().join("records"), true);
    appender.wait_for(100);
    let (committed, _) = appender.finish();

    let refused = snapshot(&standby, &["run", "--", "echo", "ran"]);
    assert_eq!(
        (refused.status.code(), text(&refused.stdout)),
        (Some(125), String::new())
    );
    assert!(
        text(&refused.stderr).contains("cannot be sure"),
        "{}",
        text(&refused.stderr)
    );

    let waiting = start({
        let standby = standby.clone();
        move || snapshot(&standby, &["run", "--", "stat", "-c", "%s", "records"])
    });
    pause(seconds(1));
    lab.heal().unwrap();
    let output = waiting.within(PATIENCE).unwrap();
    let size = (committed * RECORD as u64).to_string();
    assert_eq!(text(&output.stdout).trim(), size, "{}", text(&output.stderr));

    // A former active node must not rely on its own log.
    lab.cut(active.name()).unwrap();
    wait_other(&lab, &active);
    assert_eq!(snapshot(&active, &["create"]).status.code(), Some(1));
    assert!(list(&active).is_empty());
}

#[test]
fn users_have_the_same_permissions_as_in_the_live_file_system() {
    let lab = lab(without_agent());
    let (active, standby) = roles(&lab);
    sh(
        &active,
        &active.mnt(),
        "mkdir closed; for name in open private granted denied own closed/inside; do echo $name >$name; done
         chmod 644 open denied closed/inside; chmod 600 private granted own; chmod 700 closed; chown nobody own
         setfacl -m u:nobody:r granted; setfacl -m u:nobody:- denied",
    );
    let view = create(&standby, "view");
    let as_nobody = "setpriv --reuid nobody --regid nogroup --clear-groups";
    let read_all = format!("{as_nobody} cat open private granted denied own closed/inside || true");
    assert_eq!(sh(&standby, &view, &read_all), "open\ngranted\nown\n");
    assert_eq!(sh(&standby, &view, &format!("{as_nobody} cat \"$PWD/open\"")), "open\n");

    sh(&standby, &standby.dir(), "chmod 666 holdfast.sock");
    for (command, is_allowed) in [
        ("list", true),
        ("create", false),
        ("delete view", false),
        ("run true", false),
    ] {
        let output = try_sh(
            &standby,
            &standby.dir(),
            &format!("{as_nobody} holdfast snapshot {command}"),
        );
        assert_eq!(
            output.status.success(),
            is_allowed,
            "{command}: {}",
            text(&output.stderr)
        );
        assert_eq!(text(&output.stderr).contains("needs root"), !is_allowed);
    }
}

#[test]
fn a_corrupt_block_is_repaired_from_a_peer_and_never_served() {
    let lab = lab(without_agent());
    let (active, standby) = roles(&lab);
    let original = sh(
        &active,
        &active.mnt(),
        "head -c 50000 /dev/urandom >file; sha256sum file",
    );
    let view = create(&standby, "view");
    let ino = sh(&standby, &view, "stat -c %i file").trim().parse().unwrap();
    let backing = holdfast_storage::data::path(holdfast_storage::types::Ino(ino));
    let corrupt = format!("echo corrupt | dd of={backing} bs=1 seek=9000 conv=notrunc,fsync status=none");
    sh(&standby, &standby.files().store(), &corrupt);
    assert_eq!(sh(&standby, &view, "sha256sum file"), original);
}
