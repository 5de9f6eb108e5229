//! A resource limit or an input that affects all three nodes at once must not stop any of them.

use crate::common::disks::{Disk, command, directory};
use crate::common::{PATIENCE, assert_same, content, lab, log, ready, seconds, start, write_synced};
use holdfast_storage::disk::io::{Io, Kind};
use holdfast_storage::disk::lock::StoreLock;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::disk::{Disk as _, OpenHow, io_uring_refusal};
use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::{Lab, LabOptions};
use std::fs;
use std::process::Command;
use std::sync::Arc;

fn limit_descriptors(lab: &Lab, count: u32) {
    for node in lab.nodes() {
        let pid = node.daemon("holdfast").unwrap().id.pid.to_string();
        command(&["prlimit", "--pid", &pid, &format!("--nofile={count}:")]);
    }
}

#[test]
fn few_descriptors_suffice_and_none_at_all_only_delay_applying() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let write = |name: String| {
        write_synced(active.mnt().join(&name), name)
            .within(PATIENCE)
            .unwrap()
            .unwrap();
    };
    limit_descriptors(&lab, 512);
    (0..700).for_each(|number| write(number.to_string()));
    limit_descriptors(&lab, 3);
    write("last".into());
    pause(seconds(2));
    limit_descriptors(&lab, 512);
    assert_same(&lab);
    assert_eq!(content(&active.mnt().join("last")), b"last");
    assert!(log(&active, "holdfast").contains("waits for file descriptors"));
}

/// The test starts its own binary as a stand-in for the daemon. The store's disk is a loop device whose backing file
/// system is frozen, so a write stays in flight.
#[test]
fn a_store_stays_locked_until_the_writes_of_a_killed_process_have_landed() {
    const STORE: &str = "HOLDFAST_TEST_STORE";
    if let Some(store) = std::env::var_os(STORE) {
        let _lock = StoreLock::acquire(store.as_ref()).unwrap();
        let disk = RealDisk::open(store.as_ref()).unwrap();
        let file = Arc::new(disk.open("file", OpenHow::DIRECT).unwrap());
        let write = Io {
            kind: Kind::Write,
            ..Io::read(file, 0, 4096, 0)
        };
        let _in_flight = disk.run(2, [write].into_iter());
        pause(seconds(1));
        std::process::exit(0);
    }
    if let Some(why) = io_uring_refusal() {
        return crate::common::skip::skip(&format!("io_uring is unavailable: {why}"));
    }
    let (top, mkfs) = (directory(), ["mkfs.ext4", "-q", "-b", "4096", "-O", "^has_journal"]);
    let outer = Disk::make(top.path().join("image"), top.path().join("outer"), 128, &mkfs);
    let inner = Disk::make(outer.point().join("image"), top.path().join("inner"), 64, &mkfs);
    let store = inner.point().to_owned();
    drop(StoreLock::acquire(&store).unwrap());
    write_synced(store.join("file"), [1; 4096])
        .within(PATIENCE)
        .unwrap()
        .unwrap();

    let frozen = outer.freeze();
    let mut daemon = Command::new(std::env::current_exe().unwrap());
    daemon
        .arg("a_store_stays_locked_until")
        .env(STORE, &store)
        .stdout(std::process::Stdio::null());
    let mut daemon = daemon.spawn().unwrap();
    assert!(
        wait_for("the exit", PATIENCE, || Ok(daemon.try_wait()?))
            .unwrap()
            .success()
    );
    daemon.wait().unwrap();
    let successor = start(move || StoreLock::acquire(&store));
    assert!(
        successor.within(seconds(1)).is_none(),
        "the store was taken with a write in flight"
    );
    drop(frozen);
    successor.within(PATIENCE).unwrap().unwrap();
    assert_eq!(fs::read(inner.point().join("file")).unwrap(), [0; 4096]);
}
