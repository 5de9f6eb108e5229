//! Nodes whose protocol numbers differ by one work together in any role. Others refuse each other and explain why.
//!
//! The tests in this file run the current code under other protocol numbers. The submodules use real earlier releases.

mod released_store;
mod upgrade;
mod workload;

use crate::common::{PATIENCE, assert_same, content, lab, log, ready, stop, wait_logged, wait_status, write_synced};
use crate::replication::copies::lose_store;
use holdfast_replicator::runtime::net::PROTOCOL;
use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::{Lab, LabOptions, Node};

/// Restarts the node with another protocol number, so that it acts as a node of another release.
fn restart_as(node: &Node, protocol: u32) {
    stop(node);
    node.start_release(protocol).unwrap();
}

fn put(node: &Node, name: &str) {
    let written = write_synced(node.mnt().join(name), name).within(PATIENCE);
    written.expect("a write ends").unwrap();
}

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

/// The active node `other`, which uses another protocol number, is first the source of a resync and then the receiver.
fn copies_go_both_ways(lab: &Lab, other: &Node, protocol: u32, third: &Node) {
    lose_store(third);
    third.start().unwrap();
    wait_logged(other, "holdfast", &["has read all data of the resync", third.name()]);
    assert_same(lab);
    switch_to(lab, third);
    stop(other);
    std::fs::remove_dir_all(other.dir().join("store")).unwrap();
    other.start_release(protocol).unwrap();
    wait_logged(third, "holdfast", &["has read all data of the resync", other.name()]);
    assert_same(lab);
}

fn works_as(protocol: u32) {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let [other, third] = lab.others(active.name())[..] else {
        panic!("three nodes");
    };
    restart_as(other, protocol);
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    wait_logged(
        &active,
        "holdfast",
        &["connected to a node of another release", other.name()],
    );
    // With the third node stopped, every commit depends on the node with the other protocol number.
    stop(third);
    put(&active, "received-there");
    third.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    // Now swap the roles: that node is active, and every commit depends on the former active node.
    switch_to(&lab, other);
    stop(third);
    put(other, "written-there");
    third.start().unwrap();
    assert_same(&lab);
    for name in ["received-there", "written-there"] {
        assert_eq!(content(&other.mnt().join(name)), name.as_bytes());
    }
    copies_go_both_ways(&lab, other, protocol, third);
    // Finish the upgrade, so that all nodes use the current protocol number again.
    restart_as(other, PROTOCOL);
    assert_same(&lab);
}

#[test]
fn a_node_that_announces_the_next_protocol_number_works_in_any_role() {
    works_as(PROTOCOL + 1);
}

#[test]
fn a_node_that_announces_the_previous_protocol_number_works_in_any_role() {
    works_as(PROTOCOL - 1);
}

#[test]
fn two_releases_apart_is_refused_in_words_and_the_others_go_on() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let [far, _] = lab.others(active.name())[..] else {
        panic!("three nodes");
    };
    let theirs = PROTOCOL + 2;
    restart_as(far, theirs);
    let speaks = |node: &Node, version| format!("{} speaks version {version} of the stream", node.name());
    let (theirs, own) = (speaks(far, theirs), speaks(&active, PROTOCOL));
    let way = format!("install a released build on {}", far.name());
    wait_status(
        &active,
        &[&format!("cannot connect to {}", far.name()), &theirs, &own, &way],
    );
    wait_logged(&active, "holdfast", &[&theirs, &own, &way]);
    // The refused node shows the same explanation, which it gets from its peers.
    wait_status(far, &["the peer refused the connection", &theirs, &own, &way]);
    put(&active, "without-it");
    assert!(!log(far, "holdfast").contains("panicked"));
    restart_as(far, PROTOCOL);
    assert_same(&lab);
}
