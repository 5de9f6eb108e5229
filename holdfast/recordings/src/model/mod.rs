//! Runs the core through random histories, and checks the numbered rules in `lib.rs` after each step.
//!
//! `world` has the simulated state, and `seams` implements `Volume` and `Store` on it. This file and `purge` check
//! rules 1 to 7, `expiry` checks rules 8 to 11, and `owner` rule 12.
//!
//! `HOLDFAST_MODEL_SEEDS=FROM..TO` selects other seeds than the default ones.

mod expiry;
mod owner;
mod purge;
mod seams;
mod world;

use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;

use bytes::Bytes;
use futures::FutureExt as _;
use holdfast_proto::recordings::{ArchivedCopy, FileRecord, KnownArchive};
use parking_lot::Mutex;

use crate::archive::Archive;
use crate::catalog::{self, Listed, put};
use crate::prompts::Prompts;
use crate::retention::{Retention, note_use};
use crate::{Result, Volume as _};
use seams::{Cluster, Share};
use world::{Node, Object, PERIOD_MS, World};

const SEEDS: u64 = 400;
/// Seeds that have found bugs, and therefore always run.
const KEPT_SEEDS: [u64; 8] = [2354, 3287, 5882, 6953, 7842, 8192, 10088, 12608];
/// The time at which `begin_with_the_old_release` archives its files.
const OLD_RELEASE_UNTIL_MS: u64 = 1006;
const STEPS: usize = 150;

/// Bugs that a test can switch on in the product's code, to show that the model detects them.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Mutation {
    PurgeByName,
    DeletePrompts,
    IgnoreRenamedIn,
    TrustTheAddress,
    IgnoreRenamedDirectories,
    TrustThePlan,
    TrustTheFile,
    TrustTheClock,
    DateByTheClock,
    IgnoreHolds,
    HoldOnlyInCatalog,
    ForgetDeletions,
    OmitByName,
    DropCarriedHolds,
    ReleaseEveryReason,
    RepeatEndsTheNextReason,
    IgnoreTheOwner,
    TrustACopiedRecord,
    IgnoreTheServers,
    TakeOverWithOldHolds,
}

thread_local!(static MUTATION: Cell<Option<Mutation>> = const { Cell::new(None) });

impl Mutation {
    pub(crate) fn is_on(self) -> bool {
        MUTATION.get() == Some(self)
    }
}

/// Runs a future of the core, which completes at once in the simulation.
fn now<T>(work: impl Future<Output = T>) -> T {
    work.now_or_never().expect("the simulated world never waits")
}

fn prompts() -> Prompts {
    Prompts {
        mixed: vec!["mixed".into()],
        include: vec!["mixed/**/call.*".parse().unwrap()],
    }
}

impl Cluster {
    fn new(world: World) -> Self {
        Self(Rc::new(RefCell::new(world)), Mutex::default())
    }

    fn world(&self) -> RefMut<'_, World> {
        self.0.borrow_mut()
    }

    fn copies(&self) -> Vec<Listed> {
        catalog::within(self, b"").map(Result::unwrap).collect()
    }

    /// Calls `inspect` with the pending renames of directories applied, as a command would find the records. It then
    /// restores the records, so that the renames stay pending for the next steps.
    fn after_moves<T>(&self, inspect: impl FnOnce() -> T) -> T {
        let records = self.world().records.clone();
        let fuel = std::mem::replace(&mut self.world().fuel, u32::MAX);
        catalog::follow_directories(self).unwrap();
        let found = inspect();
        let mut world = self.world();
        (world.records, world.fuel) = (records, fuel);
        found
    }

    fn attach(&self) -> Result<Archive> {
        let address = self.world().address;
        let known = KnownArchive {
            id: self.world().random_below(usize::MAX).to_string(),
            url: address.to_string(),
            ..KnownArchive::default()
        };
        now(Archive::attach(
            self,
            Box::new(Share(Rc::clone(&self.0), address)),
            known,
            false,
        ))
    }

    /// Runs `work` without faults. An operator configures an archive only while it is mounted.
    fn without_faults(&self, work: impl FnOnce(&Archive)) {
        let mut world = self.world();
        (world.is_fault_free, world.is_unmounted, world.fuel) = (true, false, u32::MAX);
        world.is_standby_down = false;
        drop(world);
        work(&self.attach().expect("rule 2: the archive is recognized"));
        self.world().is_fault_free = false;
    }

    fn upload(&self, archive: &Archive, ino: usize) -> Result<()> {
        let Some(file) = self.file(ino as u64)? else {
            return Ok(());
        };
        now(archive.upload(self, &file, ArchivedCopy::default(), &async |_| {})).map(drop)
    }

    fn expire(&self, archive: &Archive, ino: usize) -> Result<()> {
        let retention = Retention {
            period_ms: PERIOD_MS,
            prompts: prompts(),
        };
        let outlasts_node = async |_: &Listed| Ok(!self.world().is_standby_down);
        now(archive.expire(self, &retention, ino as u64, &outlasts_node)).map(drop)
    }

    fn reindex(&self, archive: &Archive) -> Result<(u64, Vec<(String, crate::Error)>)> {
        now(archive.read_index(self, &async || {}))
    }

    /// Does what the operator of a restored cluster does with the archive.
    fn take_archive_over(&self) {
        self.without_faults(|archive| {
            assert!(self.reindex(archive).unwrap().1.is_empty());
            now(archive.take_over(self, &async || {})).unwrap();
        });
    }

    /// Records the use of the files that were opened, as the daemon does periodically.
    fn record_use(&self) -> Result<()> {
        let mut used = self.world().files();
        used.retain(|ino| self.world().nodes[*ino].is_use_unrecorded);
        note_use(self, used.iter().map(|ino| *ino as u64))?;
        self.sync()?;
        self.world()
            .nodes
            .iter_mut()
            .for_each(|node| node.is_use_unrecorded = false);
        Ok(())
    }

    /// Archives some files as release 0.1.0 (commit af2807b) did: without a marker, an identity or an index entry.
    fn begin_with_the_old_release(&self) {
        (0..6).for_each(|_| self.world().act());
        // That release records no moves.
        self.world().records.clear();
        for file in self.recordings(&Bytes::new()).unwrap().unwrap() {
            let Some(hash) = file.seal else { continue };
            let copy = ArchivedCopy {
                url: "0".into(),
                object: String::from_utf8(file.path.to_vec()).unwrap(),
                verified_unix_ms: self.unix_ms(),
                attributes: Some(file.attributes),
                ..ArchivedCopy::default()
            };
            let key = catalog::free_key(self, &file.path, &hash, &[]).unwrap();
            let record = FileRecord {
                copies: vec![key.clone()],
                ..FileRecord::default()
            };
            self.commit(None, vec![put(key, &copy), put(catalog::file_key(file.ino), &record)])
                .unwrap();
            let world = &mut *self.world();
            let node = &mut world.nodes[file.ino as usize];
            world.disks[1].insert(
                copy.object,
                Object {
                    content: node.content.clone(),
                    label: Some(hash),
                    is_frozen: false,
                },
            );
            if file.ino % 2 == 0 {
                (node.entry, node.moved_to_archive) = (None, Some((file.path, 1)));
            }
        }
        if !self.copies().is_empty() {
            self.world().is_unmounted = true;
            assert!(
                self.attach().is_err(),
                "rule 2: an empty mount point became the archive"
            );
        }
        self.without_faults(|_| {});
    }

    /// Restores the recording that Holdfast has deleted at a random path, if there is one.
    fn restore(&self) {
        let world = &mut *self.world();
        let entry = world.any_entry();
        let path = world.path_of(entry);
        let is_there = |node: &&mut Node| node.moved_to_archive.as_ref().is_some_and(|(at, _)| *at == path);
        if let Some(node) = world.nodes.iter_mut().find(is_there) {
            node.moved_to_archive = None;
            let like = node.clone();
            world.create(entry, like);
        }
    }

    /// Restores the cluster from a backup, which has the files but none of the records.
    fn lose_records(&self) {
        // The index has a new path, or the identity of an old copy, only after the next audit.
        let lacks_identity = |listed: &Listed| {
            listed.is_intact()
                && listed.copy.verified_unix_ms <= OLD_RELEASE_UNTIL_MS
                && listed.copy.recording != 0
                && !listed.copy.index_entry.is_empty()
                && listed.copy.indexed_path.is_empty()
        };
        let has_moved = std::mem::take(&mut self.world().has_renamed_archived_file);
        if has_moved || self.copies().iter().any(lacks_identity) {
            self.without_faults(|archive| {
                catalog::follow_directories(self).unwrap();
                for listed in self
                    .copies()
                    .iter_mut()
                    .filter(|listed| listed.copy.indexed_path != listed.path)
                {
                    // A copy that is reported as missing and cannot be read keeps its old path in the index.
                    if now(archive.audit(self, listed, false)).is_err() && listed.copy.missing {
                        for node in self
                            .world()
                            .nodes
                            .iter_mut()
                            .filter(|node| blake3::hash(&node.content) == listed.hash)
                        {
                            node.moved_to_archive.take_if(|(path, _)| *path == listed.path);
                        }
                    }
                }
            });
        }
        let is_migrated = self.copies().iter().all(|listed| {
            !listed.is_intact() || !(listed.copy.indexed_path.is_empty() || listed.copy.attributes_unknown)
        });
        let mut world = self.world();
        let disk = world.disk();
        for ino in 0..world.nodes.len() {
            // Without an index entry, nothing tells two recordings with the same path and content apart.
            let is_ambiguous = !is_migrated && world.nodes[ino].content.starts_with(b"mute");
            world.nodes[ino]
                .moved_to_archive
                .take_if(|(_, other)| *other != disk || is_ambiguous);
            if let Some(entry) = world.nodes[ino].entry {
                let like = world.nodes[ino].clone();
                world.create(entry, like);
            }
        }
        world.records.clear();
        world.versions.clear();
        (world.addresses, world.address) = (vec![disk], 0);
        drop(world);
        self.take_archive_over();
    }

    /// Performs one random action. One in four has so little `fuel` that the daemon may crash during it.
    fn step(&self) -> Result<()> {
        let mut world = self.world();
        let (choice, ino) = (world.random_below(100), world.any_file().unwrap_or(0));
        world.is_standby_down = world.random_below(10) == 0;
        world.is_unmounted &= world.random_below(6) > 0;
        world.fuel = if world.random_below(4) == 0 {
            world.random_below(20) as u32
        } else {
            u32::MAX
        };
        drop(world);
        match choice {
            0..22 => self.world().act(),
            22..50 => self.upload(&self.attach()?, ino)?,
            50..68 => self.expire(&self.attach()?, ino)?,
            68..78 => self.record_use().map(|()| self.world().now_ms += PERIOD_MS * 3 / 4)?,
            78..86 => self.purge()?,
            86..92 => self.restore(),
            92..95 => {
                let archive = self.attach()?;
                self.copies()
                    .iter_mut()
                    .for_each(|listed| drop(now(archive.audit(self, listed, choice == 92))));
            }
            95..97 => self.world().damage(),
            97..99 => {
                self.world().change_archive();
                self.without_faults(|archive| drop(self.reindex(archive)));
            }
            _ => self.lose_records(),
        }
        Ok(())
    }

    /// Checks that each file that Holdfast has deleted can be restored from its last path, and that each intact copy is
    /// in an archive.
    fn check(&self) {
        let (copies, world) = (self.after_moves(|| self.copies()), self.world());
        let is_in = |disk: usize, listed: &Listed| {
            world.disks[disk]
                .get(&listed.copy.object)
                .is_some_and(|found| found.label == Some(listed.hash))
        };
        for node in world.nodes.iter().filter(|node| !world.damaged.contains(&node.content)) {
            if let Some((path, disk)) = &node.moved_to_archive {
                assert!(
                    world.has(*disk, &node.content),
                    "rule 5: the only copy of {path:?} is gone"
                );
                let is_its_copy = |listed: &Listed| {
                    listed.path == path && blake3::hash(&node.content) == listed.hash && !listed.copy.left_to_user
                };
                assert!(
                    copies.iter().any(|listed| is_its_copy(listed) && is_in(*disk, listed)),
                    "rule 1: {path:?} is not listed"
                );
            }
        }
        for listed in copies.iter().filter(|listed| listed.is_intact()) {
            let is_stored = world.addresses.iter().any(|disk| is_in(*disk, listed));
            assert!(
                is_stored || world.damaged.iter().any(|content| blake3::hash(content) == listed.hash),
                "rule 2: no archive has {listed:?}"
            );
        }
    }

    /// Checks that without further faults every closed recording is archived and then deleted, unless its own object is
    /// frozen.
    fn settle(&self, archive: &Archive) {
        self.copies()
            .iter_mut()
            .for_each(|listed| drop(now(archive.audit(self, listed, true))));
        self.record_use().unwrap();
        let files = self.world().files();
        for ino in files {
            self.upload(archive, ino).expect("rule 6: an upload is blocked");
            self.world().now_ms += PERIOD_MS;
            let outcome = self.expire(archive, ino);
            let world = self.world();
            let node = &world.nodes[ino];
            let is_frozen =
                |object: &Object| object.is_frozen && object.label == Some(blake3::hash(&node.content).into());
            if world.is_recording(ino) && !node.is_written && !world.disks[world.disk()].values().any(is_frozen) {
                assert!(
                    world.has(world.disk(), &node.content),
                    "rule 3: {:?} is not archived",
                    world.path(ino)
                );
                assert!(
                    !world.may_expire(ino),
                    "rule 6: {:?} stays: {outcome:?}",
                    world.path(ino)
                );
            }
        }
    }
}

/// Runs the history of one seed, and panics at a violation.
fn run(seed: u64) {
    let cluster = Cluster::new(World::new(seed));
    cluster.begin_with_the_old_release();
    cluster.world().rearranges = seed % 4 == 1;
    for _ in 0..STEPS {
        // A step may fail. The rules must hold all the same.
        let _ = cluster.step();
        let mut world = cluster.world();
        if world.fuel == 0 && world.random_below(2) == 0 {
            // The daemon has crashed, and the records that were not synced are lost.
            world.records = world.durable.clone();
        }
        (world.named, world.named_id) = (None, None);
        drop(world);
        cluster.check();
    }
    cluster.without_faults(|archive| cluster.settle(archive));
    cluster.check();
}

/// Returns the violation that the history of this seed finds.
fn violation(history: fn(u64), seed: u64) -> Option<String> {
    let panic = std::panic::catch_unwind(|| history(seed)).err()?;
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or(panic.downcast_ref::<&str>().copied());
    Some(format!("seed {seed}: {}", text.unwrap_or("see above")))
}

fn assert_no_violation(history: fn(u64), kept_seeds: &[u64]) {
    let seeds = std::env::var("HOLDFAST_MODEL_SEEDS").unwrap_or(format!("0..{SEEDS}"));
    let (from, to) = seeds.split_once("..").expect("expected FROM..TO");
    let seeds = (from.parse::<u64>().unwrap()..to.parse().unwrap()).chain(kept_seeds.iter().copied());
    let violations = Vec::from_iter(seeds.filter_map(|seed| violation(history, seed)).take(10));
    assert!(violations.is_empty(), "{violations:#?}");
}

/// Checks that the mutation makes one of the default seeds fail with the `expected` text.
fn assert_found(history: fn(u64), mutation: Mutation, expected: &str) {
    MUTATION.set(Some(mutation));
    let mut violations = (0..SEEDS).filter_map(|seed| violation(history, seed));
    assert!(
        violations.any(|found| found.contains(expected)),
        "{mutation:?} was not found"
    );
}

#[test]
fn the_rules_hold_in_random_histories() {
    assert_no_violation(run, &KEPT_SEEDS);
}

#[test]
fn a_prompt_that_leaves_a_mixed_directory_stays_for_a_whole_period() {
    let cluster = Cluster::new(World::new(0));
    let entry_in = |is_wanted: fn(&[u8]) -> bool| loop {
        let mut world = cluster.world();
        let entry = (world.any_entry().0, "prompt.wav");
        if is_wanted(&world.path_of(entry)) {
            break entry;
        }
    };
    let mixed = entry_in(|path| path.starts_with(b"mixed"));
    let aside = entry_in(|path| !path.starts_with(b"mixed") && !path.starts_with(b"tmp"));
    cluster.world().create(mixed, Node::default());
    let ino = cluster.world().nodes.len() - 1;
    cluster.without_faults(|archive| {
        cluster.settle(archive);
        cluster.world().nodes[ino].entry = Some(aside);
        for expected in [Some(aside), None] {
            cluster.expire(archive, ino).unwrap();
            assert_eq!(cluster.world().nodes[ino].entry, expected);
            cluster.world().now_ms += PERIOD_MS;
        }
    });
}

#[test]
fn a_purge_keeps_an_object_that_an_upload_has_adopted_since_the_plan() {
    for (mutation, is_kept) in [(None, true), (Some(Mutation::TrustThePlan), false)] {
        MUTATION.set(mutation);
        let cluster = Cluster::new(World::new(0));
        let entry = (0, "call.wav");
        let record = |modified_ms| {
            let content = Bytes::from("mute");
            cluster.world().create(
                entry,
                Node {
                    content,
                    modified_ms,
                    ..Node::default()
                },
            );
            cluster.world().nodes.len() - 1
        };
        cluster.without_faults(|archive| {
            let first = record(1);
            cluster.upload(archive, first).unwrap();
            cluster.world().nodes[first].entry = None;
            let mut purge =
                crate::purge::Purge::select(&cluster, &["calls".into()], crate::purge::Choice::All, &prompts())
                    .unwrap();
            let second = record(2);
            cluster.upload(archive, second).unwrap();
            cluster.world().named = Some(vec![first]);
            assert!(now(purge.remove_next(&cluster, &[archive])).unwrap().is_some());
        });
        assert_eq!(cluster.world().has(1, &"mute".into()), is_kept);
    }
}

#[test]
fn each_fault_is_found_when_it_is_put_back() {
    for (mutation, violation) in [
        (Mutation::PurgeByName, "the object of another recording"),
        (Mutation::DeletePrompts, "rule 4: deleted"),
        (Mutation::DeletePrompts, "rule 5: purged"),
        (Mutation::IgnoreRenamedIn, "rule 3"),
        (Mutation::TrustTheAddress, "rule 2"),
        (Mutation::IgnoreRenamedDirectories, "rule 1"),
    ] {
        assert_found(run, mutation, violation);
    }
}
