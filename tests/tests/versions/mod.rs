//! Tests with the programs and the stored data of earlier releases.

mod released_backup;
mod released_store;
mod upgrade;
mod workload;

use crate::common::PATIENCE;
use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::{Lab, Node};

pub(crate) fn switch_to(lab: &Lab, to: &Node) {
    wait_for("a switchover", PATIENCE, || {
        if lab.wait_active(PATIENCE)? == to.name() {
            return Ok(Some(()));
        }
        let output = lab.exec(to.name(), &["holdfast", "switchover", "--to", to.name()])?;
        Ok(output.status.success().then_some(()))
    })
    .unwrap();
    lab.wait_writable(to.name(), PATIENCE).unwrap();
}
