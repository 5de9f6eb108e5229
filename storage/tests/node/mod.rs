//! One replica's store for tests, with the real planner. A test performs the work of the event loop and of the log,
//! apply and checkpoint threads, one step at a time.

// Each test uses only a part of this module.
#![allow(dead_code, unreachable_pub)]

pub mod look;
pub mod script;

use crate::model::build;
use holdfast_storage::apply::{Applier, Committed};
use holdfast_storage::disk::Disk;
use holdfast_storage::error::{LogError, StoreError};
use holdfast_storage::integrity::check::Part;
use holdfast_storage::log::Thresholds;
use holdfast_storage::log::effects::{CheckPart, Effect, Entry};
use holdfast_storage::log::{Geometry, HardState, Log, LogEntry};
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::open::{self, Opened};
use holdfast_storage::plan::op::{Op, Refusal, Reply};
use holdfast_storage::plan::{self, Planned};
use holdfast_storage::store::identity::Identity;
use holdfast_storage::store::{Store, checkpoint};
use holdfast_storage::types::{Ino, LogIndex, Term, Time};
use std::sync::Arc;

pub const SMALL: Geometry = Geometry {
    segment_bytes: 512 << 10,
    segments: 4,
};
const TERM: Term = Term(3);

pub fn identity() -> Identity {
    Identity {
        cluster: "pbx".into(),
        node: "n1".into(),
        store: [7; 16],
        joined: LogIndex::ZERO,
    }
}

pub struct Node<D: Disk> {
    pub disk: D,
    pub meta: SimMeta,
    pub store: Arc<Store<D, SimMeta>>,
    pub log: Log<D>,
    pub applier: Applier<D, SimMeta>,
    /// The entries that are sequenced but not yet in the log.
    pub waiting: Vec<LogEntry>,
    /// Selects the writes that use the log bypass. By default there are none.
    pub bypass: Option<Thresholds>,
    pub clean: bool,
    pub torn: Option<String>,
}

impl<D: Disk> Node<D> {
    /// Formats a new store, and applies the first entry, which creates the root directory.
    pub fn format(disk: D, now: Time) -> Self {
        open::format_as(&disk, &identity(), SMALL).expect("formats");
        let mut node = Self::open(disk, SimMeta::new()).expect("opens");
        node.sequence(plan::root(now));
        node.append().and_then(|()| node.apply(1)).expect("nothing fails yet");
        node
    }

    /// Creates the store's first file, named `a`, with `len` bytes. The changes are only sequenced.
    pub fn make_file(&mut self, now: Time, len: u64) {
        let create = build::create(Ino::ROOT, "a", libc::S_IFREG | 0o644, build::SUPERUSER);
        let write = build::write(Ino(2), 0, vec![7; len as usize]);
        for op in [create, write] {
            self.propose(now, &op).expect("nothing refuses it");
        }
    }

    pub fn open(disk: D, meta: SimMeta) -> Result<Self, StoreError> {
        Self::open_as(disk, meta, identity())
    }

    pub fn open_as(disk: D, meta: SimMeta, identity: Identity) -> Result<Self, StoreError> {
        let Opened {
            store,
            log,
            clean,
            redo,
            recovered,
            ..
        } = open::open(disk.clone(), meta.clone(), identity)?;
        let applier = Applier::new(store.clone(), redo)?;
        Ok(Self {
            disk,
            meta,
            store,
            log,
            applier,
            waiting: Vec::new(),
            bypass: None,
            clean,
            torn: recovered.torn,
        })
    }

    pub fn logged(&self) -> LogIndex {
        self.log.reader().last_index()
    }

    pub fn sequenced(&self) -> LogIndex {
        self.waiting.last().map_or_else(|| self.logged(), |entry| entry.index)
    }

    pub fn sequence(&mut self, effects: Vec<Effect>) {
        let index = self.sequenced().next();
        self.store.overlay.sequence(index, &effects);
        let data = Entry { term: TERM, effects }.encode();
        self.waiting.push(LogEntry {
            index,
            term: TERM,
            kind: 0,
            data,
        });
    }

    /// Plans an operation and sequences its effects. An operation that changes nothing is not sequenced.
    pub fn propose(&mut self, now: Time, op: &Op) -> Result<Reply, Refusal> {
        loop {
            match plan::plan(&*self.store, now, op) {
                Planned::Do { effects, reply, .. } => {
                    if !effects.is_empty() {
                        self.sequence(effects);
                    }
                    return Ok(reply);
                }
                Planned::Refused(refusal) => return Err(refusal),
                Planned::Need(keys) => self.store.bring(&keys).expect("the metadata store answers"),
            }
        }
    }

    /// Appends the waiting entries to the log, and fails if the log is full.
    pub fn append_without_room(&mut self) -> Result<(), LogError> {
        let state = HardState {
            term: TERM,
            vote: 1,
            commit: LogIndex::ZERO,
        };
        self.log.append_placing(Some(state), &self.waiting, self.bypass)?;
        self.waiting.clear();
        Ok(())
    }

    /// Appends the waiting entries to the log. If the log is full, a checkpoint makes room first.
    pub fn append(&mut self) -> Result<(), StoreError> {
        match self.append_without_room() {
            Err(LogError::Full) => {
                self.apply(usize::MAX)?;
                self.checkpoint()?;
                let stored = self.logged();
                self.waiting.retain(|entry| entry.index > stored);
                self.append_without_room()?;
            }
            appended => appended?,
        }
        Ok(())
    }

    /// Applies at most `count` entries from the log, in one batch.
    pub fn apply(&mut self, count: usize) -> Result<Vec<Part>, StoreError> {
        let (from, last) = (self.store.applied(), self.logged());
        let to = last.0.min(from.0.saturating_add(count as u64));
        if from.0 >= to {
            return Ok(Vec::new());
        }
        let entries = self.log.reader().read(from.next(), LogIndex(to + 1), usize::MAX)?;
        let committed = |entry: LogEntry| Committed {
            index: entry.index,
            term: entry.term,
            data: entry.data,
        };
        let entries: Vec<Committed> = entries.into_iter().map(committed).collect();
        self.applier.apply(&entries)
    }

    /// Appends the waiting entries and applies the whole log. Neither may fail.
    pub fn apply_all(&mut self) {
        self.append().expect("appends");
        self.apply(usize::MAX).expect("applies");
    }

    /// Sequences a check of this part, applies the whole log and returns the answer.
    pub fn check(&mut self, part: CheckPart) -> Part {
        self.sequence(vec![Effect::Check { id: 5, part }]);
        self.append().expect("appends");
        self.apply(usize::MAX).expect("applies").pop().expect("an answer")
    }

    /// Returns the digest with which this replica answers a check.
    pub fn digest(&mut self) -> Vec<u8> {
        let part = CheckPart::Meta {
            from: bytes::Bytes::new(),
            limit: 0,
        };
        self.check(part).found.expect("answers").hash
    }

    pub fn checkpoint(&mut self) -> Result<(), StoreError> {
        let index = checkpoint::run(&self.store)?;
        self.log.trim(index);
        Ok(())
    }

    /// Simulates the loss of leadership: drops the pending changes and the entries that are not in the log.
    pub fn forget(&mut self) {
        self.store.overlay.forget_pending();
        self.waiting.clear();
    }
}
