//! Writes large appends once. Their whole blocks are *placed* directly in the data file, and the log stores only their
//! checksums (docs/adr/0028-write-large-data-once.md).
//!
//! Placement is local to one log. Entries are complete in memory and on the network, and a reader restores them. Four
//! rules keep it safe:
//!
//! 1. Blocks are placed only beyond the end of the data file, where no entry above the checkpoint has changed anything
//!    (`fresh`). They overwrite nothing, and redo never writes over them out of order.
//! 2. The blocks are synced before their record is written (`placer`), so a record is never found without them.
//! 3. Blocks whose entry is replaced, or never reached the log, are removed before anything else is applied
//!    (`reclaim`). Until then they have no checksum and read as holes.
//! 4. Apply publishes a checkpoint before it changes placed blocks ([`Placements::is_changed_by`]). Redo can
//!    therefore skip them. The checkpoint first copies those that a peer still lacks (`retained`).

mod fresh;
mod placer;
pub(crate) mod reclaim;
pub(super) mod record;
pub(crate) mod retained;

pub(super) use placer::{Placed, Placer};

use super::effects;
use crate::data::sums::{self, Sum};
use crate::disk::buffer::Buffer;
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::is_unreadable;
use crate::types::{BLOCK, Ino, LogIndex};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Which writes are placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// The fewest bytes in whole blocks that a write must have.
    pub write_bytes: u64,
    /// The bytes that must have been appended to the file since any other change. They pay for the extra syncs at the
    /// start, and for a checkpoint if the file is changed or deleted soon afterwards.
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

/// The blocks of one entry that are in the data file and not in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    pub ino: Ino,
    /// The offset of the first block.
    pub offset: u64,
    pub sums: Vec<Sum>,
}

impl Placement {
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

/// The placements of the entries above the published checkpoint. The log's writer adds them and apply looks them up.
#[derive(Default)]
pub struct Placements {
    state: Mutex<State>,
    /// Held while blocks are placed, and during a repair.
    turn: Mutex<()>,
    was_allowed: AtomicBool,
    has_failed_sync: AtomicBool,
}

#[derive(Default)]
struct State {
    checkpoint: LogIndex,
    /// A peer may need the entries after this index. It is `None` in a process that knows nothing of peers.
    retain_after: Option<LogIndex>,
    by_index: BTreeMap<LogIndex, Arc<Placement>>,
    /// The range that covers all placements of each file.
    by_file: BTreeMap<Ino, Range<u64>>,
    bytes: u64,
}

impl State {
    fn insert(&mut self, index: LogIndex, placement: Arc<Placement>) {
        let range = placement.range();
        let all = self.by_file.entry(placement.ino).or_insert_with(|| range.clone());
        *all = all.start.min(range.start)..all.end.max(range.end);
        self.bytes += placement.bytes();
        self.by_index.insert(index, placement);
    }

    /// Keeps the placements that `keep` selects, and returns the others.
    fn retain(&mut self, keep: impl Fn(LogIndex) -> bool) -> Vec<Arc<Placement>> {
        (self.bytes, self.by_file) = (0, BTreeMap::new());
        let mut removed = Vec::new();
        for (index, placement) in std::mem::take(&mut self.by_index) {
            if keep(index) {
                self.insert(index, placement);
            } else {
                removed.push(placement);
            }
        }
        removed
    }
}

impl Placements {
    /// Returns true if the sync of a placement has failed. That may have dropped any unsynced page of the file, so no
    /// checkpoint may follow: redo must write those pages again.
    pub(crate) fn has_failed_sync(&self) -> bool {
        self.has_failed_sync.load(Ordering::Acquire)
    }

    pub(super) fn new(checkpoint: LogIndex, found: BTreeMap<LogIndex, Placement>) -> Self {
        let placements = Self::default();
        placements.state().checkpoint = checkpoint;
        for (index, placement) in found {
            placements.insert(index, Arc::new(placement));
        }
        placements
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn get(&self, index: LogIndex) -> Option<Arc<Placement>> {
        self.state().by_index.get(&index).cloned()
    }

    /// Keeps the entries after `index` readable for the peers, even if their files change.
    pub fn retain_after(&self, index: LogIndex) {
        self.state().retain_after = Some(index);
    }

    /// Returns the placed bytes of all entries above the checkpoint.
    pub fn bytes(&self) -> u64 {
        self.state().bytes
    }

    /// Returns the range that covers the placed blocks of a file.
    pub(crate) fn range_of(&self, ino: Ino) -> Option<Range<u64>> {
        self.state().by_file.get(&ino).cloned()
    }

    /// Returns true if applying the entry with this index and data would change blocks that an earlier entry placed.
    pub(crate) fn is_changed_by(&self, index: LogIndex, data: &[u8]) -> bool {
        let state = self.state();
        if state.by_index.is_empty() || state.by_index.contains_key(&index) {
            return false;
        }
        effects::data_changes(data).any(|change| {
            let overlaps = |range: &Range<u64>| range.start < change.range.end && change.range.start < range.end;
            let is_hit = |placed: &Arc<Placement>| placed.ino == change.ino && overlaps(&placed.range());
            let mut earlier = state.by_index.range(..index).map(|(_, placed)| placed);
            state.by_file.get(&change.ino).is_some_and(overlaps) && earlier.any(is_hit)
        })
    }

    /// Returns true if the log has placed blocks or has been allowed to place them.
    pub(crate) fn is_enabled(&self) -> bool {
        self.was_allowed.load(Ordering::Relaxed) || self.bytes() > 0
    }

    /// Records that this checkpoint is published.
    pub(crate) fn release(&self, checkpoint: LogIndex) {
        let mut state = self.state();
        state.checkpoint = checkpoint;
        state.retain(|index| index > checkpoint);
    }

    /// Prevents new placements until the guard is dropped.
    pub(crate) fn pause(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn insert(&self, index: LogIndex, placement: Arc<Placement>) {
        self.state().insert(index, placement);
    }

    /// Removes and returns the placements of the entries from `first` on.
    pub(super) fn discard_from(&self, first: LogIndex) -> Vec<Arc<Placement>> {
        self.state().retain(|index| index < first)
    }

    fn checkpoint(&self) -> LogIndex {
        self.state().checkpoint
    }
}
