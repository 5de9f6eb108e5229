//! Tests the log bypass, with which large appends are written only once. After any crash and any replacement of
//! entries, the data file holds exactly the bytes of the log's entries, and every entry above the checkpoint can be
//! read back.

use crate::node::{SMALL, identity};
use bytes::Bytes;
use holdfast_storage::apply::{Applier, Committed};
use holdfast_storage::data::{self, sums};
use holdfast_storage::disk::sim::SimDisk;
use holdfast_storage::disk::{Disk, DiskFile, OpenHow};
use holdfast_storage::error::{LogError, StoreError};
use holdfast_storage::integrity::repair::State;
use holdfast_storage::log::effects::{Effect, Entry};
use holdfast_storage::log::{LogEntry, Thresholds};
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::open::{self, Opened};
use holdfast_storage::resync::Target;
use holdfast_storage::store::checkpoint;
use holdfast_storage::types::{BLOCK, Ino, LogIndex, Term};
use proptest::prelude::*;

const FILE: Ino = Ino(2);
const EAGER: Thresholds = Thresholds {
    write_bytes: BLOCK,
    after_bytes: 0,
};

#[derive(Clone, Copy, Debug)]
enum Step {
    Append(u64),
    /// The offsets of `Overwrite`, `Punch` and `Truncate` are percentages of the file's size.
    Overwrite(u64, u64),
    Punch(u64, u64),
    Truncate(u64),
    Purge,
    Log,
    Apply(u64),
    Checkpoint,
    /// A new leader replaces the entries that are not applied.
    Replace,
}

struct Replica {
    disk: SimDisk,
    meta: SimMeta,
    opened: Opened<SimDisk, SimMeta>,
    applier: Applier<SimDisk, SimMeta>,
    /// All entries from index 1 on. The first `logged` of them are in the log.
    entries: Vec<LogEntry>,
    logged: usize,
    term: Term,
    /// Every entry that was ever created, because a crash may preserve entries that were being replaced.
    made: Vec<LogEntry>,
}

fn committed(LogEntry { index, term, data, .. }: LogEntry) -> Committed {
    Committed { index, term, data }
}

fn content(entries: &[LogEntry]) -> Vec<u8> {
    let mut file = Vec::new();
    for effect in entries
        .iter()
        .flat_map(|entry| Entry::decode(entry.index, &entry.data).unwrap().effects)
    {
        match effect {
            Effect::Write { offset, data, .. } => {
                file.resize(file.len().max(offset as usize + data.len()), 0);
                file[offset as usize..][..data.len()].copy_from_slice(&data);
            }
            Effect::Zero { offset, len, .. } => file
                .iter_mut()
                .skip(offset as usize)
                .take(len as usize)
                .for_each(|byte| *byte = 0),
            Effect::Truncate { size, .. } => file.truncate(size as usize),
            _ => file.clear(),
        }
    }
    file
}

impl Replica {
    fn new() -> Self {
        let (disk, meta) = (SimDisk::new(), SimMeta::new());
        open::format_as(&disk, &identity(), SMALL).unwrap();
        let opened = open::open(disk.clone(), meta.clone(), identity()).unwrap();
        Self {
            applier: Applier::new(opened.store.clone(), opened.redo).unwrap(),
            disk,
            meta,
            opened,
            entries: Vec::new(),
            logged: 0,
            term: Term(1),
            made: Vec::new(),
        }
    }

    fn after(steps: &[Step]) -> Self {
        let mut replica = Self::new();
        steps.iter().for_each(|step| replica.step(*step).unwrap());
        replica
    }

    fn step(&mut self, step: Step) -> Result<(), StoreError> {
        let (ino, size) = (FILE, content(&self.entries).len() as u64);
        let stamp = self.made.len() as u64;
        let write = |offset: u64, len: u64| Effect::Write {
            ino,
            offset,
            data: (0..len).map(|at| 1 + ((at / 7 + stamp * 31) % 255) as u8).collect(),
        };
        let effect = match step {
            Step::Append(len) => write(size, len),
            Step::Overwrite(at, len) => write(size * at / 100, len),
            Step::Punch(at, len) => Effect::Zero {
                ino,
                offset: size * at / 100,
                len,
            },
            Step::Truncate(at) => Effect::Truncate {
                ino,
                size: size * at / 100,
            },
            Step::Purge => Effect::Purge { ino },
            Step::Log => {
                self.opened
                    .log
                    .append_placing(None, &self.entries[self.logged..], Some(EAGER))?;
                self.logged = self.entries.len();
                return Ok(());
            }
            Step::Apply(count) => return self.apply(count),
            Step::Checkpoint => return checkpoint::run(&self.opened.store).map(|index| self.opened.log.trim(index)),
            Step::Replace => {
                self.logged = self.opened.store.applied().0 as usize;
                self.entries.truncate(self.logged);
                self.term = Term(self.term.0 + 1);
                self.step(Step::Append(10))?;
                return self.step(Step::Log);
            }
        };
        let (index, term, effects) = (LogIndex(self.entries.len() as u64 + 1), self.term, vec![effect]);
        let data = Entry { term, effects }.encode();
        self.entries.push(LogEntry {
            index,
            term,
            kind: 0,
            data,
        });
        self.made.extend(self.entries.last().cloned());
        Ok(())
    }

    fn apply(&mut self, count: u64) -> Result<(), StoreError> {
        let applied = self.opened.store.applied().0 as usize;
        let entries = self.entries[applied..self.logged].iter().take(count as usize);
        self.applier
            .apply(&entries.cloned().map(committed).collect::<Vec<_>>())
            .map(drop)
    }

    fn read(&self, index: u64) -> Result<Bytes, LogError> {
        let read = self
            .opened
            .log
            .reader()
            .read(LogIndex(index), LogIndex(index + 1), usize::MAX)?;
        Ok(read[0].data.clone())
    }

    fn crash(&mut self, seed: u64) {
        self.disk.crash(seed);
        self.meta.crash(seed);
        self.opened = open::open(self.disk.clone(), self.meta.clone(), identity()).unwrap();
        self.applier = Applier::new(self.opened.store.clone(), self.opened.redo).unwrap();
        let (log, last) = (self.opened.log.reader(), self.opened.recovered.last.0);
        assert!(last >= self.logged as u64, "a durable entry is lost");
        let made = |index| {
            let is_it = |entry: &&LogEntry| entry.index.0 == index && Some(entry.term) == log.term(entry.index);
            self.made.iter().find(is_it).unwrap().clone()
        };
        self.entries = (1..=last).map(made).collect();
        (self.logged, self.term) = (last as usize, Term(self.term.0 + 1));
        while self.opened.store.applied().0 < last {
            let read = log
                .read_to_apply(self.opened.store.applied().next(), LogIndex(last + 1), 30_000)
                .unwrap();
            self.applier
                .apply(&Vec::from_iter(read.into_iter().map(committed)))
                .unwrap();
        }
    }

    fn assert_readable(&self) {
        for entry in &self.entries[self.opened.store.checkpointed().0 as usize..self.logged] {
            assert_eq!(self.read(entry.index.0).unwrap(), entry.data, "entry {}", entry.index);
        }
    }

    fn backing_len(&self) -> u64 {
        let file = self.disk.open(&data::path(FILE), OpenHow::default());
        file.map_or(0, |file| file.len().unwrap())
    }

    fn assert_exact(&mut self) {
        self.step(Step::Log).and_then(|()| self.apply(u64::MAX)).unwrap();
        self.assert_readable();
        let mut expected = content(&self.entries);
        let len = (expected.len() as u64).max(self.backing_len()).next_multiple_of(BLOCK);
        expected.resize(len as usize, 0);
        let mut found = vec![0; expected.len()];
        self.opened.store.data.read(FILE, &mut found, 0).unwrap();
        assert_eq!(
            found.iter().zip(&expected).position(|(a, b)| a != b),
            None,
            "the first wrong byte"
        );
        let stored = sums::read(&self.meta, FILE, 0..len / BLOCK).unwrap();
        for (block, sum) in expected.chunks(BLOCK as usize).zip(stored) {
            assert!(sum == sums::of(block) || (sum == sums::HOLE && block.iter().all(|byte| *byte == 0)));
        }
    }
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => prop_oneof![1..20_000_u64, Just(2 * BLOCK)].prop_map(Step::Append),
        1 => (0..130_u64, 1..14_000_u64).prop_map(|(at, len)| Step::Overwrite(at, len)),
        1 => prop_oneof![
            (0..100_u64, 1..14_000_u64).prop_map(|(at, len)| Step::Punch(at, len)),
            (0..100_u64).prop_map(Step::Truncate),
            Just(Step::Purge),
        ],
        4 => Just(Step::Log),
        2 => (1..6_u64).prop_map(Step::Apply),
        1 => Just(Step::Checkpoint),
        1 => Just(Step::Replace),
    ]
}

proptest! {
    #![proptest_config(crate::model::config(150, "tests/regressions/log_bypass.txt"))]

    #[test]
    fn entries_stay_readable_until_no_peer_needs_them(steps in prop::collection::vec(step(), 1..40), seed: u64) {
        let mut replica = Replica::new();
        replica.opened.store.placements.retain_after(LogIndex::ZERO);
        for step in steps.into_iter().chain([Step::Purge, Step::Log, Step::Apply(99), Step::Checkpoint]) {
            replica.step(step).unwrap();
        }
        replica.crash(seed);
        let first = replica.opened.log.reader().first_index();
        for entry in replica.entries.iter().filter(|entry| entry.index >= first) {
            prop_assert_eq!(&replica.read(entry.index.0)?, &entry.data);
        }
        replica.opened.store.placements.retain_after(replica.opened.store.applied());
        replica.step(Step::Checkpoint).unwrap();
        match replica.disk.list("retained") {
            Ok(names) => prop_assert!(names.is_empty()),
            Err(error) => prop_assert_eq!(error.kind(), std::io::ErrorKind::NotFound),
        }
    }

    #[test]
    fn a_crash_at_any_call_leaves_exactly_the_logged_bytes(steps in prop::collection::vec(step(), 1..40), seed: u64) {
        let mut calm = Replica::after(&steps);
        let calls = calm.disk.calls() - Replica::new().disk.calls();
        calm.assert_exact();
        let apart = (calls / 6).max(1);
        for at in (seed % apart..calls).step_by(apart as usize) {
            let mut replica = Replica::new();
            replica.disk.fail_after(at);
            let failed = steps.iter().position(|step| replica.step(*step).is_err());
            replica.crash(seed ^ at);
            replica.assert_exact();
            for step in &steps[failed.map_or(0, |at| at + 1)..] {
                replica.step(*step).unwrap();
                replica.assert_readable();
            }
            replica.assert_exact();
        }
    }
}

#[test]
fn an_append_is_in_its_file_before_it_is_applied_and_takes_one_block_of_the_log() {
    let mut replica = Replica::after(&[Step::Append(100 * BLOCK), Step::Log]);
    assert_eq!(
        (replica.backing_len(), replica.opened.log.written()),
        (100 * BLOCK, BLOCK)
    );
    let calls = replica.disk.calls();
    replica.apply(1).unwrap();
    assert_eq!(replica.disk.calls(), calls, "applying wrote something");
    replica.assert_exact();
}

#[test]
fn overwrites_and_appends_after_an_uncheckpointed_truncation_stay_in_the_log() {
    let start = [Step::Append(10), Step::Truncate(0), Step::Log, Step::Apply(9)];
    let mut replica = Replica::after(&[&start[..], &[Step::Append(3 * BLOCK), Step::Log]].concat());
    assert_eq!(replica.opened.store.placements.bytes(), 0);
    for step in [
        Step::Apply(9),
        Step::Checkpoint,
        Step::Overwrite(0, 3 * BLOCK),
        Step::Log,
    ] {
        replica.step(step).unwrap();
    }
    assert_eq!(replica.opened.store.placements.bytes(), 0);
    replica
        .step(Step::Append(BLOCK))
        .and_then(|()| replica.step(Step::Log))
        .unwrap();
    assert_eq!(replica.opened.store.placements.bytes(), BLOCK);
}

#[test]
fn changed_or_corrupt_blocks_cannot_be_sent_but_do_not_stop_redo() {
    let bypassed = [Step::Append(2 * BLOCK), Step::Log];
    let replica = Replica::after(&[&bypassed[..], &[Step::Overwrite(0, 1), Step::Log, Step::Apply(9)]].concat());
    assert_eq!(replica.opened.store.checkpointed(), LogIndex(1));
    assert!(matches!(replica.read(1), Err(LogError::Superseded { .. })));
    let mut replica = Replica::after(&bypassed);
    replica.disk.corrupt(&data::path(FILE), 5000).unwrap();
    assert!(matches!(replica.read(1), Err(LogError::Superseded { .. })));
    replica.crash(1);
    assert_eq!(replica.applier.look(FILE, 0).unwrap(), State::Sound);
    assert!(matches!(replica.applier.look(FILE, 1).unwrap(), State::Corrupt(_)));
}

#[test]
fn a_resync_removes_the_blocks_of_the_log_that_it_gives_up() {
    let applied = [Step::Append(BLOCK), Step::Log, Step::Apply(1), Step::Checkpoint];
    let replica = Replica::after(&[&applied[..], &[Step::Append(2 * BLOCK), Step::Log]].concat());
    assert_eq!(replica.backing_len(), 3 * BLOCK);
    let (disk, meta) = (replica.disk.clone(), replica.meta.clone());
    Target::begin(disk, meta, &identity(), true, None, 0, &mut |_, _| {}).unwrap();
    assert_eq!(replica.backing_len(), BLOCK);
}

#[test]
fn no_checkpoint_follows_the_failed_sync_of_a_bypass() {
    // The first bypass to a file begins by syncing the file's directory. An earlier append of 100 bytes is too small
    // for a bypass, so that sync fails. After an earlier append of a whole block, the sync of the data fails.
    for first in [100, BLOCK] {
        let mut replica = Replica::after(&[Step::Append(first), Step::Log, Step::Apply(1), Step::Append(4 * BLOCK)]);
        replica.disk.fail_sync_after(0);
        assert!(replica.step(Step::Log).is_err());
        assert!(replica.step(Step::Checkpoint).is_err());
        replica.crash(1);
        replica.assert_exact();
    }
}

#[test]
fn a_bypass_that_cannot_be_listed_falls_back_to_the_log() {
    let mut replica = Replica::after(&[Step::Append(4 * BLOCK)]);
    replica.disk.fail_sync_after(1);
    replica.step(Step::Log).unwrap();
    assert_eq!(replica.opened.store.placements.bytes(), 0);
    replica.crash(1);
    replica.assert_exact();
}
