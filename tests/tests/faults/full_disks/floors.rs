//! All disks fill up together. Status warns first, and then kept versions, logs and new recordings give way in that
//! order, each at its floor (a threshold of free space above the reserve).
//!
//! On these small volumes, the default floors shrink to about 64, 48 and 32 MiB.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;

use super::leave_free;
use crate::common::classes::directory_of;
use crate::common::disks::{Disk, Disks};
use crate::common::{PATIENCE, assert_same, lab, ready, seconds, status, wait_other, wait_problem};
use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::cluster_status::of_node;
use holdfast_tests::lab::{Lab, Node};

const VOLUME_MIB: u64 = 700;
const RESERVE_MIB: u64 = 64;
const RESERVE_INODES: u64 = 2048;

fn leave_room(disk: &Disk, mib: u64) {
    leave_free(disk, &format!("ballast-{mib}"), RESERVE_MIB + mib);
}

fn leave_inodes(disk: &Disk, count: u64) {
    let directory = disk.point().join(format!("ballast-{count}"));
    fs::create_dir(&directory).unwrap();
    for number in RESERVE_INODES + count..rustix::fs::statvfs(disk.point()).unwrap().f_favail {
        File::create(directory.join(number.to_string())).unwrap();
    }
}

#[track_caller]
fn assert_refused(outcome: io::Result<()>) {
    assert_eq!(outcome.map_err(|error| error.raw_os_error()), Err(Some(libc::ENOSPC)));
}

fn wait_versions(node: &Node, count: u64) {
    let has_them = || Ok((of_node(node)?["recordings"]["kept_versions"] == count).then_some(()));
    wait_for(&format!("{count} kept versions"), PATIENCE, has_them).unwrap();
}

fn keep_a_version(active: &Node) {
    let path = directory_of("recordings", &active.mnt()).join("overwritten");
    fs::write(&path, "old").unwrap();
    crate::recordings::replace(&path, "new");
    wait_versions(active, 1);
}

fn takes_snapshot(lab: &Lab, node: &Node, name: &str) -> bool {
    let output = lab.exec(node.name(), &["holdfast", "snapshot", "create", name]);
    output.unwrap().status.success()
}

#[test]
fn versions_go_first_then_logs_then_new_recordings_and_the_database_keeps_writing() {
    let disks = Disks::ext4([VOLUME_MIB; 3]);
    let lab = lab(disks.options().set("recordings.keep_replaced", true));
    let active = ready(&lab);
    let leave = |mib| disks.of_nodes.iter().for_each(|disk| leave_room(disk, mib));
    let [logs, recordings, database] =
        ["logs", "recordings", "database"].map(|class| directory_of(class, &active.mnt()));
    keep_a_version(&active);
    let mut log = File::create(logs.join("debug")).unwrap();
    log.write_all(&vec![1; 1 << 20]).unwrap();
    File::create(logs.join("staged")).unwrap();
    assert!(!status(&active).contains("space-low"));

    leave(85);
    wait_problem(&active, "space-low", &["at the recent rate", "logs (+1.0 MiB)"]);
    wait_versions(&active, 1);

    leave(58);
    wait_versions(&active, 0);
    log.write_all(b"a line").unwrap();
    assert_refused((0..160).try_for_each(|_| log.write_all(&vec![1; 128 << 10])));

    leave(40);
    wait_problem(&active, "space-below-floor", &["logs get ENOSPC"]);
    let mut call = File::create(recordings.join("call.part")).unwrap();
    // A PBX keeps its call records among its logs.
    fs::create_dir(logs.join("cel-custom")).unwrap();
    fs::rename(logs.join("staged"), logs.join("master.db")).unwrap();
    for record in ["queue_log", "master.db", "master.db-journal", "cel-custom/events"] {
        fs::write(logs.join(record), "a call").unwrap();
    }

    leave(20);
    wait_problem(&active, "space-below-floor", &["new recordings get ENOSPC"]);
    assert_refused(fs::write(recordings.join("next"), "audio"));
    call.write_all(&vec![2; 1 << 20]).unwrap();
    call.write_all_at(b"header", 0).unwrap();
    drop((call, log));
    fs::rename(recordings.join("call.part"), recordings.join("call")).unwrap();
    let seal = || Ok(rustix::fs::getxattr(recordings.join("call"), "holdfast.seal", &mut [0; 128]).ok());
    wait_for("the seal", PATIENCE, seal).unwrap();
    for directory in [database, active.mnt()] {
        fs::write(directory.join("table"), vec![3; 1 << 20]).unwrap();
    }
    fs::remove_file(recordings.join("call")).unwrap();
    fs::remove_file(logs.join("debug")).unwrap();

    for disk in &disks.of_nodes {
        fs::remove_file(disk.point().join("ballast-85")).unwrap();
    }
    wait_for("room for logs", PATIENCE, || {
        Ok(fs::write(logs.join("debug"), "a line").ok())
    })
    .unwrap();
    let is_resolved = || Ok((!status(&active).contains("space-low")).then_some(()));
    wait_for("the warning to end", PATIENCE, is_resolved).unwrap();
    assert_same(&lab);
}

#[test]
fn one_short_standby_causes_no_refusal_and_no_deletion() {
    let disks = Disks::ext4([VOLUME_MIB; 3]);
    let lab = lab(disks.options().set("recordings.keep_replaced", true));
    let active = ready(&lab);
    let standbys = lab.others(active.name());
    keep_a_version(&active);
    leave_room(disks.of(standbys[0].name()), 10);
    wait_problem(&active, "space-low", &[]);
    for class in ["logs", "recordings"] {
        fs::write(directory_of(class, &active.mnt()).join("new"), "data").unwrap();
    }
    // Without the other standby, the database depends on the standby that is short of space. The floors now refuse
    // other writes to protect the database, but delete no kept version.
    standbys[1].kill().unwrap();
    wait_problem(&active, "space-below-floor", &[]);
    pause(seconds(5));
    wait_versions(&active, 1);
}

#[test]
fn the_floors_hold_for_inodes_and_the_role_moves_only_to_more_of_them() {
    // The floors are 1,600, 1,200 and 800 inodes.
    let disks = Disks::of_few_inodes(VOLUME_MIB, 16_000);
    let mut options = disks.options();
    // Falling below a floor moves the PBX at once only if the PBX reports no calls.
    options.units = crate::failover::takeover::with_pbx().units + "calls_command = ['/bin/echo', '0']\n";
    let lab = lab(options);
    let active = ready(&lab);
    let standbys = lab.others(active.name());
    let recordings = directory_of("recordings", &active.mnt());
    fs::write(recordings.join("earlier"), "audio").unwrap();
    assert!(takes_snapshot(&lab, &active, "first"));
    for standby in &standbys {
        leave_inodes(disks.of(standby.name()), 900);
    }
    wait_problem(&active, "space-low", &["inodes left"]);
    wait_problem(&active, "space-below-floor", &["logs get ENOSPC"]);
    leave_inodes(disks.of(active.name()), 1400);
    wait_problem(&active, "snapshot-ended", &[]);
    assert!(!takes_snapshot(&lab, &active, "second"));

    leave_inodes(disks.of(active.name()), 700);
    wait_problem(&active, "space-below-floor", &["new recordings get ENOSPC"]);
    pause(seconds(3));
    assert_refused(fs::write(recordings.join("call"), "audio"));
    assert_refused(fs::write(recordings.join("earlier"), "other audio"));
    assert_eq!(fs::read(recordings.join("earlier")).unwrap(), b"audio");
    fs::write(active.mnt().join("table"), "row").unwrap();

    for standby in &standbys {
        fs::remove_dir_all(disks.of(standby.name()).point().join("ballast-900")).unwrap();
    }
    let next = wait_other(&lab, &active);
    fs::write(next.mnt().join("recordings/call"), "audio").unwrap();
}

#[test]
fn a_larger_volume_on_the_active_node_does_not_raise_the_floors() {
    let disks = Disks::ext4([4 * VOLUME_MIB, VOLUME_MIB, VOLUME_MIB]);
    let lab = lab(disks.options().set("recordings.keep_replaced", true));
    let active = lab.node("n1");
    crate::versions::switch_to(&lab, active);
    keep_a_version(active);
    disks.of_nodes[1..].iter().for_each(|disk| leave_room(disk, 120));
    pause(seconds(5));
    fs::write(directory_of("logs", &active.mnt()).join("debug"), "a line").unwrap();
    wait_versions(active, 1);
}
