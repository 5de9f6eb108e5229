//! The copy-on-write layers show what a disk and a database would show after the same changes, and change neither.

use bytes::Bytes;
use holdfast_storage::disk::sim::SimDisk;
use holdfast_storage::disk::{Disk, DiskFile, OpenHow};
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::meta::{Change, Meta};
use holdfast_storage::read_only::{CowDisk, CowMeta};
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
enum FileChange {
    Write(u64, Vec<u8>),
    SetLen(u64),
    Punch(u64, u64),
    Rename(&'static str),
    Remove,
}

fn file_changes() -> impl Strategy<Value = Vec<(&'static str, FileChange)>> {
    let path = || prop::sample::select(vec!["d/a", "d/b", "d/c"]);
    let change = prop_oneof![
        3 => (0..40u64, vec(1..=255u8, 1..20)).prop_map(|(offset, data)| FileChange::Write(offset, data)),
        1 => (0..60u64).prop_map(FileChange::SetLen),
        1 => (0..40u64, 1..40u64).prop_map(|(offset, len)| FileChange::Punch(offset, len)),
        1 => path().prop_map(FileChange::Rename),
        1 => Just(FileChange::Remove),
    ];
    vec((path(), change), 0..16)
}

/// Returns false if the disk refuses the change.
fn change_file(disk: &impl Disk, (path, change): &(&str, FileChange)) -> bool {
    let open = |create| disk.open(path, OpenHow { create, direct: false });
    let changed = match change {
        FileChange::Write(offset, data) => open(true).and_then(|file| file.write_at(data, *offset)),
        FileChange::SetLen(len) => open(false).and_then(|file| file.set_len(*len)),
        FileChange::Punch(offset, len) => open(false).and_then(|file| file.punch(*offset, *len)),
        FileChange::Rename(to) => disk.rename(path, to),
        FileChange::Remove => disk.remove(path),
    };
    changed.is_ok()
}

/// Returns each file's length, and its bytes from `offset` on.
fn files(disk: &impl Disk, offset: u64) -> BTreeMap<String, (u64, Vec<u8>)> {
    let mut files = BTreeMap::new();
    for name in disk.list("d").unwrap() {
        let file = disk.open(&format!("d/{name}"), OpenHow::default()).unwrap();
        let mut bytes = vec![0xff; 100];
        let len = file.read_at(&mut bytes, offset).unwrap();
        bytes.truncate(len);
        files.insert(name, (file.len().unwrap(), bytes));
    }
    files
}

fn key() -> impl Strategy<Value = Bytes> {
    vec(0..3u8, 0..3).prop_map(Bytes::from)
}

fn key_changes() -> impl Strategy<Value = Vec<Change>> {
    let range = |(one, other): (Bytes, Bytes)| Change::DeleteRange(one.clone().min(other.clone()), one.max(other));
    let change = prop_oneof![
        4 => (key(), key()).prop_map(|(key, value)| Change::Put(key, value)),
        2 => key().prop_map(Change::Delete),
        1 => (key(), key()).prop_map(range),
    ];
    vec(change, 0..16)
}

fn scan(meta: &impl Meta, prefix: &[u8], from: &[u8], limit: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut pairs = Vec::new();
    let mut each = |key: &[u8], value: &[u8]| {
        pairs.push((key.to_vec(), value.to_vec()));
        pairs.len() < limit
    };
    meta.scan(prefix, from, &mut each).unwrap();
    pairs
}

fn all_keys(meta: &impl Meta) -> Vec<(Vec<u8>, Vec<u8>)> {
    scan(meta, b"", b"", usize::MAX)
}

proptest! {
    #[test]
    fn files_change_only_in_the_layer(earlier in file_changes(), later in file_changes(), offset in 0..30u64) {
        let base = SimDisk::new();
        base.create_dir("d").unwrap();
        for change in &earlier {
            change_file(&base, change);
        }
        let before = files(&base, 0);
        let model = base.fork();
        let layer = CowDisk::new(base.clone());
        for change in &later {
            prop_assert_eq!(change_file(&layer, change), change_file(&model, change));
            prop_assert_eq!(files(&layer, offset), files(&model, offset));
        }
        prop_assert_eq!(files(&base, 0), before);
    }

    #[test]
    fn keys_change_only_in_the_layer(
        [earlier, later, after_copy] in [key_changes(), key_changes(), key_changes()],
        prefix in vec(0..3u8, 0..2),
        rest in key(),
        limit in 1..8usize,
    ) {
        let base = SimMeta::new();
        base.write(earlier).unwrap();
        let before = all_keys(&base);
        let model = base.fork();
        let layer = CowMeta::new(base.clone());
        layer.write(later.clone()).unwrap();
        model.write(later).unwrap();
        let from = [&prefix[..], &rest[..]].concat();
        prop_assert_eq!(scan(&layer, &prefix, &from, limit), scan(&model, &prefix, &from, limit));
        prop_assert_eq!(layer.get(&rest).unwrap(), model.get(&rest).unwrap());

        layer.save_copy().unwrap();
        layer.write(after_copy).unwrap();
        let copy = layer.open_copy().unwrap().unwrap();
        prop_assert_eq!(all_keys(&copy), all_keys(&model));
        copy.remove_copy().unwrap();
        prop_assert!(layer.open_copy().unwrap().is_none() && base.open_copy().unwrap().is_none());
        prop_assert_eq!(all_keys(&base), before);
    }
}
