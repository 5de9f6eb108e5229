//! Tests a replica's answers to checks.

use crate::model::{at, build};
use crate::node::Node;
use bytes::Bytes;
use holdfast_storage::data::sums::DAMAGED;
use holdfast_storage::disk::Disk;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::disk::sim::SimDisk;
use holdfast_storage::integrity::check::{Found, Part};
use holdfast_storage::log::effects::{CheckPart, Effect};
use holdfast_storage::meta::key;
use holdfast_storage::types::{BLOCK, Ino};
use std::os::unix::fs::FileExt as _;

const FILE: Ino = Ino(2);

/// A real disk reads the next part while the previous one is hashed. The answers must be the same as without reading
/// ahead, and a write between two checks must show in the second.
#[test]
fn parts_that_are_read_ahead_are_what_they_are_at_their_entries() {
    let directory = tempfile::tempdir().expect("a folder");
    let disk = RealDisk::open(directory.path()).expect("opens");
    let ahead = answers(Node::format(disk, at(0)));
    let one_by_one = answers(Node::format(SimDisk::new(), at(0)));
    assert_eq!(ahead, one_by_one);
    let [first, again, _, changed, _] = &ahead[..] else {
        panic!("five answers");
    };
    assert_eq!(first, again);
    assert_ne!(first, changed);
}

fn answers<D: Disk>(mut node: Node<D>) -> Vec<Found> {
    node.make_file(at(1), 2 * BLOCK);
    let check = |node: &mut Node<D>, ino, offset| {
        let part = CheckPart::Data {
            ino,
            offset,
            len: BLOCK,
        };
        node.sequence(vec![Effect::Check { id: 5, part }]);
    };
    check(&mut node, FILE, 0);
    check(&mut node, FILE, 0);
    check(&mut node, FILE, BLOCK);
    let write = build::write(FILE, 5, vec![8; 9]);
    node.propose(at(2), &write).expect("writes");
    check(&mut node, FILE, 0);
    check(&mut node, Ino(99), 0);
    node.append().expect("appends");
    let found = node
        .apply(usize::MAX)
        .expect("applies")
        .into_iter()
        .map(|part| part.found);
    found.collect::<Result<_, _>>().expect("all are found")
}

/// The checks need more reads than the store keeps in flight at once. The file has holes, and one part has no data at
/// all.
#[test]
fn damage_shows_in_its_own_part_and_block() {
    const PART: u64 = 4 << 20;
    let directory = tempfile::tempdir().expect("a folder");
    let mut node = Node::format(RealDisk::open(directory.path()).expect("opens"), at(0));
    node.make_file(at(1), BLOCK);
    let written = (0..40).filter(|mib| !(8..14).contains(mib));
    for offset in written.map(|mib| (mib << 20) + BLOCK) {
        let write = build::write(FILE, offset, vec![8; 20 * BLOCK as usize]);
        node.propose(at(2), &write).expect("writes");
    }
    node.apply_all();
    let corrupt = [1, 7 * 256 + 20, 14 * 256 + 16, 14 * 256 + 17, 39 * 256 + 5];
    let path = directory.path().join(holdfast_storage::data::path(FILE));
    let file = std::fs::File::options().write(true).open(path).expect("opens");
    for block in corrupt {
        file.write_all_at(b"x", block * BLOCK + 9).expect("writes");
    }
    for offset in (0..10).map(|part| part * PART) {
        let (ino, len) = (FILE, PART);
        let part = CheckPart::Data { ino, offset, len };
        node.sequence(vec![Effect::Check { id: offset, part }]);
    }
    node.append().expect("appends");
    let damaged = |part: Part| {
        let blocks = (part.id / BLOCK..).zip(part.found.expect("found").sums);
        blocks.filter(|(_, sum)| *sum == DAMAGED).map(|(block, _)| block)
    };
    let parts = node.apply(usize::MAX).expect("applies");
    assert_eq!(parts.into_iter().flat_map(damaged).collect::<Vec<_>>(), corrupt);
}

#[test]
fn a_few_keys_are_answered_one_by_one() {
    let mut node = Node::format(SimDisk::new(), at(0));
    node.make_file(at(1), BLOCK);
    let mut ask = |limit| {
        let part = CheckPart::Meta {
            from: Bytes::new(),
            limit,
        };
        node.check(part).found.expect("found")
    };
    let few = ask(holdfast_storage::integrity::check::LISTED);
    assert_eq!(few.keys.len() as u64, few.count);
    assert!(few.keys.iter().any(|(of, _)| *of == key::inode(FILE)));
    assert!(ask(holdfast_storage::integrity::check::LISTED + 1).keys.is_empty());
}
