//! A standby that comes back by the log says how it goes. How fast it is, and what the others notice: `make catch-up`.

use crate::common::disks::Disks;
use crate::common::{PATIENCE, assert_same, lab, ready, seconds, wait_logged, wait_status, write_synced};
use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::{LabOptions, cluster_status};

#[test]
fn it_says_that_it_stands_still_and_why_and_then_how_long_the_rest_takes() {
    let disks = Disks::ext4([1500; 3]);
    let lab = lab(LabOptions {
        log_mib: 256,
        ..disks.options()
    });
    let active = ready(&lab);
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let standby = lab.others(active.name())[0];
    let frozen = disks.of(standby.name()).freeze();
    // Twice what it holds in memory for such a disk.
    let written = write_synced(active.mnt().join("missed"), vec![7; 100 << 20]);
    written.within(PATIENCE).expect("nobody waits for it").unwrap();
    let catches_up = format!("{} is catching up", standby.name());
    wait_status(
        &active,
        &[&catches_up, "hasn't become less", "nothing has been taken in"],
    );
    wait_logged(
        standby,
        "holdfast",
        &["doesn't come nearer", "nothing has been taken in"],
    );

    // The rest takes seconds then.
    lab.slow_down(80).unwrap();
    drop(frozen);
    wait_status(&active, &[&catches_up, "about", "s left"]);
    assert_same(&lab);
}

/// Or each of several crashes in a row would have more to do again than the one before.
#[test]
fn what_was_done_again_after_a_crash_is_checkpointed_at_once() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let standby = lab.others(active.name())[0];
    let own = |what: &str| {
        let view = cluster_status::of_node(standby)?;
        anyhow::Ok(cluster_status::entry(&view, standby.name())[what].as_u64())
    };
    let written = write_synced(active.mnt().join("file"), vec![7; 1 << 20]);
    written.within(PATIENCE).expect("a write ends").unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let durable = own("durable").unwrap().expect("it knows its log");
    standby.kill().unwrap();
    standby.start().unwrap();
    // A node that isn't busy would have one after a minute.
    wait_for("a checkpoint behind redo", seconds(40), || {
        Ok((own("checkpointed")? >= Some(durable)).then_some(()))
    })
    .unwrap();
}
