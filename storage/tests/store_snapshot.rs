//! Compares snapshots with the model: each shows the state at its log index, whatever is applied afterwards.

use crate::model::{at, build};
use crate::node::Node;
use crate::node::script::{Life, borders, steps};
use holdfast_storage::data;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::disk::sim::SimDisk;
use holdfast_storage::disk::{Disk, DiskFile, OpenHow};
use holdfast_storage::error::StoreError;
use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::meta::{Change, Meta};
use holdfast_storage::plan::op::Op;
use holdfast_storage::snapshot::{End, Snapshot};
use holdfast_storage::store::ReadError;
use holdfast_storage::types::{BLOCK, Ino};
use proptest::prelude::*;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const FILE: Ino = Ino(2);

fn take<D: Disk>(node: &mut Node<D>, directory: &str) -> Arc<Snapshot<D, SimMeta>> {
    node.disk.create_dir(directory).unwrap();
    node.applier.snapshot(directory.into()).unwrap()
}

fn apply<D: Disk>(node: &mut Node<D>, op: &Op) {
    node.propose(at(1), op).unwrap();
    node.apply_all();
}

/// Returns a node with one file of `blocks` blocks, filled with the byte 7.
fn with_file<D: Disk>(disk: D, blocks: u64) -> Node<D> {
    let mut node = Node::format(disk, at(0));
    node.make_file(at(0), blocks * BLOCK);
    node.apply_all();
    node
}

fn check_against_model<D: Disk>(disk: D, parts: &[Vec<crate::node::script::Step>]) {
    let (mut life, mut snapshots) = (Life::begin(disk), Vec::new());
    for (number, part) in parts.iter().enumerate() {
        life.run(part).unwrap();
        // Some entries may be logged or sequenced and not yet applied.
        snapshots.push(take(&mut life.node, &format!("snapshot-{number}")));
    }
    life.settle().unwrap();
    for snapshot in snapshots {
        let mut expected = life.models[snapshot.index().0 as usize].tree().paths;
        expected.remove(&b""[..]);
        let listed = snapshot.readdir(Ino::ROOT, 0, 100).unwrap();
        assert_eq!(listed.len(), expected.len());
        for (_, child) in listed {
            let facts = &expected[&[b"/", &child.name[..]].concat()];
            let (ino, inode) = snapshot.lookup(Ino::ROOT, &child.name).unwrap();
            assert_eq!((ino.0, inode.size, inode.mtime), (facts.ino, facts.size, facts.mtime));
            let mut content = vec![0; facts.size.next_multiple_of(512) as usize];
            for (piece, bytes) in &facts.content {
                content[*piece as usize * 512..][..bytes.len()].copy_from_slice(bytes);
                let offset = piece * 512;
                assert_eq!(snapshot.seek_data(ino, offset).unwrap(), Some(offset));
                assert!(snapshot.seek_hole(ino, offset).unwrap() > offset);
            }
            content.truncate(facts.size as usize);
            for (offset, part) in (0..).step_by(70_001).zip(content.chunks(70_001)) {
                let read = snapshot.read(ino, offset, 70_001).unwrap();
                assert!(read == part, "inode {ino} differs after offset {offset}");
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases / 4))]

    /// The simulated disk has no hard links, so a deleted file is copied.
    #[test]
    fn snapshots_keep_their_state_on_a_disk_without_links(parts in prop::collection::vec(steps(borders(), 50), 3)) {
        check_against_model(SimDisk::new(), &parts);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases / 16))]

    #[test]
    fn snapshots_keep_their_state_on_a_real_disk(parts in prop::collection::vec(steps(borders(), 50), 3)) {
        let directory = tempfile::tempdir_in("/var/tmp").unwrap();
        check_against_model(RealDisk::open(directory.path()).unwrap(), &parts);
    }
}

#[test]
fn a_reader_gets_the_old_content_while_the_file_is_overwritten() {
    let directory = tempfile::tempdir_in("/var/tmp").unwrap();
    let mut node = with_file(RealDisk::open(directory.path()).unwrap(), 64);
    let (snapshot, is_done) = (take(&mut node, "kept"), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for block in 0..48 {
                apply(&mut node, &build::write(FILE, block * BLOCK + 100, vec![9; 5000]));
            }
            apply(&mut node, &build::truncate(FILE, 0));
            is_done.store(true, Ordering::Release);
        });
        let mut is_last = false;
        while !is_last {
            is_last = is_done.load(Ordering::Acquire);
            assert!(snapshot.read(FILE, 0, 1 << 20).unwrap() == vec![7; 64 * BLOCK as usize]);
        }
    });
}

#[test]
fn only_the_first_change_of_an_old_block_takes_space() {
    let mut node = with_file(SimDisk::new(), 10);
    let snapshot = take(&mut node, "kept");
    apply(&mut node, &build::write(FILE, 10 * BLOCK, vec![1; 50_000]));
    assert_eq!(snapshot.held_bytes(), 0, "an append destroys nothing");
    for byte in 1..4 {
        apply(&mut node, &build::write(FILE, 3 * BLOCK - 1, vec![byte; 2]));
    }
    assert_eq!(snapshot.held_bytes(), 2 * BLOCK);
}

#[test]
fn a_failure_to_preserve_ends_the_snapshot_and_not_the_apply() {
    let mut node = with_file(SimDisk::new(), 2);
    let snapshot = node.applier.snapshot("missing".into()).unwrap();
    apply(&mut node, &build::write(FILE, 0, vec![1; 10]));
    assert!(
        matches!(snapshot.ended(), Some(End::Failed(_))),
        "{:?}",
        snapshot.ended()
    );
    let read = snapshot.read(FILE, BLOCK, 10);
    assert!(matches!(read, Err(ReadError::Store(StoreError::SnapshotEnded { .. }))));
    assert_eq!(node.store.read(FILE, 0, 10).unwrap(), vec![1; 10]);
}

#[test]
fn a_block_that_changed_without_being_preserved_is_an_error() {
    let mut node = with_file(SimDisk::new(), 2);
    let snapshot = take(&mut node, "kept");
    let file = node.disk.open(&data::path(FILE), OpenHow::default()).unwrap();
    file.write_at(b"x", BLOCK + 5).unwrap();
    assert_eq!(snapshot.read(FILE, 0, 10).unwrap(), vec![7; 10]);
    let read = snapshot.read(FILE, 0, 2 * BLOCK as usize);
    assert!(matches!(
        read,
        Err(ReadError::Store(StoreError::Corrupt { offset: BLOCK, .. }))
    ));
}

#[test]
fn no_snapshot_is_taken_during_redo() {
    let node = with_file(SimDisk::new(), 2);
    let mut node = Node::open(node.disk.clone(), node.meta.clone()).unwrap();
    assert!(node.applier.snapshot("kept".into()).is_none());
    node.apply(usize::MAX).unwrap();
    assert_eq!(take(&mut node, "kept").index(), node.logged());
}

#[test]
fn frozen_metadata_ignores_later_writes_and_outlives_its_origin() {
    let directory = tempfile::tempdir().unwrap();
    let live = Rocks::create(directory.path()).unwrap();
    live.write(vec![Change::Put("a1".into(), "old".into())]).unwrap();
    let frozen = live.frozen().unwrap();
    let later = vec![
        Change::DeleteRange("a".into(), "b".into()),
        Change::Put("a2".into(), "new".into()),
    ];
    live.write(later).and_then(|()| live.flush()).unwrap();
    drop(live);
    let mut keys = Vec::new();
    let scanned = frozen.scan(b"a", b"a", &mut |key, _| {
        keys.push(key.to_vec());
        true
    });
    scanned.unwrap();
    assert_eq!(
        (keys, frozen.get(b"a1").unwrap()),
        (vec![b"a1".to_vec()], Some("old".into()))
    );
    drop(frozen);
    assert_eq!(Rocks::open(directory.path()).unwrap().get(b"a1").unwrap(), None);
}
