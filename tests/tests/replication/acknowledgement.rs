//! A write waits until a second node has the data in memory, and an fsync until a second disk has it. Both wait only
//! for the faster of the two standbys.

use std::fs::File;
use std::time::Duration;

use crate::common::delays::assert_nobody_waits;
use crate::common::disks::Disks;
use crate::common::{Held, PATIENCE, SLACK, assert_same, lab, ready, seconds, write, write_synced};
use holdfast_tests::lab::LabOptions;
use parking_lot::{Mutex, MutexGuard};

/// Makes these tests run one at a time. The helper `common::apart` gives a thread its own descriptor table, and closes
/// the inherited descriptors there. Closing another test's file blocks while that test's mount is stalled.
fn turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock()
}

#[test]
fn a_write_is_not_acknowledged_while_both_standbys_are_stopped() {
    let _turn = turn();
    let lab = lab(LabOptions::default()
        .set("mount.request_deadline_ms", 6000)
        .set("timers.hold_ms", 0));
    let active = ready(&lab);
    let file = Held::new(File::create(active.mnt().join("open")).unwrap());
    for standby in lab.others(active.name()) {
        standby.pause().unwrap();
    }
    // Write at once, while the lease is still valid, so that only the standbys' acknowledgement is missing.
    let writes = [
        file.write_at(b"not on two machines", 0),
        file.write_at(b"neither", 4096),
    ];
    let created = write(active.mnt().join("new"), "x");
    assert!(
        writes[0].within(seconds(2)).is_none(),
        "a write returned that nobody else has"
    );
    // Start the fsync only now. Each call has its own thread, and an fsync that overtook the writes would have nothing
    // to wait for.
    let synced = file.sync();
    for pending in &writes[1..] {
        let outcome = pending
            .within(seconds(6) + SLACK)
            .expect("a write ends by its deadline");
        outcome.expect_err("it wasn't acknowledged");
    }
    created
        .within(seconds(6) + SLACK)
        .expect("create ends by its deadline")
        .expect_err("nobody else has it");
    synced
        .within(seconds(6) + SLACK)
        .expect("fsync ends by its deadline")
        .expect_err("what it waits for is on one disk");
    for standby in lab.others(active.name()) {
        standby.resume().unwrap();
    }
    lab.wait_ready(PATIENCE).unwrap();
    assert_same(&lab);
}

#[test]
fn a_stopped_or_dead_standby_delays_nobody() {
    let _turn = turn();
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let standby = lab.others(active.name())[0].clone();
    standby.pause().unwrap();
    assert_nobody_waits(&lab, &active, "stopped");
    standby.resume().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    standby.kill().unwrap();
    assert_nobody_waits(&lab, &active, "dead");
    standby.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    lab.cut(standby.name()).unwrap();
    assert_nobody_waits(&lab, &active, "cut");
    lab.heal().unwrap();
    assert_same(&lab);
}

#[test]
fn a_write_waits_for_memory_and_an_fsync_for_the_disk() {
    let _turn = turn();
    let disks = Disks::ext4([700; 3]);
    let lab = lab(disks.options());
    let active = ready(&lab);
    let file = Held::new(File::create(active.mnt().join("open")).unwrap());
    write_synced(active.mnt().join("before"), "x")
        .within(PATIENCE)
        .unwrap()
        .unwrap();
    let other = Held::new(File::create(active.mnt().join("other")).unwrap());
    let standbys: Vec<_> = lab.others(active.name()).into_iter().cloned().collect();
    let first = disks.of(standbys[0].name()).freeze();
    assert_nobody_waits(&lab, &active, "one-disk-held");
    let second = disks.of(standbys[1].name()).freeze();
    let written = file.write_at(b"on two machines", 0).within(seconds(3));
    let created = write(active.mnt().join("created"), "x").within(seconds(3));
    let synced = file.sync();
    let early = synced.within(Duration::from_millis(1500));
    // Write to another file, because the kernel itself blocks a write while an fsync of the same file is in progress.
    let more = other.write_at(b"more", 0).within(seconds(3));
    drop((first, second));
    assert!(
        matches!(written, Some(Ok(_))),
        "a write waits for memory alone: {written:?}"
    );
    assert!(
        matches!(created, Some(Ok(()))),
        "a create waits for memory alone: {created:?}"
    );
    assert!(
        matches!(more, Some(Ok(_))),
        "a write doesn't wait behind an fsync: {more:?}"
    );
    assert!(
        early.is_none(),
        "an fsync returned while only one disk had it: {early:?}"
    );
    let synced = synced.within(PATIENCE).expect("the fsync returns");
    synced.expect("the disks go on, so it succeeds");
    assert_same(&lab);
}

/// The kernel reports a failed sync only once. Holdfast must fail every fsync until the data is on two disks.
#[test]
fn no_fsync_says_yes_after_one_that_failed_until_two_disks_have_it() {
    let _turn = turn();
    let disks = Disks::ext4([700; 3]);
    let lab = lab(disks
        .options()
        .set("mount.request_deadline_ms", 4000)
        .set("timers.hold_ms", 0));
    let active = ready(&lab);
    let file = Held::new(File::create(active.mnt().join("open")).unwrap());
    // After several writes that are each synced, Holdfast expects another fsync and makes the next write wait for the
    // disks. That write must still return if the disks do not respond.
    for at in 0..6 {
        file.write_at(b"x", at).within(PATIENCE).unwrap().unwrap();
        file.sync().within(PATIENCE).unwrap().unwrap();
    }
    let standbys: Vec<_> = lab.others(active.name()).into_iter().cloned().collect();
    let frozen = [0, 1].map(|at| disks.of(standbys[at].name()).freeze());
    let written = file.write_at(b"in memory alone", 0).within(seconds(3));
    assert!(matches!(written, Some(Ok(_))), "{written:?}");
    for attempt in 1..=3 {
        let synced = file.sync().within(seconds(4) + SLACK);
        let error = synced.expect("it ends by its deadline").expect_err("it is on one disk");
        assert_eq!(error.raw_os_error(), Some(libc::EIO), "attempt {attempt}");
    }
    drop(frozen);
    lab.wait_ready(PATIENCE).unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    file.sync().within(PATIENCE).unwrap().unwrap();
    assert_same(&lab);
}
