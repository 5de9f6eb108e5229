//! Corruption in the metadata database is remembered, and a resync repairs it wherever it lies.

use crate::model::ops;
use crate::node::script::{Step, steps};
use crate::node::{Node, identity, look};
use crate::store_copy::{Alive, joint_at, life, pass};
use bytes::Bytes;
use holdfast_storage::disk::Disk as _;
use holdfast_storage::error::StoreError;
use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::meta::{Change, Meta};
use holdfast_storage::resync::{Source, Target, history};
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::LogIndex;
use proptest::prelude::*;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

const NEVER: u64 = 1 << 60;

/// Corrupts all keys of one kind, and resyncs the store with a crash after each of these numbers of disk calls.
fn repair(before: &[Step], missed: &[Step], kind: u8, crashes: &[u64], seed: u64) {
    let Node { disk, meta, .. } = life(before).node;
    let mut source = life(before);
    source.run(missed).unwrap();
    source.settle().unwrap();
    source.node.checkpoint().unwrap();
    let own_history = history(&meta).unwrap();
    meta.corrupt(Bytes::from(vec![kind])..Bytes::from(vec![kind + 1]));
    assert!(meta.get(&[kind]).is_err());

    let checkpoint = source.node.logged();
    let joint = joint_at(checkpoint, checkpoint);
    let reader = Source::with_pieces_of(source.node.store.clone(), 7);
    let mut resync = || -> Result<Identity, StoreError> {
        let identity = Identity::read(&disk)?.expect("it is formatted");
        let (store, reserve) = (disk.clone(), Some(1 << 20));
        let mut target = Target::begin(
            store,
            meta.clone(),
            &identity,
            true,
            reserve,
            own_history,
            &mut |_, _| {},
        )?;
        if identity.joined == LogIndex::ZERO {
            assert_eq!(target.history()?, own_history);
        }
        pass(&mut target, &reader, &mut Alive::idle(&mut source), &mut { u32::MAX })?;
        target.finish(&identity, [8; 16], joint)
    };
    for (calls, attempt) in crashes.iter().zip(0..) {
        disk.fail_after(*calls);
        drop(resync());
        disk.crash(seed + attempt);
        meta.crash(seed / 3 + attempt);
    }
    disk.fail_after(NEVER);
    let identity = resync().unwrap();

    assert_eq!(meta.corruption(), None);
    let node = Node::open_as(disk, meta, identity).unwrap();
    let model = &source.models[checkpoint.0 as usize];
    assert_eq!(look::tree(&node.store, &model.orphans()).unwrap(), model.tree());
    for directory in 0..=u8::MAX {
        for name in node.disk.list(&format!("data/{directory:02x}")).unwrap() {
            let ino = holdfast_storage::types::Ino(u64::from_str_radix(&name, 16).unwrap());
            assert!(node.store.inode(ino).is_ok(), "the data file {name} has no inode");
        }
    }
}

proptest! {
    #![proptest_config(crate::model::config(100, "tests/regressions/store_corrupt_metadata.txt"))]

    #[test]
    fn a_resync_repairs_any_corrupt_keys(
        before in steps(ops::op(), 40),
        missed in steps(ops::op(), 20),
        kind in prop::sample::select(&b"bcdimz"[..]),
        crashes in prop::collection::vec(0..80_u64, 0..3),
        seed in 0..1_000_000_u64,
    ) {
        repair(&before, &missed, kind, &crashes, seed);
    }
}

#[test]
fn the_committed_entries_are_known_after_the_ancestry_is_lost() {
    let mut node = life(&[]).node;
    node.make_file(crate::model::at(1), 64 * 4096);
    node.apply_all();
    node.checkpoint().unwrap();
    let (committed, Node { disk, meta, .. }) = (node.logged(), node);
    meta.corrupt(Bytes::from_static(b"z")..Bytes::from_static(b"zz"));
    let target = Target::begin(disk, meta, &identity(), true, None, 0, &mut |_, _| {}).unwrap();
    assert_eq!(target.ancestry().unwrap().tip().unwrap().last, committed);
    // The checksums come from the data files, so no data has to be fetched.
    assert!(target.size().unwrap().bytes >= 64 * 4096);
}

/// Creates a database, and overwrites the start of each file whose name contains `part`.
fn create_corrupt(directory: &Path, part: &str) {
    let meta = Rocks::create(directory).unwrap();
    let pair = |number: u32| Change::Put(format!("i{number}").into(), format!("value {number}").into());
    meta.write((0..5000).map(pair).collect()).unwrap();
    meta.flush().unwrap();
    drop(meta);
    for entry in std::fs::read_dir(directory).unwrap().map(Result::unwrap) {
        if entry.file_name().to_str().unwrap().contains(part) {
            let file = std::fs::File::options().write(true).open(entry.path()).unwrap();
            file.write_all_at(b"rotten", 10).unwrap();
        }
    }
}

#[test]
fn corruption_is_remembered_until_the_database_is_reset() {
    let directory = tempfile::tempdir().unwrap();
    create_corrupt(directory.path(), ".sst");
    let meta = Rocks::open(directory.path()).unwrap();
    assert_eq!(meta.corruption(), None);
    assert!(meta.scan(b"", b"", &mut |_, _| true).is_err());
    drop(meta);

    let meta = Rocks::open(directory.path()).unwrap();
    assert!(meta.corruption().is_some());
    meta.save_copy().unwrap();
    let meta = meta.reset().unwrap();
    assert_eq!((meta.corruption(), meta.get(b"i999").unwrap()), (None, None));
    assert!(meta.open_copy().unwrap().unwrap().get(b"i999").unwrap().is_some());
    assert_eq!(Rocks::corruption_in(directory.path()), None);
}

#[test]
fn only_a_resync_replaces_a_database_that_does_not_open() {
    let directory = tempfile::tempdir().unwrap();
    create_corrupt(directory.path(), "MANIFEST");
    assert!(Rocks::open(directory.path()).is_err() && Rocks::create(directory.path()).is_err());
    assert!(Rocks::corruption_in(directory.path()).is_some());
    let replaced = Rocks::create_for_resync(directory.path()).unwrap();
    assert!(replaced.corruption().is_some());
}

#[test]
fn a_database_without_its_list_of_files_is_corrupt() {
    for lost in ["CURRENT", "MANIFEST"] {
        let directory = tempfile::tempdir().unwrap();
        drop(Rocks::create(directory.path()).unwrap());
        for entry in std::fs::read_dir(directory.path()).unwrap().map(Result::unwrap) {
            if entry.file_name().to_str().unwrap().starts_with(lost) {
                std::fs::remove_file(entry.path()).unwrap();
            }
        }
        assert!(Rocks::open(directory.path()).is_err());
        let replaced = Rocks::create_for_resync(directory.path()).unwrap();
        assert!(replaced.corruption().is_some());
    }
}

#[test]
fn a_database_that_is_in_use_is_not_corrupt() {
    let directory = tempfile::tempdir().unwrap();
    let _in_use = Rocks::create(directory.path()).unwrap();
    assert!(Rocks::open(directory.path()).is_err());
    assert_eq!(Rocks::corruption_in(directory.path()), None);
}
