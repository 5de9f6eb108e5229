//! A standby that catches up from the log reports its progress. `make soak STEPS=catch-up` measures the speed and the
//! effect on the other nodes.

use crate::common::disks::Disks;
use crate::common::{PATIENCE, assert_same, lab, ready, wait_logged, wait_status, write_synced};
use holdfast_tests::lab::LabOptions;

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
    // This is about twice as much as the standby buffers in memory while its disk is stalled.
    let written = write_synced(active.mnt().join("missed"), vec![7; 100 << 20]);
    written.within(PATIENCE).expect("nobody waits for it").unwrap();
    let catches_up = format!("{} is catching up", standby.name());
    wait_status(&active, &[standby.name(), "no changes from", "arrive there"]);
    wait_logged(standby, "holdfast", &["lacks changes, and none arrive"]);

    // On the slowed link, the rest of the catch-up takes several seconds.
    lab.slow_down(80).unwrap();
    drop(frozen);
    wait_status(&active, &[&catches_up, "about", "s left"]);
    assert_same(&lab);
}
