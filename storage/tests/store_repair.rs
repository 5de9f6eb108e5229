//! Every kind of damage is repaired with the data of intact replicas and never with anything else, even during
//! concurrent changes and across crashes.

use crate::model::{at, build, ops};
use crate::node::Node;
use crate::node::script::{Life, Step, steps};
use bytes::Bytes;
use holdfast_storage::data;
use holdfast_storage::data::sums::{self, Sum};
use holdfast_storage::disk::sim::SimDisk;
use holdfast_storage::integrity::check::Found;
use holdfast_storage::integrity::repair::{self, Block, Key, RepairOutcome, Since, State};
use holdfast_storage::integrity::scrub;
use holdfast_storage::log::effects::CheckPart;
use holdfast_storage::meta::{Change, Meta, digest, key};
use holdfast_storage::plan::op::Op;
use holdfast_storage::store::checkpoint;
use holdfast_storage::types::{BLOCK, Ino, LogIndex};
use proptest::prelude::*;

const FILE: Ino = Ino(2);
const BLOCKS: u64 = 6;

type Replica = Node<SimDisk>;

fn write(offset: u64, len: usize, byte: u8) -> Op {
    build::write(FILE, offset, vec![byte; len])
}

/// Returns a replica with one file whose last block is partial.
fn with_file() -> Replica {
    let mut node = Node::format(SimDisk::new(), at(0));
    node.make_file(at(1), BLOCKS * BLOCK - 1000);
    node.apply_all();
    node.checkpoint().expect("checkpoints");
    node
}

fn twice() -> (Replica, Replica) {
    (with_file(), with_file())
}

/// Applies the same operations to both replicas, and then checks the file. Returns the check's index and both answers.
fn on_both(sound: &mut Replica, other: &mut Replica, ops: &[Op]) -> (LogIndex, Found, Found) {
    let mut found = Vec::new();
    let mut index = LogIndex::ZERO;
    for node in [sound, other] {
        for op in ops {
            node.propose(at(2), op).expect("is done");
        }
        let part = CheckPart::Data {
            ino: FILE,
            offset: 0,
            len: 4 << 20,
        };
        let part = node.check(part);
        index = part.index;
        found.push(part.found.expect("found"));
    }
    let other = found.pop().expect("two");
    (index, found.pop().expect("two"), other)
}

/// Compares the two answers as the active node would, and repairs the blocks that differ on `other`.
fn repair_all(sound: &Replica, other: &mut Replica, index: LogIndex, is: &Found, was: &Found) -> Vec<RepairOutcome> {
    let longest = is.sums.len().max(was.sums.len());
    let at = |found: &Found, number: usize| found.sums.get(number).copied().unwrap_or(sums::HOLE);
    let differ = (0..longest).filter(|number| at(is, *number) != at(was, *number));
    let blocks: Vec<Block> = differ
        .map(|number| block(sound, number as u64, at(is, number)))
        .collect();
    repair(other, index, &blocks)
}

/// Fetches a block from the intact replica. The data is empty if that replica no longer has the requested content.
fn block(sound: &Replica, number: u64, is: Sum) -> Block {
    let data = repair::block(&sound.store, FILE, number, is).expect("reads");
    let data = if is == sums::HOLE { None } else { data };
    Block {
        ino: FILE,
        number,
        is,
        data: data.unwrap_or_default(),
        by_one: false,
    }
}

fn repair(other: &mut Replica, as_of: LogIndex, blocks: &[Block]) -> Vec<RepairOutcome> {
    let blocks: Vec<Block> = blocks
        .iter()
        .filter(|block| block.is == sums::HOLE || !block.data.is_empty())
        .cloned()
        .collect();
    let since = Since::read(&other.log.reader(), as_of, other.store.applied()).expect("reads");
    let Some(since) = since else {
        return vec![RepairOutcome::Changed; blocks.len()];
    };
    other
        .applier
        .repair_blocks(&blocks, &since)
        .expect("the metadata store works")
}

fn repair_keys(node: &mut Replica, keys: &[Key]) -> Vec<RepairOutcome> {
    let outcomes = node.applier.repair_keys(keys, &Since::default());
    outcomes.expect("the metadata store works")
}

fn digest(node: &Replica) -> Option<Bytes> {
    // The stored value is the digest followed by the applied index. Only the digest is returned.
    let value = node.meta.get(b"z digest").expect("reads")?;
    assert_eq!(
        digest::verify(&node.meta).expect("reads"),
        None,
        "it is what the store holds"
    );
    Some(value.slice(..16))
}

fn content(node: &Replica) -> Bytes {
    node.store.read(FILE, 0, 1 << 20).expect("reads")
}

fn corrupt(node: &Replica, block: u64) {
    node.disk
        .corrupt(&data::path(FILE), block * BLOCK + 5)
        .expect("is there");
}

#[test]
fn a_corrupt_block_is_found_and_gets_its_bytes_back() {
    let (sound, mut other) = twice();
    corrupt(&other, 2);
    corrupt(&other, BLOCKS - 1);
    let mut suspects = Vec::new();
    let (mut from, mut bytes) = (Bytes::new(), 0);
    loop {
        let step = scrub::step(&other.store, &from).expect("reads");
        suspects.extend(step.suspects);
        bytes += step.bytes;
        match step.next {
            Some(next) => from = next,
            None => break,
        }
    }
    assert_eq!(suspects, [(FILE, 2), (FILE, BLOCKS - 1)]);
    assert_eq!(bytes, BLOCKS * BLOCK);
    for (ino, number) in suspects {
        let State::Corrupt(sum) = other.applier.look(ino, number).expect("looks") else {
            panic!("block {number} is rotten");
        };
        let repaired = [block(&sound, number, sum)];
        assert_eq!(ino, FILE);
        assert_eq!(
            repair(&mut other, LogIndex::ZERO.next(), &repaired),
            [RepairOutcome::Done]
        );
        assert_eq!(
            repair(&mut other, LogIndex::ZERO.next(), &repaired),
            [RepairOutcome::Sound]
        );
        assert_eq!(other.applier.look(ino, number).expect("looks"), State::Sound);
    }
    assert_eq!(content(&other), content(&sound));
    // The repaired data file does not extend beyond the end of the file.
    let before = sound.disk.clone();
    let len = |disk: &SimDisk| {
        use holdfast_storage::disk::{Disk, DiskFile, OpenHow};
        disk.open(&data::path(FILE), OpenHow::default())
            .and_then(|file| file.len())
            .expect("says")
    };
    assert_eq!(len(&other.disk), len(&before));
}

/// After a partial write to a corrupt block, only the peers know its correct content, as of one log index.
#[test]
fn a_damaged_block_is_repaired_with_what_the_others_had_at_that_index() {
    let (mut sound, mut other) = twice();
    corrupt(&other, 1);
    let (index, is, was) = on_both(&mut sound, &mut other, &[write(BLOCK + 100, 50, 9)]);
    assert_eq!(other.applier.look(FILE, 1).expect("looks"), State::Damaged);
    assert_eq!(was.sums[1], sums::DAMAGED);
    assert_eq!(repair_all(&sound, &mut other, index, &is, &was), [RepairOutcome::Done]);
    assert_eq!(content(&other), content(&sound));
}

/// One peer alone cannot override a locally stored checksum, because that peer's data may be the wrong one.
#[test]
fn what_one_other_has_repairs_only_what_is_known_no_more() {
    let (mut sound, mut other) = twice();
    let (mut wrong, _) = twice();
    let (index, is, _) = on_both(&mut wrong, &mut sound, &[write(BLOCK, BLOCK as usize, 9)]);
    corrupt(&other, 1);
    let alone = Block {
        by_one: true,
        ..block(&wrong, 1, is.sums[1])
    };
    assert_eq!(
        repair(&mut other, LogIndex::ZERO.next(), &[alone]),
        [RepairOutcome::Changed]
    );
    assert!(matches!(other.applier.look(FILE, 1).expect("looks"), State::Corrupt(_)));
    // A partial write makes the block damaged. Its checksum is then lost, so one intact peer is enough.
    let (mut sound, _) = twice();
    let (index_too, is, was) = on_both(&mut sound, &mut other, &[write(BLOCK + 100, 50, 9)]);
    assert_eq!((index, was.sums[1]), (index_too, sums::DAMAGED));
    let alone = Block {
        by_one: true,
        ..block(&sound, 1, is.sums[1])
    };
    assert_eq!(repair(&mut other, index_too, &[alone]), [RepairOutcome::Done]);
    assert_eq!(content(&other), content(&sound));
}

#[test]
fn what_was_changed_since_is_not_repaired_with_old_bytes() {
    let (mut sound, mut other) = twice();
    corrupt(&other, 1);
    let (index, is, was) = on_both(&mut sound, &mut other, &[write(BLOCK + 100, 50, 9)]);
    assert_eq!(was.sums[1], sums::DAMAGED);
    let old = [block(&sound, 1, is.sums[1])];
    let as_of = index;
    let (index, is, was) = on_both(&mut sound, &mut other, &[write(BLOCK + 300, 50, 8)]);
    assert_eq!(repair(&mut other, as_of, &old), [RepairOutcome::Changed]);
    assert_eq!(other.applier.look(FILE, 1).expect("looks"), State::Damaged);
    // A comparison at an index that this replica has not reached is refused too.
    assert_eq!(repair(&mut other, LogIndex(1 << 40), &old), [RepairOutcome::Changed]);
    // The old data is still refused after a restart.
    checkpoint::run(&other.store).expect("checkpoints");
    let mut other = Node::open(other.disk.clone(), other.meta.clone()).expect("opens");
    assert_eq!(repair(&mut other, as_of, &old), [RepairOutcome::Changed]);
    assert_eq!(repair_all(&sound, &mut other, index, &is, &was), [RepairOutcome::Done]);
    assert_eq!(content(&other), content(&sound));
}

/// This replica requests a block and then applies a change to it. A peer that lags behind still supplies the old data.
#[test]
fn bytes_that_were_asked_for_before_a_change_are_too_late() {
    let whole = write(2 * BLOCK, BLOCK as usize, 9);
    let part = write(2 * BLOCK + 100, 50, 9);
    let hole = build::punch(FILE, 2 * BLOCK, BLOCK);
    let size = |size| build::truncate(FILE, size);
    for changes in [
        vec![whole],
        vec![part],
        vec![hole],
        vec![size(2 * BLOCK + 5)],
        vec![size(BLOCK), size(BLOCKS * BLOCK)],
    ] {
        let (mut sound, mut other) = twice();
        corrupt(&other, 2);
        let State::Corrupt(sum) = other.applier.look(FILE, 2).expect("looks") else {
            panic!("it is rotten");
        };
        let asked = block(&sound, 2, sum);
        let repaired = |other: &mut Replica| {
            let repaired = other
                .applier
                .repair_blocks(std::slice::from_ref(&asked), &Since::anything());
            repaired.expect("the metadata store works")
        };
        let (index, is, was) = on_both(&mut sound, &mut other, &changes);
        let outcome = repaired(&mut other);
        assert!(
            matches!(outcome[..], [RepairOutcome::Changed | RepairOutcome::Sound]),
            "{changes:?}: {outcome:?}"
        );
        repair_all(&sound, &mut other, index, &is, &was);
        assert_eq!(content(&other), content(&sound), "{changes:?}");
        corrupt(&sound, 0);
        let mut sound = sound;
        let State::Corrupt(sum) = sound.applier.look(FILE, 0).expect("looks") else {
            panic!("it is rotten");
        };
        let same = block(&other, 0, sum);
        let repaired = sound.applier.repair_blocks(&[same], &Since::anything());
        assert_eq!(
            repaired.expect("works"),
            [RepairOutcome::Done],
            "what nothing changed is mended"
        );
        assert_eq!(content(&other), content(&sound));
    }
}

/// When a replica that missed a truncation is repaired, it keeps no data beyond the file's correct end.
#[test]
fn a_file_whose_size_is_repaired_ends_there() {
    let (mut sound, mut other) = twice();
    let size = |size| build::truncate(FILE, size);
    sound.propose(at(2), &size(2 * BLOCK + 5)).expect("is done");
    sound.apply_all();
    other.sequence(Vec::new());
    other.apply_all();
    let key = key::inode(FILE);
    let value = sound.store.meta.get(&key).expect("reads");
    assert_eq!(repair_keys(&mut other, &[Key { key, value }]), [RepairOutcome::Done]);
    let (index, is, was) = on_both(&mut sound, &mut other, &[]);
    repair_all(&sound, &mut other, index, &is, &was);
    assert_eq!(digest(&other), digest(&sound));
    on_both(&mut sound, &mut other, &[size(BLOCKS * BLOCK)]);
    assert_eq!(content(&other), content(&sound));
    assert_eq!(digest(&other), digest(&sound));
}

/// A repair does not restore data or names that were removed after the comparison.
#[test]
fn what_is_gone_since_stays_gone() {
    let (mut sound, other) = twice();
    let hole = Change::Put(key::sums(FILE, 0), Bytes::new());
    other.store.meta.write(vec![hole]).expect("writes");
    let mut other = Node::open(other.disk.clone(), other.meta.clone()).expect("opens");
    let (as_of, is, was) = on_both(&mut sound, &mut other, &[]);
    assert_ne!(is.sums, was.sums);
    let blocks: Vec<Block> = (0..BLOCKS)
        .map(|number| block(&sound, number, is.sums[number as usize]))
        .collect();
    let cut = build::truncate(FILE, BLOCK);
    on_both(&mut sound, &mut other, &[cut]);
    let repaired = repair(&mut other, as_of, &blocks);
    assert_eq!(repaired[0], RepairOutcome::Done);
    assert!(
        repaired[1..].iter().all(|repaired| *repaired == RepairOutcome::Changed),
        "{repaired:?}"
    );
    let key = key::dirent(Ino::ROOT, b"a");
    let value = sound.store.meta.get(&key).expect("reads");
    other.meta.write(vec![Change::Delete(key.clone())]).expect("writes");
    let unlink = Op::Unlink {
        parent: Ino::ROOT,
        name: "a".into(),
        caller: build::SUPERUSER,
    };
    sound.propose(at(3), &unlink).expect("unlinks");
    let effects =
        holdfast_storage::log::effects::Entry::decode(LogIndex::ZERO, &sound.waiting[0].data).expect("decodes");
    other.sequence(effects.effects);
    sound.apply_all();
    other.apply_all();
    let since = Since::read(&other.log.reader(), as_of, other.store.applied()).expect("reads");
    let stale = Key { key, value };
    let repaired = other
        .applier
        .repair_keys(&[stale], &since.expect("not too much"))
        .expect("looks");
    assert_eq!(repaired, [RepairOutcome::Changed]);
}

/// The block has the peers' data but a different checksum, as after a crash in the middle of a repair.
#[test]
fn a_crash_between_bytes_and_checksum_is_repaired_like_anything_else() {
    let (mut sound, other) = twice();
    let key = key::sums(FILE, 0);
    let mut group = sound.meta.get(&key).expect("reads").expect("is there").to_vec();
    group[16..32].fill(9);
    other.meta.write(vec![Change::Put(key, group.into())]).expect("writes");
    let mut other = Node::open(other.disk.clone(), other.meta.clone()).expect("opens");
    let (index, is, was) = on_both(&mut sound, &mut other, &[]);
    assert_eq!(was.sums[1], sums::DAMAGED);
    assert_eq!(repair_all(&sound, &mut other, index, &is, &was), [RepairOutcome::Done]);
    assert_eq!(content(&other), content(&sound));
}

/// The replica has wrong data with matching checksums, as a software bug would leave it.
#[test]
fn a_replica_that_differs_takes_what_the_others_have() {
    let (mut sound, mut other) = twice();
    other.propose(at(2), &write(2 * BLOCK, 10, 99)).expect("writes");
    other.propose(at(2), &write(0, BLOCK as usize, 98)).expect("writes");
    for _ in 0..2 {
        sound.sequence(Vec::new());
    }
    let (index, is, was) = on_both(&mut sound, &mut other, &[]);
    assert!(!was.is_damaged());
    assert_eq!(
        repair_all(&sound, &mut other, index, &is, &was),
        [RepairOutcome::Done; 2]
    );
    assert_eq!(content(&other), content(&sound));
}

#[test]
fn keys_become_what_the_others_have() {
    let mut node = with_file();
    let key = key::inode(FILE);
    let right = node.store.meta.get(&key).expect("reads").expect("is there");
    let before = digest(&node);
    for was in [Some(Bytes::from_static(b"wrong")), None] {
        let change = match was {
            Some(wrong) => Change::Put(key.clone(), wrong),
            None => Change::Delete(key.clone()),
        };
        node.store.meta.write(vec![change]).expect("writes");
        let mismatch = digest::verify(&node.meta)
            .expect("reads")
            .expect("was changed beside it");
        node.applier.correct_digest(mismatch).expect("writes");
        let repair = [Key {
            key: key.clone(),
            value: Some(right.clone()),
        }];
        assert_eq!(repair_keys(&mut node, &repair), [RepairOutcome::Done]);
        assert_eq!(node.store.inode(FILE).expect("is there").size, BLOCKS * BLOCK - 1000);
        assert_eq!(repair_keys(&mut node, &repair), [RepairOutcome::Sound]);
        assert_eq!(digest(&node), before);
    }
    let own = Key {
        key: Bytes::from_static(key::APPLIED),
        value: None,
    };
    assert_eq!(repair_keys(&mut node, &[own]), [RepairOutcome::Changed]);
}

/// When a repair deletes an inode that only this replica has, nothing else would ever remove its data.
#[test]
fn an_inode_that_goes_takes_its_data_along() {
    let mut node = with_file();
    let gone = [Key {
        key: key::inode(FILE),
        value: None,
    }];
    assert_eq!(repair_keys(&mut node, &gone), [RepairOutcome::Done]);
    assert_eq!(node.store.meta.get(&key::sums(FILE, 0)).expect("reads"), None);
    use holdfast_storage::disk::{Disk, OpenHow};
    assert!(node.disk.open(&data::path(FILE), OpenHow::default()).is_err());
    assert!(digest(&node).is_some());
}

/// An event that happens to the replica under test.
#[derive(Clone, Debug)]
enum Event {
    Op(Op),
    Corrupt(u64),
    Repair,
    /// Repairs with the answers of the previous check, which may be outdated.
    RepairLate,
    Checkpoint,
    Crash(u64),
}

fn event() -> impl Strategy<Value = Event> {
    let len = BLOCKS * BLOCK;
    let op = prop_oneof![
        (0..len, 1..9000usize, any::<u8>()).prop_map(move |(offset, len, byte)| write(offset, len, byte)),
        (0..BLOCKS).prop_map(|block| write(block * BLOCK, BLOCK as usize, 3)),
        (0..BLOCKS).prop_map(|block| write(block * BLOCK, BLOCK as usize, 0)),
        (0..len, 1..9000u64).prop_map(|(offset, len)| build::punch(FILE, offset, len)),
        (0..2 * len).prop_map(|size| build::truncate(FILE, size)),
    ];
    prop_oneof![
        4 => op.prop_map(Event::Op),
        3 => (0..BLOCKS).prop_map(Event::Corrupt),
        3 => Just(Event::Repair),
        1 => Just(Event::RepairLate),
        1 => Just(Event::Checkpoint),
        1 => any::<u64>().prop_map(Event::Crash),
    ]
}

proptest! {
    #![proptest_config(crate::model::config(150, "tests/regressions/store_repair.txt"))]

    /// After any corruption, changes, late repairs and crashes, every readable block equals the intact replica's. After
    /// a final repair, the whole file does.
    #[test]
    fn repair_never_makes_anything_else_of_a_file(events in prop::collection::vec(event(), 1..40)) {
        let (mut sound, mut other) = twice();
        let mut late = None;
        let mut repair_as_of = |sound: &mut Replica, other: &mut Replica, use_late: bool| {
            let now = on_both(sound, other, &[]);
            let used = if use_late { late.take().unwrap_or_else(|| now.clone()) } else { now.clone() };
            late = Some(now);
            repair_all(sound, other, used.0, &used.1, &used.2)
        };
        for event in &events {
            match event {
                Event::Op(op) => {
                    on_both(&mut sound, &mut other, std::slice::from_ref(op));
                }
                Event::Corrupt(block) => drop(other.disk.corrupt(&data::path(FILE), block * BLOCK + 5)),
                Event::Repair => drop(repair_as_of(&mut sound, &mut other, false)),
                Event::RepairLate => drop(repair_as_of(&mut sound, &mut other, true)),
                Event::Checkpoint => {
                    checkpoint::run(&other.store).expect("checkpoints");
                }
                // Redo treats a checksum mismatch as a torn write and not as corruption, so repair before crashing.
                Event::Crash(seed) => {
                    repair_as_of(&mut sound, &mut other, false);
                    other.disk.crash(*seed);
                    other.meta.crash(*seed);
                    other = Node::open(other.disk.clone(), other.meta.clone()).expect("opens");
                    other.apply(usize::MAX).expect("redoes");
                }
            }
            let (size, right) = (sound.store.inode(FILE).expect("is there").size, content(&sound));
            for block in 0..size.div_ceil(BLOCK) {
                if let Ok(read) = other.store.read(FILE, block * BLOCK, BLOCK as usize) {
                    let at = (block * BLOCK) as usize;
                    prop_assert_eq!(&read[..], &right[at..at + read.len()], "block {} after {:?}", block, event);
                }
            }
        }
        repair_as_of(&mut sound, &mut other, false);
        prop_assert_eq!(content(&other), content(&sound));
        prop_assert_eq!(digest(&other), digest(&sound));
    }
}

proptest! {
    #![proptest_config(crate::model::config(40, "tests/regressions/store_repair.txt"))]

    /// On an intact store, a scrub between any two steps reports no block that the apply thread confirms as corrupt.
    #[test]
    fn a_scrub_finds_nothing_where_nothing_is(all in steps(ops::op(), 60)) {
        let mut life = Life::begin(SimDisk::new());
        for step in &all {
            if matches!(step, Step::Checkpoint) {
                continue;
            }
            life.step(step).expect("nothing fails here");
            let found = scrub::step(&life.node.store, b"").expect("reads");
            prop_assert_eq!(found.damaged, []);
            for (ino, number) in found.suspects {
                prop_assert_eq!(life.node.applier.look(ino, number).expect("looks"), State::Sound);
            }
        }
    }
}
