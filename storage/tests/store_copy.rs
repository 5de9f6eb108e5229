//! A replica that is resynced from a running source equals that source once it has caught up with the log. This holds
//! whatever the target held before, and wherever the resync was interrupted or the target crashed.

use crate::model::{build, ops};
use crate::node::script::{Life, Step, borders, steps};
use crate::node::{Node, identity, look};
use holdfast_storage::data::sums::DAMAGED;
use holdfast_storage::disk::sim::SimDisk;
use holdfast_storage::disk::{Disk, DiskFile, OpenHow};
use holdfast_storage::error::StoreError;
use holdfast_storage::integrity::repair::Since;
use holdfast_storage::log::HardState;
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::open;
use holdfast_storage::resync::{self, Joint, Source, Target};
use holdfast_storage::store::checkpoint;
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::{LogIndex, Term};
use proptest::prelude::*;
use std::sync::Arc;
use std::time::Duration;

const TERM: Term = Term(3);
const LEADER: u64 = 1;

/// Returns the end of a resync whose source reports no ancestry.
pub(crate) fn joint_at(checkpoint: LogIndex, joined: LogIndex) -> Joint {
    Joint {
        checkpoint,
        checkpoint_term: TERM,
        joined,
        term: TERM,
        leader: LEADER,
        source_tip: None,
        before_tip: None,
    }
}

/// The running source, which performs one step of `during` for each request of the target.
pub(crate) struct Alive<'l, 's> {
    pub(crate) life: &'l mut Life<SimDisk>,
    pub(crate) during: &'s [Step],
}

impl<'l> Alive<'l, '_> {
    /// Returns a source that makes no changes during the resync.
    pub(crate) fn idle(life: &'l mut Life<SimDisk>) -> Self {
        Self { life, during: &[] }
    }

    fn go_on(&mut self) {
        if let Some((step, rest)) = self.during.split_first() {
            self.during = rest;
            self.life.step(step).expect("nothing fails on the source");
        }
    }
}

/// Makes one pass over all keys. Returns false if the number of requests in `questions` is used up first.
pub(crate) fn pass(
    target: &mut Target<SimDisk, SimMeta>,
    source: &Source<SimDisk, SimMeta>,
    alive: &mut Alive<'_, '_>,
    questions: &mut u32,
) -> Result<bool, StoreError> {
    let mut ask = |alive: &mut Alive<'_, '_>| {
        alive.go_on();
        *questions = questions.saturating_sub(1);
        *questions > 0
    };
    let mut from = bytes::Bytes::new();
    loop {
        if !ask(alive) {
            return Ok(false);
        }
        let piece = source.piece(&from)?;
        if !target.has(&piece)? {
            let mut at = Some(piece.from.clone());
            while let Some(begin) = at {
                if !ask(alive) {
                    return Ok(false);
                }
                let (pairs, next) = source.keys(&begin, &piece.to)?;
                let wanted = target.take(&begin, next.as_deref().unwrap_or(&piece.to), pairs)?;
                for wanted in wanted {
                    if !ask(alive) {
                        return Ok(false);
                    }
                    target.put(&source.blocks(wanted.ino, wanted.blocks, &Since::default())?)?;
                }
                target.settled();
                at = next;
            }
        }
        if piece.to.is_empty() {
            return Ok(true);
        }
        from = piece.to;
    }
}

#[derive(Debug, Default)]
struct Fate {
    piece_keys: usize,
    /// For each pass, the number of requests after which the connection breaks. `crashes` has, for each attempt, the
    /// number of disk calls after which the target crashes.
    breaks: Vec<u32>,
    crashes: Vec<u64>,
    sound: bool,
    seed: u64,
}

/// Repeats the resync until it completes, and returns the reopened target.
fn copy_all(alive: &mut Alive<'_, '_>, target: Node<SimDisk>, fate: &Fate) -> Node<SimDisk> {
    let Node { disk, meta, log, .. } = target;
    drop(log);
    let mut had = resync::history(&meta).expect("reads");
    let (mut breaks, mut crashes) = (fate.breaks.iter(), fate.crashes.iter());
    for attempt in 0.. {
        disk.fail_after(crashes.next().copied().unwrap_or(1 << 60));
        // After a crash, the checksums are no longer known to match the data files.
        let sound = fate.sound && attempt == 0;
        match try_copy(alive, &disk, &meta, (fate, sound, had), &mut breaks) {
            Ok(identity) => {
                disk.fail_after(1 << 60);
                return Node::open_as(disk, meta, identity).expect("opens");
            }
            Err(_) => {
                disk.crash(fate.seed + attempt);
                meta.crash(fate.seed / 3 + attempt);
                if !resync::is_copying(&disk).expect("reads") {
                    // The target crashed either before it was marked as being resynced, and is unchanged, or after the
                    // resync was complete.
                    had = resync::history(&meta).expect("reads");
                    let identity = Identity::read(&disk).expect("reads").expect("is formatted");
                    if identity.joined != LogIndex::ZERO {
                        disk.fail_after(1 << 60);
                        return Node::open_as(disk, meta, identity).expect("opens");
                    }
                }
            }
        }
    }
    unreachable!("crashes run out")
}

fn try_copy<'a>(
    alive: &mut Alive<'_, '_>,
    disk: &SimDisk,
    meta: &SimMeta,
    (fate, sound, had): (&Fate, bool, u64),
    breaks: &mut impl Iterator<Item = &'a u32>,
) -> Result<Identity, StoreError> {
    let mut target = Target::begin(disk.clone(), meta.clone(), &identity(), sound, None, 0, &mut |_, _| {})?;
    // The target reports its original history however much it has received, because that history decides whether the
    // resync may continue.
    assert_eq!(target.history()?, had);
    loop {
        let checkpoint = alive.life.node.store.checkpointed();
        let reader = alive.life.node.log.reader();
        let term = reader.term(checkpoint).unwrap_or_default();
        let source = Source::with_pieces_of(alive.life.node.store.clone(), fate.piece_keys);
        let mut questions = breaks.next().copied().unwrap_or(u32::MAX);
        if !pass(&mut target, &source, alive, &mut questions)? {
            continue;
        }
        // If the source's log no longer reaches back to the checkpoint, another pass is needed.
        if reader.first_index() > checkpoint.next() {
            continue;
        }
        let joint = Joint {
            checkpoint_term: term,
            source_tip: alive.life.node.store.ancestry_tip(),
            ..joint_at(checkpoint, alive.life.node.logged())
        };
        return target.finish(&identity(), [8; 16], joint);
    }
}

/// Checks the state of a resynced store when it is first opened.
fn assert_begins(copy: &Node<SimDisk>) {
    let state = copy.log.hard_state();
    assert_eq!((state.term, state.vote, state.commit), (TERM, LEADER, copy.logged()));
    assert_eq!(copy.store.applied(), copy.logged());
    assert!(!copy.clean);
}

/// Applies the source's remaining log entries to the target in batches, and checks that both are then equal.
fn catch_up(copy: &mut Node<SimDisk>, life: &mut Life<SimDisk>, seed: u64) {
    life.settle().expect("nothing fails on the source");
    let (reader, from) = (life.node.log.reader(), copy.logged());
    let missing = reader
        .read(from.next(), life.node.logged().next(), usize::MAX)
        .expect("the source's log has them");
    let batch = 1 + (seed % 9) as usize;
    for entries in missing.chunks(batch) {
        copy.log.append(None, entries).expect("there is room");
        copy.apply(usize::MAX).expect("applies");
        if seed.is_multiple_of(3) {
            let index = checkpoint::run(&copy.store).expect("nothing fails here");
            copy.log.trim(index);
        }
    }
    let model = life.models.last().expect("the root at least");
    let shown = look::tree(&copy.store, &model.orphans());
    let shown = shown.unwrap_or_else(|error| panic!("the copy can't be read: {error}"));
    assert_eq!(shown, model.tree());
    assert_eq!(copy.store.take_corrupt(), []);
    assert_eq!(copy.store.awaited_entries(), None);
    // The stored metadata is equal key for key, including the checksums.
    let all = |node: &Node<SimDisk>| Source::new(node.store.clone()).piece(b"").expect("reads");
    assert_eq!(all(copy), all(&life.node), "the keys");
    assert_eq!(files(copy), files(&life.node), "files of data");
}

/// Lists the data files that hold more than zeros. A truncation may leave an empty file behind.
fn files(node: &Node<SimDisk>) -> Vec<String> {
    let mut found = Vec::new();
    for directory in 0..256 {
        let directory = format!("data/{directory:02x}");
        for name in node.disk.list(&directory).expect("lists") {
            let path = format!("{directory}/{name}");
            if !node.disk.is_blank(&path).expect("is there") {
                found.push(path);
            }
        }
    }
    found
}

pub(crate) fn life(all: &[Step]) -> Life<SimDisk> {
    let mut life = Life::begin(SimDisk::new());
    life.run(all).expect("nothing fails here");
    life
}

fn fates() -> impl Strategy<Value = Fate> {
    (
        1usize..40,
        prop::collection::vec(1u32..60, 0..4),
        prop_oneof![2 => Just(Vec::new()), 3 => prop::collection::vec(0u64..80, 1..4)],
        any::<bool>(),
        0u64..1_000_000,
    )
        .prop_map(|(piece_keys, breaks, crashes, sound, seed)| Fate {
            piece_keys,
            breaks,
            crashes,
            sound,
            seed,
        })
}

fn copy_of(before: &[Step], during: &[Step], after: &[Step], stale: &[Step], fate: &Fate) {
    let mut source = life(before);
    // The target's contents may be unrelated to the source's. Its checksums match its files, because it has not
    // crashed.
    let target = life(stale).node;
    let mut alive = Alive {
        life: &mut source,
        during,
    };
    let mut copy = copy_all(&mut alive, target, fate);
    assert_begins(&copy);
    catch_up(&mut copy, &mut source, fate.seed);
    // Further writes expose stale data in ranges that should read as zeros.
    source.run(after).expect("nothing fails on the source");
    catch_up(&mut copy, &mut source, fate.seed);
}

/// Marking a store as being resynced discards its log, so the ancestry must then record the entries that were committed
/// but not applied.
#[test]
fn a_crash_at_the_start_of_a_resync_keeps_the_record_of_committed_entries() {
    let begin = |disk: &SimDisk, meta: &SimMeta| {
        Target::begin(disk.clone(), meta.clone(), &identity(), false, None, 0, &mut |_, _| {})
    };
    for calls in 0.. {
        let mut node = Life::begin(SimDisk::new()).node;
        node.checkpoint().unwrap();
        node.make_file(crate::model::at(1), 10);
        node.append().unwrap();
        let (commit, state) = (node.logged(), node.log.hard_state());
        node.log.append(Some(HardState { commit, ..state }), &[]).unwrap();
        assert!(node.store.applied() < commit);
        let Node { disk, meta, log, .. } = node;
        drop(log);
        disk.sync_all().unwrap();
        disk.fail_after(calls);
        let has_begun = begin(&disk, &meta).is_ok();
        for pick in 0..4 {
            let (disk, meta) = (disk.fork(), meta.fork());
            disk.crash(pick);
            meta.crash(pick);
            if !resync::is_copying(&disk).unwrap() && pick % 2 == 0 {
                let mut node = Node::open(disk.clone(), meta.clone()).unwrap();
                node.apply(usize::MAX).unwrap();
                assert_eq!(node.store.applied(), commit);
            }
            let ancestry = begin(&disk, &meta).unwrap().ancestry().unwrap();
            assert_eq!(ancestry.tip().unwrap().last, commit, "after {calls} calls");
        }
        if has_begun {
            return;
        }
    }
}

/// The kernel reports a write error only once, and the page cache keeps showing data that is not on the disk.
#[test]
fn a_copy_whose_sync_failed_copies_again_what_never_got_to_the_disk() {
    const LEN: u64 = 10 * 4096 + 5;
    for syncs in 0..100 {
        let mut source = Life::begin(SimDisk::new());
        source.node.make_file(crate::model::at(1), LEN);
        source.node.apply_all();
        source.node.checkpoint().expect("nothing fails here");
        let mut alive = Alive::idle(&mut source);
        let Node { disk, meta, log, .. } = Life::begin(SimDisk::new()).node;
        drop(log);
        let fate = Fate {
            piece_keys: 10,
            ..Fate::default()
        };
        disk.fail_sync_after(syncs);
        let mut failed = 0;
        let identity = loop {
            let had = resync::history(&meta).expect("reads");
            match try_copy(&mut alive, &disk, &meta, (&fate, false, had), &mut [].iter()) {
                Ok(identity) => break identity,
                Err(error) => assert!(failed < 1, "{error}"),
            }
            failed += 1;
            // If only the sync of the mark's removal failed, the resync is complete and the daemon opens the store.
            let now = Identity::read(&disk).expect("reads").expect("is formatted");
            if !resync::is_copying(&disk).expect("reads") && now.joined != LogIndex::ZERO {
                disk.sync_all().expect("as at each start");
                break now;
            }
        };
        if failed == 0 {
            assert!(syncs > 0, "none has failed");
            return;
        }
        disk.crash(syncs);
        meta.crash(syncs);
        let copy = Node::open_as(disk.clone(), meta, identity).expect("opens");
        assert_eq!(copy.store.applied(), source.node.logged());
        let path = holdfast_storage::data::path(holdfast_storage::types::Ino(2));
        let mut bytes = vec![0; LEN as usize];
        let file = disk.open(&path, OpenHow::default()).expect("is there");
        assert_eq!(file.read_at(&mut bytes, 0).expect("reads"), bytes.len());
        assert!(
            bytes.iter().all(|byte| *byte == 7),
            "after {syncs} syncs one failed, and bytes are missing"
        );
    }
    panic!("a copy takes fewer syncs");
}

/// Even the last surviving replica may have an unreadable block.
#[test]
fn a_block_that_the_disk_cant_give_back_holds_up_no_other() {
    const SPOILED: u64 = 7;
    for blocks in [10, 40] {
        let mut node = Life::begin(SimDisk::new()).node;
        node.make_file(crate::model::at(1), blocks * 4096);
        node.apply_all();
        let file = holdfast_storage::types::Ino(2);
        let path = holdfast_storage::data::path(file);
        node.disk.spoil(&path, SPOILED).expect("is there");
        let source = Source::new(node.store.clone());
        let damaged = |source: &Source<_, _>| {
            let found = source
                .blocks(file, 0..blocks, &Since::default())
                .expect("the others can be read");
            assert!(found.data.iter().all(|byte| *byte == 7));
            let damaged: Vec<usize> = (0..found.sums.len()).filter(|at| found.sums[*at] == DAMAGED).collect();
            assert_eq!(found.data.len(), (blocks as usize - damaged.len()) * 4096);
            damaged
        };
        assert_eq!(damaged(&source), [SPOILED as usize]);
        assert_eq!(node.store.take_corrupt(), [(file, SPOILED)]);
        // After the block is rewritten, the source reads it again within a limited number of requests.
        let whole = build::write(file, SPOILED * 4096, vec![7; 4096]);
        node.propose(crate::model::at(2), &whole).expect("writes");
        node.apply_all();
        assert!((0..=100).any(|_| damaged(&source).is_empty()));
    }
}

/// A torn block gets a checksum that fits its bytes, because redo rewrites it. That must not hide corruption elsewhere.
#[test]
fn a_source_excuses_only_the_readable_blocks_that_redo_rewrites() {
    let mut node = Life::begin(SimDisk::new()).node;
    node.make_file(crate::model::at(1), 4 * 4096);
    node.append().unwrap();
    let before = node.logged();
    let file = holdfast_storage::types::Ino(2);
    let write = build::write(file, 4096, vec![8; 2 * 4096]);
    node.propose(crate::model::at(2), &write).unwrap();
    node.apply_all();
    let torn = Since::read(&node.log.reader(), before, node.logged()).unwrap().unwrap();

    // Redo rewrites blocks 1 and 2, but not block 3.
    let path = holdfast_storage::data::path(file);
    node.disk.corrupt(&path, 4096).unwrap();
    node.disk.spoil(&path, 2).unwrap();
    node.disk.corrupt(&path, 3 * 4096).unwrap();
    let (mut store, _) = open::as_it_lies(node.disk.clone(), node.meta.clone()).unwrap();
    // Nothing is being applied, so the source need not wait before it reads a block again.
    Arc::get_mut(&mut store).unwrap().look_every = Duration::ZERO;
    let blocks = Source::new(store).blocks(file, 0..4, &torn).unwrap();
    assert_eq!(blocks.damaged().collect::<Vec<_>>(), [2, 3]);
}

/// Peers would ignore the new store for good, because they accept only one with a higher `joined` index.
#[test]
fn a_resync_that_ends_no_later_than_the_previous_one_still_raises_the_joined_index() {
    let previous = Identity {
        joined: LogIndex(50),
        ..identity()
    };
    for (end, expected) in [(20, 51), (50, 51), (60, 60)] {
        let Node { disk, meta, log, .. } = Life::begin(SimDisk::new()).node;
        drop(log);
        let target = Target::begin(disk, meta, &previous, false, None, 0, &mut |_, _| {}).unwrap();
        let joint = joint_at(LogIndex(10), LogIndex(end));
        let resynced = target.finish(&previous, [8; 16], joint).unwrap();
        assert_eq!(resynced.joined, LogIndex(expected));
    }
}

/// A resync brings the changes of entries that the target has yet to apply. Other entries in their place are a fork.
#[test]
fn a_resynced_store_knows_the_entries_that_it_has_yet_to_apply() {
    let mut source = Life::begin(SimDisk::new());
    source.node.checkpoint().unwrap();
    source.node.make_file(crate::model::at(1), 10);
    source.node.apply_all();
    let tip = source.node.store.ancestry_tip().unwrap();
    let fate = Fate {
        piece_keys: 10,
        ..Fate::default()
    };
    let mut alive = Alive::idle(&mut source);
    let copy = copy_all(&mut alive, Life::begin(SimDisk::new()).node, &fate);
    assert!(copy.store.applied() < tip.last);
    assert_eq!(copy.store.awaited_entries(), Some(tip));
    assert_eq!(copy.store.ancestry_tip(), Some(tip));
}

proptest! {
    #![proptest_config(crate::model::config(400, "tests/regressions/store_copy.txt"))]

    #[test]
    fn a_copy_made_beside_any_changes_is_the_same(
        before in steps(prop_oneof![3 => borders(), 1 => ops::op()], 60),
        during in steps(prop_oneof![3 => borders(), 1 => ops::op()], 60),
        after in steps(borders(), 30),
        stale in steps(borders(), 40),
        fate in fates(),
    ) {
        copy_of(&before, &during, &after, &stale, &fate);
    }

    /// The target is a node that was offline: it has an earlier state of the same history.
    #[test]
    fn a_copy_over_an_older_state_of_the_same_is_the_same(
        before in steps(prop_oneof![3 => borders(), 1 => ops::op()], 80),
        during in steps(borders(), 40),
        after in steps(borders(), 40),
        share in 0usize..100,
        fate in fates(),
    ) {
        copy_of(&before, &during, &after, &before[..before.len() * share / 100], &fate);
    }
}
