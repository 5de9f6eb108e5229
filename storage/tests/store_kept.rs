//! A store that is being resynced can be exported and recovered with everything that its log had, wherever the resync,
//! the redo after it or the recovery itself is interrupted.

use crate::model::fs::Model;
use crate::model::{at, build, ops};
use crate::node::script::{Life, Step, borders, steps};
use crate::node::{Node, identity, look};
use crate::store_copy::{Alive, joint_at, life, pass};
use holdfast_storage::apply::Committed;
use holdfast_storage::disk::Disk;
use holdfast_storage::disk::sim::SimDisk;
use holdfast_storage::error::StoreError;
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::open::kept::Kept;
use holdfast_storage::open::{self, recover};
use holdfast_storage::plan::op::Op;
use holdfast_storage::resync::{Joint, Source, Target};
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::Ino;
use proptest::prelude::*;

const RESERVE: u64 = 1 << 20;
const NEVER: u64 = 1 << 60;

/// A stopped store, and the model of all entries in its log.
struct Stopped {
    disk: SimDisk,
    meta: SimMeta,
    model: Model,
}

impl Stopped {
    fn after(life: Life<SimDisk>) -> Self {
        let model = life.models[life.node.logged().0 as usize].clone();
        let Node { disk, meta, .. } = life.node;
        Self { disk, meta, model }
    }

    fn identity(&self) -> Result<Identity, StoreError> {
        Identity::read(&self.disk).map(|identity| identity.expect("it is formatted"))
    }

    fn format_line(&self) -> String {
        let text = holdfast_storage::disk::state_file::read_plain(&self.disk, "identity").unwrap();
        text.unwrap().lines().next().unwrap().to_owned()
    }

    fn begin(&self, reserve: Option<u64>) -> Result<Target<SimDisk, SimMeta>, StoreError> {
        let (disk, meta) = (self.disk.clone(), self.meta.clone());
        Target::begin(disk, meta, &self.identity()?, false, reserve, 0, &mut |_, _| {})
    }

    fn crash(&self, seed: u64) {
        self.disk.crash(seed);
        self.meta.crash(seed / 3);
        self.disk.fail_after(NEVER);
    }

    /// Resyncs the store, and applies the source's log until just before the new state would be complete.
    fn resync(&self, alive: &mut Alive<'_, '_>) -> Result<Node<SimDisk>, StoreError> {
        let mut target = self.begin(Some(RESERVE))?;
        let checkpoint = alive.life.node.store.checkpointed();
        let source = Source::with_pieces_of(alive.life.node.store.clone(), 7);
        pass(&mut target, &source, alive, &mut { u32::MAX })?;
        alive.life.settle().unwrap();
        let (log, last) = (alive.life.node.log.reader(), alive.life.node.logged());
        let joint = Joint {
            checkpoint_term: log.term(checkpoint).unwrap_or_default(),
            ..joint_at(checkpoint, last.next())
        };
        let identity = target.finish(&self.identity()?, [8; 16], joint)?;
        let mut node = Node::open_as(self.disk.clone(), self.meta.clone(), identity)?;
        // The source's log may have been trimmed meanwhile.
        for entries in log
            .read(checkpoint.next(), last.next(), usize::MAX)
            .unwrap_or_default()
            .chunks(3)
        {
            node.waiting = entries.to_vec();
            node.append()?;
            node.apply(usize::MAX)?;
        }
        node.checkpoint()?;
        Ok(node)
    }

    fn leave_free(&self, bytes: u64) {
        let space = self.disk.space().unwrap();
        self.disk.full(space.total - space.free + bytes);
    }

    fn kept(&self) -> Result<Option<Kept<SimDisk, SimMeta>>, StoreError> {
        Kept::open(self.disk.clone(), self.meta.clone(), self.identity()?)
    }

    /// Does what `holdfast recover --force` does.
    fn recover(&self) -> Result<(), StoreError> {
        if recover::is_under_way(&self.disk)? {
            return recover::go_on(&self.disk, self.meta.clone(), &self.identity()?).map(drop);
        }
        let current = open::open_to_read(self.disk.clone(), self.meta.clone(), self.identity()?);
        let opened = match current.and_then(|opened| recover::check(&opened).map(|()| opened)) {
            Ok(opened) => opened,
            Err(refusal) => self.kept()?.ok_or(refusal)?.restore([9; 16])?,
        };
        recover::force(opened, 5, [10; 16]).map(drop)
    }

    fn assert_exports_model(&self) {
        if let Some(kept) = self.kept().unwrap() {
            let shown = look::tree(&kept.into_view(), &self.model.orphans());
            assert_eq!(shown.unwrap(), self.model.tree());
        }
    }

    fn assert_is_recovered(&self) {
        let mut node = Node::open_as(self.disk.clone(), self.meta.clone(), self.identity().unwrap()).unwrap();
        assert_eq!(
            look::tree(&node.store, &self.model.orphans()).unwrap(),
            self.model.tree()
        );
        assert_eq!(self.format_line(), "holdfast store, format 2");
        assert!(self.disk.list("kept").unwrap_or_default().is_empty());
        // A small write into a hole fails its checksum if data of the resync has stayed there.
        let mut model = self.model.clone();
        for (ino, block) in (2..8).flat_map(|ino| [0, 1, 2, 127, 128, 129].map(|block| (ino, block))) {
            let write = write(ino, block * 4096 + 9, 1);
            if node.store.inode(Ino(ino)).is_ok_and(|inode| inode.is_file()) && model.apply(at(1 << 20), &write).is_ok()
            {
                node.propose(at(1 << 20), &write).unwrap();
            }
        }
        node.apply_all();
        assert_eq!(look::tree(&node.store, &model.orphans()).unwrap(), model.tree());
    }
}

fn write(ino: u64, offset: u64, len: usize) -> Op {
    build::write(Ino(ino), offset, vec![0xee; len])
}

fn lose_the_site(before: &[Step], missed: &[Step], during: &[Step], crashes: &[u64], seed: u64) {
    let store = Stopped::after(life(before));
    let mut source = life(before);
    source.run(missed).unwrap();
    let mut alive = Alive {
        life: &mut source,
        during,
    };
    for (calls, attempt) in crashes.iter().zip(0..) {
        store.disk.fail_after(*calls);
        drop(store.resync(&mut alive));
        store.crash(seed + attempt);
    }
    store.assert_exports_model();
    if seed.is_multiple_of(2) {
        // The recovery then frees each copy at once.
        store.leave_free(24 << 20);
    }
    for (calls, attempt) in crashes.iter().zip(0..) {
        store.disk.fail_after(calls / 2);
        let _ = store.recover();
        store.crash(seed + attempt);
        store.assert_exports_model();
    }
    store.recover().unwrap();
    store.assert_is_recovered();
}

fn crashes() -> impl Strategy<Value = Vec<u64>> {
    prop::collection::vec(prop_oneof![3 => 0..120_u64, 1 => Just(NEVER)], 1..4)
}

proptest! {
    #![proptest_config(crate::model::config(200, "tests/regressions/store_kept.txt"))]

    #[test]
    fn any_tree_survives_its_resync(
        before in steps(ops::op(), 40),
        missed in steps(ops::op(), 40),
        during in steps(ops::op(), 20),
        crashes in crashes(),
        seed in 0..1_000_000_u64,
    ) {
        lose_the_site(&before, &missed, &during, &crashes, seed);
    }

    #[test]
    fn any_data_survives_its_resync(
        before in steps(borders(), 40),
        missed in steps(borders(), 40),
        during in steps(borders(), 20),
        crashes in crashes(),
        seed in 0..1_000_000_u64,
    ) {
        lose_the_site(&before, &missed, &during, &crashes, seed);
    }
}

/// Returns a store with one file of 64 blocks, and a source on which `changed` of them differ.
fn store_and_source(changed: usize) -> (Stopped, Life<SimDisk>) {
    let [store, mut source] = [(); 2].map(|()| {
        let mut life = Life::begin(SimDisk::new());
        life.node.make_file(at(1), 64 * 4096);
        life.node.apply_all();
        life
    });
    source.node.propose(at(2), &write(2, 0, changed * 4096)).unwrap();
    source.node.apply_all();
    source.node.checkpoint().unwrap();
    let Node { disk, meta, .. } = store.node;
    let model = store.models[0].clone();
    (Stopped { disk, meta, model }, source)
}

fn transfer(target: &mut Target<SimDisk, SimMeta>, source: &mut Life<SimDisk>) {
    let reader = Source::new(source.node.store.clone());
    let mut alive = Alive::idle(source);
    assert!(pass(target, &reader, &mut alive, &mut { u32::MAX }).unwrap());
}

/// Returns the end of a resync whose redo needs one more entry.
fn joint_after(source: &Life<SimDisk>) -> Joint {
    let checkpoint = source.node.logged();
    joint_at(checkpoint, checkpoint.next())
}

#[test]
fn only_changed_blocks_are_set_aside_and_only_until_the_new_state_is_complete() {
    let (store, mut source) = store_and_source(3);
    let mut target = store.begin(Some(RESERVE)).unwrap();
    transfer(&mut target, &mut source);
    assert_eq!(store.disk.allocated("kept/0000000000000002").unwrap(), 3 * 4096);
    assert_eq!(store.format_line(), "holdfast store, format 4");
    let identity = target.finish(&identity(), [8; 16], joint_after(&source)).unwrap();
    let mut node = Node::open_as(store.disk.clone(), store.meta.clone(), identity).unwrap();
    Identity::upgrade_to(&store.disk, 3).unwrap();
    node.checkpoint().unwrap();
    assert!(store.kept().unwrap().is_some());
    node.propose(at(3), &write(2, 0, 1)).unwrap();
    node.apply_all();
    node.checkpoint().unwrap();
    assert!(store.kept().unwrap().is_none());
    assert!(store.disk.list("kept").unwrap().is_empty());
    assert_eq!(store.format_line(), "holdfast store, format 3");
}

#[test]
fn a_full_disk_interrupts_the_resync_and_leaves_the_state_alone() {
    for free in [0, RESERVE / 8] {
        let (store, mut source) = store_and_source(64);
        let mut target = store.begin(Some(RESERVE)).unwrap();
        store.leave_free(free);
        let (pairs, _) = Source::new(source.node.store.clone()).keys(b"", b"").unwrap();
        assert!(matches!(target.take(b"", b"", pairs), Err(StoreError::NoRoom)));
        store.leave_free(64 << 20);
        transfer(&mut target, &mut source);
        assert_eq!(target.kept_size().unwrap().bytes, 64 * 4096);
        store.recover().unwrap();
    }
}

#[test]
fn a_full_disk_postpones_the_preparation_of_the_state() {
    let mut life = Life::begin(SimDisk::new());
    life.node.make_file(at(1), 64 * 4096);
    life.node.append().unwrap();
    let (model, Node { disk, meta, .. }) = (life.models[0].clone(), life.node);
    let store = Stopped { disk, meta, model };
    store.leave_free(8 * 4096);
    assert!(matches!(store.begin(Some(RESERVE)), Err(StoreError::NoRoom)));
    store.leave_free(64 << 20);
    assert!(store.begin(Some(RESERVE)).unwrap().kept_record().is_some());
    let view = store.kept().unwrap().unwrap().into_view();
    assert_eq!(view.read(Ino(2), 0, 64 * 4096).unwrap().len(), 64 * 4096);
}

#[test]
fn redo_waits_for_room_and_gives_the_state_up_only_if_it_can_then_finish() {
    let (store, mut source) = store_and_source(32);
    let mut target = store.begin(Some(RESERVE / 8)).unwrap();
    transfer(&mut target, &mut source);
    let identity = target.finish(&identity(), [8; 16], joint_after(&source)).unwrap();
    let mut node = Node::open_as(store.disk.clone(), store.meta.clone(), identity).unwrap();
    node.propose(at(3), &write(2, 40 * 4096, 4096)).unwrap();
    let (index, term, data) = (
        node.waiting[0].index,
        node.waiting[0].term,
        node.waiting[0].data.clone(),
    );
    let entries = [Committed { index, term, data }];

    store.leave_free(0);
    assert!(!node.applier.set_aside_for(&entries).unwrap());
    node.applier.give_up_kept_state_if_that_suffices().unwrap();
    assert!(node.store.kept_record().is_some());

    store.leave_free(4096);
    assert!(!node.applier.set_aside_for(&entries).unwrap());
    node.applier.give_up_kept_state_if_that_suffices().unwrap();
    assert_eq!(node.store.kept_record(), None);
    assert!(node.applier.set_aside_for(&entries).unwrap());
    assert_eq!(store.format_line(), "holdfast store, format 2");
}

#[test]
fn a_deleted_file_is_kept_without_a_copy() {
    let (store, _) = store_and_source(1);
    let mut source = Life::begin(SimDisk::new());
    source.node.checkpoint().unwrap();
    let (disk, meta) = (store.disk.clone(), store.meta.clone());
    let mut target = Target::begin(disk, meta, &identity(), true, Some(RESERVE), 0, &mut |_, _| {}).unwrap();
    let (calls, read) = (store.disk.calls(), store.disk.bytes_read());
    store.leave_free(0);
    transfer(&mut target, &mut source);
    assert!(store.disk.calls() <= calls + 3);
    assert_eq!(store.disk.bytes_read(), read);
    assert_eq!(store.disk.allocated("kept/0000000000000002").unwrap(), 64 * 4096);
    let view = store.kept().unwrap().unwrap().into_view();
    assert_eq!(view.read(Ino(2), 0, 64 * 4096).unwrap().len(), 64 * 4096);
}

#[test]
fn a_recovery_needs_little_space_for_a_large_file_and_never_fills_the_disk() {
    const PIECE: usize = 64 << 10;
    const PIECES: u64 = 256;
    let [mut own, mut source] = [(); 2].map(|()| Life::begin(SimDisk::new()));
    own.node.make_file(at(1), 1);
    for piece in 0..PIECES {
        own.node.propose(at(2), &write(2, piece * PIECE as u64, PIECE)).unwrap();
        own.node.apply_all();
        own.node.checkpoint().unwrap();
    }
    let (model, Node { disk, meta, .. }) = (own.models[0].clone(), own.node);
    let store = Stopped { disk, meta, model };
    source.node.checkpoint().unwrap();
    transfer(&mut store.begin(Some(RESERVE)).unwrap(), &mut source);
    assert_eq!(
        store.disk.allocated("kept/0000000000000002").unwrap(),
        PIECES * PIECE as u64
    );

    store.leave_free(4 << 20);
    assert!(matches!(store.recover(), Err(StoreError::NoRoom)));
    assert!(store.disk.space().unwrap().free > 3 << 20);
    store.leave_free(10 << 20);
    store.recover().unwrap();
    assert_eq!(
        store.disk.allocated("data/02/0000000000000002").unwrap(),
        PIECES * PIECE as u64
    );
}

#[test]
fn nothing_is_kept_of_an_empty_store_or_against_the_callers_wish() {
    let (store, _) = store_and_source(1);
    assert_eq!(store.begin(None).unwrap().kept_record(), None);
    let (disk, meta) = (SimDisk::new(), SimMeta::new());
    open::format_as(&disk, &identity(), crate::node::SMALL).unwrap();
    let target = Target::begin(disk, meta, &identity(), true, Some(RESERVE), 0, &mut |_, _| {});
    assert_eq!(target.unwrap().kept_record(), None);
}

/// A source may lack the entries that this node has only logged, and must not be refused for that.
#[test]
fn entries_that_are_kept_do_not_count_as_committed() {
    let mut node = Life::begin(SimDisk::new()).node;
    let committed = node.logged();
    node.make_file(at(1), 10);
    node.append().unwrap();
    let (last, Node { disk, meta, .. }) = (node.logged(), node);
    let target = Target::begin(disk, meta, &identity(), true, Some(RESERVE), 0, &mut |_, _| {}).unwrap();
    assert_eq!(target.kept_record().unwrap().last, last);
    assert_eq!(target.ancestry().unwrap().tip().unwrap().last, committed);
}
