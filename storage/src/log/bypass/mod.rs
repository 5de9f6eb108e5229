//! The log bypass, which saves the disk from writing large appends twice. The whole blocks of such an append are
//! written directly to the data file, and the log stores only their checksums
//! (docs/internals/adr/0028-write-large-data-once.md).
//!
//! Each node's log decides independently which writes bypass it. Entries are complete in memory and on the network, and
//! a reader of the log restores the blocks from the data file. Four rules keep this safe:
//!
//! 1. Blocks bypass the log only beyond the end of the data file, where no entry above the checkpoint has changed
//!    anything (`fresh`). They overwrite nothing, and redo never writes over them out of order.
//! 2. The blocks are synced before their log record is written (`writer`), so a record is never found without them.
//! 3. Blocks whose entry is replaced, or never reached the log, are removed before anything else is applied
//!    (`reclaim`). Until then they have no checksum and read as holes.
//! 4. The applier publishes a checkpoint before it changes bypassed blocks ([`Bypasses::is_changed_by`]).
//!    Redo can therefore skip them. The checkpoint first copies the blocks that a peer still lacks (`retained`).

mod fresh;
pub(crate) mod reclaim;
pub(super) mod record;
pub(crate) mod retained;
mod writer;

pub(super) use writer::{BypassEntry, BypassWriter};

use super::effects;
use crate::data::sums::{self, Sum};
use crate::disk::buffer::Buffer;
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::is_unreadable;
use crate::types::{BLOCK, Ino, LogIndex};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The conditions under which a write bypasses the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// The minimum size of the write in bytes, counting only its whole blocks.
    pub write_bytes: u64,
    /// How many bytes must already have been appended to the file since any other change. Only a long run of appends
    /// saves enough to outweigh the extra syncs at its start, and the checkpoint that is needed if the file is changed
    /// or deleted soon afterwards.
    pub after_bytes: u64,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self {
            write_bytes: 64 << 10,
            after_bytes: 8 << 20,
        }
    }
}

/// One bypass of the log: the blocks of an entry that are in the data file and not in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bypass {
    pub ino: Ino,
    /// The offset of the first block.
    pub offset: u64,
    pub sums: Vec<Sum>,
}

impl Bypass {
    pub fn bytes(&self) -> u64 {
        self.sums.len() as u64 * BLOCK
    }

    pub fn range(&self) -> Range<u64> {
        self.offset..self.offset + self.bytes()
    }

    /// Reads the blocks from a file, and returns `None` if they are missing, changed or corrupt.
    fn read(&self, disk: &impl Disk, path: &str, offset: u64) -> io::Result<Option<Buffer>> {
        let mut blocks = Buffer::new(self.bytes() as usize);
        let len = match disk
            .open(path, OpenHow::DIRECT)
            .and_then(|file| file.read_at(&mut blocks, offset))
        {
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_unreadable(&error) => return Ok(None),
            len => len?,
        };
        blocks[len..].fill(0);
        let is_intact = sums::of_each(&blocks).eq(self.sums.iter().copied());
        Ok(is_intact.then_some(blocks))
    }
}

/// The bypasses of the entries above the published checkpoint. The log's writer adds them, and the applier looks
/// them up.
#[derive(Default)]
pub struct Bypasses {
    state: Mutex<State>,
    /// This lock is held while bypassed blocks are written or discarded, and during a repair.
    turn: Mutex<()>,
    was_allowed: AtomicBool,
    has_failed_sync: AtomicBool,
}

#[derive(Default)]
struct State {
    checkpoint: LogIndex,
    /// A peer may need the entries after this index. It is `None` in a process that knows nothing of peers.
    retain_after: Option<LogIndex>,
    by_index: BTreeMap<LogIndex, Arc<Bypass>>,
    /// For each file, the range that covers all its bypasses.
    by_file: BTreeMap<Ino, Range<u64>>,
    bytes: u64,
}

impl State {
    fn insert(&mut self, index: LogIndex, bypass: Arc<Bypass>) {
        let range = bypass.range();
        let all = self.by_file.entry(bypass.ino).or_insert_with(|| range.clone());
        *all = all.start.min(range.start)..all.end.max(range.end);
        self.bytes += bypass.bytes();
        self.by_index.insert(index, bypass);
    }

    /// Keeps the bypasses whose log index `keep` selects, and returns the others.
    fn retain(&mut self, keep: impl Fn(LogIndex) -> bool) -> Vec<Arc<Bypass>> {
        (self.bytes, self.by_file) = (0, BTreeMap::new());
        let mut removed = Vec::new();
        for (index, bypass) in std::mem::take(&mut self.by_index) {
            if keep(index) {
                self.insert(index, bypass);
            } else {
                removed.push(bypass);
            }
        }
        removed
    }
}

impl Bypasses {
    /// Returns true if the sync of a bypass has failed. The kernel may then have dropped any unsynced page of the
    /// file. No checkpoint may follow, because redo must write those pages again.
    pub(crate) fn has_failed_sync(&self) -> bool {
        self.has_failed_sync.load(Ordering::Acquire)
    }

    pub(super) fn new(checkpoint: LogIndex, found: BTreeMap<LogIndex, Bypass>) -> Self {
        let bypasses = Self::default();
        bypasses.state().checkpoint = checkpoint;
        for (index, bypass) in found {
            bypasses.insert(index, Arc::new(bypass));
        }
        bypasses
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub fn get(&self, index: LogIndex) -> Option<Arc<Bypass>> {
        self.state().by_index.get(&index).cloned()
    }

    /// Keeps the entries after `index` readable for the peers, even if their files change.
    pub fn retain_after(&self, index: LogIndex) {
        self.state().retain_after = Some(index);
    }

    /// Returns how many bytes the entries above the checkpoint have in their data files instead of the log.
    pub fn bytes(&self) -> u64 {
        self.state().bytes
    }

    /// Returns the range that covers the bypassed blocks of a file.
    pub(crate) fn range_of(&self, ino: Ino) -> Option<Range<u64>> {
        self.state().by_file.get(&ino).cloned()
    }

    /// Returns true if applying the entry with this index and data would change the bypassed blocks of an earlier
    /// entry.
    pub(crate) fn is_changed_by(&self, index: LogIndex, data: &[u8]) -> bool {
        let state = self.state();
        if state.by_index.is_empty() || state.by_index.contains_key(&index) {
            return false;
        }
        effects::data_changes(data).any(|change| {
            let overlaps = |range: &Range<u64>| range.start < change.range.end && change.range.start < range.end;
            let is_hit = |bypassed: &Arc<Bypass>| bypassed.ino == change.ino && overlaps(&bypassed.range());
            let mut earlier = state.by_index.range(..index).map(|(_, bypassed)| bypassed);
            state.by_file.get(&change.ino).is_some_and(overlaps) && earlier.any(is_hit)
        })
    }

    /// Returns true if the log contains bypasses or has been allowed to make them.
    pub(crate) fn is_enabled(&self) -> bool {
        self.was_allowed.load(Ordering::Relaxed) || self.bytes() > 0
    }

    /// Records that this checkpoint is published, and forgets the bypasses up to it.
    pub(crate) fn release(&self, checkpoint: LogIndex) {
        let mut state = self.state();
        state.checkpoint = checkpoint;
        state.retain(|index| index > checkpoint);
    }

    /// Prevents new bypasses until the guard is dropped.
    pub(crate) fn pause(&self) -> MutexGuard<'_, ()> {
        self.turn.lock()
    }

    pub(super) fn insert(&self, index: LogIndex, bypass: Arc<Bypass>) {
        self.state().insert(index, bypass);
    }

    /// Removes and returns the bypasses of the entries from `first` on.
    pub(super) fn discard_from(&self, first: LogIndex) -> Vec<Arc<Bypass>> {
        self.state().retain(|index| index < first)
    }

    fn checkpoint(&self) -> LogIndex {
        self.state().checkpoint
    }
}
