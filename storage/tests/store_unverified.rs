//! Blocks that redo could not verify stay listed across crashes, and one corrupt block costs few reads.

use crate::model::{at, build};
use crate::node::Node;
use holdfast_storage::data;
use holdfast_storage::disk::sim::SimDisk;
use holdfast_storage::error::StoreError;
use holdfast_storage::plan::op::Op;
use holdfast_storage::store::ReadError;
use holdfast_storage::types::{BLOCK, Ino};

const FILE: Ino = Ino(2);
const BLOCKS: u64 = 32;

fn with_corrupt_block(number: u64) -> Node<SimDisk> {
    let mut node = Node::format(SimDisk::new(), at(0));
    node.make_file(at(1), BLOCKS * BLOCK);
    node.apply_all();
    node.checkpoint().unwrap();
    node.disk.corrupt(&data::path(FILE), number * BLOCK + 5).unwrap();
    node
}

fn crash(node: Node<SimDisk>, seed: u64) -> Node<SimDisk> {
    let (disk, meta) = (node.disk.clone(), node.meta.clone());
    drop(node);
    disk.crash(seed);
    meta.crash(seed);
    Node::open(disk, meta).unwrap()
}

/// Returns a restarted node whose redo is about to overwrite a part of the corrupt block 3.
fn before_redo() -> Node<SimDisk> {
    let mut node = with_corrupt_block(3);
    node.propose(at(2), &partial_write()).unwrap();
    node.append().unwrap();
    crash(node, 0)
}

fn partial_write() -> Op {
    build::write(FILE, 3 * BLOCK + 100, b"new".to_vec())
}

#[test]
fn an_unverified_block_stays_listed_until_the_list_is_cleared() {
    let mut node = before_redo();
    node.apply(usize::MAX).unwrap();
    node.checkpoint().unwrap();
    let node = crash(node, 1);
    assert_eq!(node.store.unverified.blocks(), [(FILE, 3)]);
    assert_eq!(node.store.unverified.withheld(FILE, 0..BLOCKS), [3]);
    node.store.unverified.release(FILE, 3);
    assert!(node.store.unverified.withheld(FILE, 0..BLOCKS).is_empty());
    node.store.unverified.clear(&node.disk).unwrap();
    assert!(crash(node, 2).store.unverified.is_empty());
}

#[test]
fn a_crash_at_any_point_of_redo_keeps_the_unverified_block() {
    for calls in 0..40 {
        let mut node = before_redo();
        node.disk.fail_after(calls);
        let _may_fail = node.apply(usize::MAX).and_then(|_| node.checkpoint());
        let mut node = crash(node, calls);
        node.apply(usize::MAX).unwrap();
        assert_eq!(node.store.unverified.blocks(), [(FILE, 3)], "after {calls} calls");
    }
}

#[test]
fn a_corrupt_list_does_not_prevent_the_start() {
    let mut node = before_redo();
    node.apply(usize::MAX).unwrap();
    node.checkpoint().unwrap();
    node.disk.corrupt("unverified", 0).unwrap();
    assert!(crash(node, 1).store.unverified.is_empty());
}

#[test]
fn one_corrupt_block_does_not_cause_the_range_to_be_read_again() {
    for number in [0, 17, BLOCKS - 1] {
        let node = with_corrupt_block(number);
        let before = node.disk.bytes_read();
        let read = node.store.read(FILE, 0, (BLOCKS * BLOCK) as usize);
        let blocks = (node.disk.bytes_read() - before) / BLOCK;
        assert!(matches!(read, Err(ReadError::Store(StoreError::Corrupt { offset, .. })) if offset == number * BLOCK));
        assert!((BLOCKS..=BLOCKS + 4).contains(&blocks), "{blocks} blocks were read");
        assert_eq!(node.store.take_corrupt(), [(FILE, number)]);
    }
}
