//! The types and reads that a repair uses. A peer supplies only data that has exactly the requested checksum. The node
//! under repair stores only data that is certain to be still current (`Applier::repair_blocks`, `repair_keys`).

use crate::data::sums::{self, Sum};
use crate::disk::Disk;
use crate::disk::aligned::AlignedBuf;
use crate::error::StoreError;
use crate::log::LogReader;
use crate::log::effects::{Effect, Entry};
use crate::meta::Meta;
use crate::store::Store;
use crate::types::{BLOCK, Ino, LogIndex};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The state of a block on disk. The apply thread determines it between two batches, when no write is in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The block is a hole, or its data matches its checksum.
    Sound,
    /// The block is unreadable, or its data does not match this stored checksum.
    Corrupt(Sum),
    /// The block was found corrupt during a partial overwrite, so only the peers know its correct checksum.
    Damaged,
    /// The state is not known yet, because redo is still running or the disk is too slow.
    NotYet,
}

/// The correct content of a block, fetched from a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    pub ino: Ino,
    pub number: u64,
    /// The correct checksum: either the one stored on this replica, or the one that the peers reported.
    pub is: Sum,
    /// The block's data. It is empty for a hole.
    pub data: Bytes,
    /// True if only one peer has this content. That is enough to repair a damaged block, but not to override a stored
    /// checksum.
    pub by_one: bool,
}

/// A metadata key with the value that the peers have for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    pub key: Bytes,
    /// `None` means that the key must be deleted.
    pub value: Option<Bytes>,
}

/// The keys and byte ranges that log entries have changed since the replicas were compared. For these, the peers'
/// values from the comparison are outdated.
#[derive(Debug, Default)]
pub struct Since {
    /// True if the changes are unknown, so that everything counts as changed.
    anything: bool,
    keys: BTreeSet<Bytes>,
    /// The changed byte ranges of each file.
    data: BTreeMap<Ino, Vec<Range<u64>>>,
}

/// The most entries, and the most bytes of them, that `Since::read` searches for changes. An older comparison must be
/// repeated.
const LATER_ENTRIES: u64 = 1 << 15;
const LATER_BYTES: usize = 64 << 20;
const STEP_BYTES: usize = 4 << 20;

impl Since {
    /// Treats everything as changed. Use it for blocks that were requested by their locally stored checksum: they are
    /// then repaired only if that checksum is still stored.
    pub fn anything() -> Self {
        Self {
            anything: true,
            ..Self::default()
        }
    }

    /// Collects the changes of the entries after `as_of`, up to `applied`. Returns `None` if there are too many, or if
    /// the log does not reach back that far.
    pub fn read<D: Disk>(log: &LogReader<D>, as_of: LogIndex, applied: LogIndex) -> Result<Option<Self>, StoreError> {
        let mut since = Self::default();
        let (mut at, mut bytes) = (as_of, 0);
        // `as_of` comes from a peer. This replica cannot have been compared at an index that it has not applied yet.
        if as_of > applied {
            return Ok(None);
        }
        if applied.0 - as_of.0 > LATER_ENTRIES || (as_of < applied && log.first_index() > as_of.next()) {
            return Ok(None);
        }
        while at < applied {
            let entries = log.read_outlines(at.next(), applied.next(), STEP_BYTES)?;
            let Some(last) = entries.last().map(|entry| entry.index) else {
                return Ok(None);
            };
            at = last;
            for entry in entries.iter().filter(|entry| !entry.data.is_empty()) {
                bytes += entry.data.len();
                Entry::decode(entry.index, &entry.data)?
                    .effects
                    .iter()
                    .for_each(|effect| since.note(effect));
            }
            if bytes > LATER_BYTES {
                return Ok(None);
            }
        }
        Ok(Some(since))
    }

    fn note(&mut self, effect: &Effect) {
        let (ino, range) = match effect {
            Effect::Put { key, .. } | Effect::Delete { key } => {
                self.keys.insert(key.clone());
                return;
            }
            Effect::Write { ino, offset, data } => (ino, *offset..offset.saturating_add(data.len() as u64)),
            Effect::Zero { ino, offset, len } => (ino, *offset..offset.saturating_add(*len)),
            Effect::Truncate { ino, size } => (ino, *size..u64::MAX),
            Effect::Purge { ino } => (ino, 0..u64::MAX),
            Effect::Check { .. } => return,
        };
        self.data.entry(*ino).or_default().push(range);
    }

    pub(crate) fn has_key(&self, key: &[u8]) -> bool {
        self.anything || self.keys.contains(key)
    }

    pub(crate) fn has_block(&self, ino: Ino, number: u64) -> bool {
        let (from, to) = (number * BLOCK, (number + 1) * BLOCK);
        let ranges = self.data.get(&ino).map(Vec::as_slice).unwrap_or_default();
        self.anything || ranges.iter().any(|range| range.start < to && range.end > from)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairOutcome {
    Done,
    /// The block or key was already correct.
    Sound,
    /// The repair was skipped, because the block or key has changed since or is not ready for repair. It must be
    /// examined again.
    Changed,
    /// The disk failed to store the repair, or returned different data afterwards.
    DoesNotHold,
}

/// Returns the hash of a metadata value.
pub fn hash_of(value: &[u8]) -> Sum {
    blake3::hash(value).as_bytes()[..16]
        .try_into()
        .expect("a hash is longer")
}

/// Reads a block for a peer. Returns `None` unless its data has the checksum `sum`.
pub fn block<D: Disk, M: Meta>(
    store: &Store<D, M>,
    ino: Ino,
    number: u64,
    sum: Sum,
) -> Result<Option<Bytes>, StoreError> {
    let mut buffer = AlignedBuf::zeroed(BLOCK as usize);
    store.data.read_from_disk(ino, &mut buffer, number * BLOCK)?;
    Ok((sums::of(&buffer) == sum).then(|| Bytes::copy_from_slice(&buffer)))
}

/// Reads a metadata value for a peer. Returns `None` unless it has this hash.
pub fn value<D: Disk, M: Meta>(store: &Store<D, M>, key: &[u8], hash: Sum) -> Result<Option<Bytes>, StoreError> {
    Ok(store.meta.get(key)?.filter(|value| hash_of(value) == hash))
}
