//! Checkpoints. The effects of all entries up to the published checkpoint index are synced to the metadata database and
//! the data files. Redo therefore starts after that index, and the log up to it can be reused.
//!
//! The index is written alternately to two files, called slots. A torn slot fails its checksum, and the other slot is
//! then used.

use crate::data;
use crate::disk::aligned::AlignedBuf;
use crate::disk::state_file::open_existing;
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::StoreError;
use crate::log::bypass::retained;
use crate::meta::Meta;
use crate::store::Store;
use crate::types::{LogIndex, NUMBER_MAX};
use std::cell::Cell;

const SLOTS: [&str; 2] = ["checkpoint.a", "checkpoint.b"];
const MAGIC: &[u8; 8] = b"hf-chkpt";
const LEN: usize = 64;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Slot {
    /// Rises with each write of a slot, and so shows which slot is the newer one.
    sequence: u64,
    index: LogIndex,
}

impl Slot {
    fn encode(self) -> [u8; LEN] {
        let mut out = [0; LEN];
        out[..8].copy_from_slice(MAGIC);
        out[8..16].copy_from_slice(&self.sequence.to_le_bytes());
        out[16..24].copy_from_slice(&self.index.0.to_le_bytes());
        let sum = blake3::hash(&out[..32]);
        out[32..].copy_from_slice(sum.as_bytes());
        out
    }

    fn decode(bytes: &[u8; LEN]) -> Option<Self> {
        if &bytes[..8] != MAGIC || blake3::hash(&bytes[..32]).as_bytes() != &bytes[32..] {
            return None;
        }
        let number = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        let sequence = number(8);
        let index = LogIndex(number(16));
        (sequence.max(index.0) < NUMBER_MAX).then_some(Self { sequence, index })
    }
}

/// Reads a slot with direct I/O. After a failed sync, the page cache may show a checkpoint that never reaches the disk.
/// Trusting it would let the log overwrite entries that redo still needs.
fn read_slot<D: Disk>(disk: &D, path: &str) -> Result<Option<Slot>, StoreError> {
    let Some(file) = open_existing(disk, path, OpenHow::DIRECT)? else {
        return Ok(None);
    };
    let mut block = AlignedBuf::zeroed(LEN);
    file.read_at(&mut block, 0).map_err(StoreError::disk("reading", path))?;
    Ok(block.first_chunk().and_then(Slot::decode))
}

/// Returns the newest valid slot and its position in `SLOTS`.
///
/// An unreadable slot is treated as torn if the other slot is valid. Redo may then start at the older checkpoint,
/// provided that the log still reaches back to it. The next checkpoint overwrites the unreadable slot.
fn newest<D: Disk>(disk: &D) -> Result<Option<(usize, Slot)>, StoreError> {
    let mut found: Option<(usize, Slot)> = None;
    let mut read_error = None;
    for (number, path) in SLOTS.iter().enumerate() {
        match read_slot(disk, path) {
            Ok(Some(slot)) if found.is_none_or(|(_, best)| slot.sequence > best.sequence) => {
                found = Some((number, slot));
            }
            Ok(_) => {}
            Err(error) => read_error = Some(error),
        }
    }
    match (found, read_error) {
        (None, Some(error)) => Err(error),
        (found, Some(error)) => {
            tracing::warn!(
                why = crate::error::chain(&error),
                "one of the two checkpoint files is unreadable; using the other"
            );
            Ok(found)
        }
        (found, None) => Ok(found),
    }
}

/// Returns the index of the last published checkpoint. Every formatted store has one.
pub(crate) fn published<D: Disk>(disk: &D) -> Result<LogIndex, StoreError> {
    match newest(disk)? {
        Some((_, slot)) => Ok(slot.index),
        None => Err(StoreError::Identity {
            path: "checkpoint.a, checkpoint.b".into(),
            why: "both are unreadable, so the log cannot be replayed; keep this store and see \"Resync a node\" in \
                 docs/operations.md"
                .into(),
        }),
    }
}

/// Makes `index` the durable checkpoint. Everything up to it must already be synced.
pub(crate) fn publish<D: Disk>(disk: &D, index: LogIndex) -> Result<(), StoreError> {
    // Overwrite the older slot, so that the newer one survives if a crash tears this write.
    let newest = newest(disk)?;
    let (number, sequence) = match newest {
        Some((newest_number, slot)) => (1 - newest_number, slot.sequence + 1),
        None => (0, 1),
    };
    let path = SLOTS[number];
    let file = disk
        .open(path, OpenHow::CREATE_DIRECT)
        .map_err(StoreError::disk("opening", path))?;
    // Write a whole block, because a partial write to an unreadable block fails.
    let mut block = AlignedBuf::zeroed(LEN);
    block[..LEN].copy_from_slice(&Slot { sequence, index }.encode());
    file.write_at(&block, 0).map_err(StoreError::disk("writing", path))?;
    file.sync_data().map_err(StoreError::disk("syncing", path))?;
    // The file may have been created just now, so its name must be synced too.
    disk.sync_dir("")
        .map_err(StoreError::disk("syncing", "the store directory"))
}

/// Turns arbitrary bytes into a slot with a valid magic and checksum, for fuzzing.
#[cfg(any(test, fuzzing))]
pub(crate) fn sealed(bytes: &[u8]) -> [u8; LEN] {
    let mut slot = [0; LEN];
    let len = bytes.len().min(24);
    slot[..len].copy_from_slice(&bytes[..len]);
    slot[..8].copy_from_slice(MAGIC);
    let sum = blake3::hash(&slot[..32]);
    slot[32..].copy_from_slice(sum.as_bytes());
    slot
}

/// Returns true if the next sequence number or log index would reach `NUMBER_MAX`, which no real store does.
#[cfg(any(test, fuzzing))]
pub(crate) fn is_at_an_end<D: Disk>(disk: &D) -> bool {
    let newest = newest(disk).expect("the disk reads");
    newest.is_some_and(|(_, slot)| slot.sequence.max(slot.index.0) + 1 >= NUMBER_MAX)
}

#[cfg(any(test, fuzzing))]
pub(crate) fn encoded(sequence: u64, index: LogIndex) -> [u8; LEN] {
    Slot { sequence, index }.encode()
}

/// Syncs everything that is applied so far, and publishes its index as the checkpoint.
///
/// This runs concurrently with the apply thread. Entries that are applied in the meantime may be partly synced too,
/// which is harmless because redo applies them again.
///
/// After an error the process must exit, because the page cache cannot be trusted after a failed sync.
pub fn run<D: Disk, M: Meta>(store: &Store<D, M>) -> Result<LogIndex, StoreError> {
    thread_local! {
        static IS_RUNNING: Cell<bool> = const { Cell::new(false) };
    }
    // A test's disk may call this function in the middle of a checkpoint, which would otherwise deadlock.
    if IS_RUNNING.replace(true) {
        return Ok(store.checkpointed());
    }
    let outcome = run_exclusively(store);
    // The state from before a resync is needed only until a checkpoint has reached the end of that resync.
    if let (Ok(index), Some((kept, joined))) = (&outcome, &store.kept)
        && index >= joined
    {
        kept.release();
    }
    IS_RUNNING.set(false);
    outcome
}

/// Does the work of `run`, for one thread at a time.
fn run_exclusively<D: Disk, M: Meta>(store: &Store<D, M>) -> Result<LogIndex, StoreError> {
    let _guard = store.checkpointing.lock();
    // Read the index before the syncs. They are certain to cover only what was applied before they began.
    let index = store.applied();
    let has_advanced = index != store.checkpointed();
    if has_advanced {
        store.data.sync()?;
        store.hashes.save(&store.meta, store.checkpointed(), index)?;
        store.meta.flush()?;
        // If a sync of bypassed blocks has failed, the kernel may have dropped other pages of that file too. Redo must
        // write them again, so the checkpoint must not advance.
        if store.placements.has_failed_sync() {
            return Err(StoreError::disk("syncing", "data")(data::earlier_sync_failed()));
        }
    }
    // Save copies of the bypassed blocks that a peer still lacks. This comes after the syncs, because the peers
    // have usually caught up by then.
    retained::update(store.data.disk(), &store.placements, index);
    if !has_advanced {
        return Ok(index);
    }
    // After a crash here, redo starts at the previous checkpoint and repeats changes that are already synced.
    publish(store.data.disk(), index)?;
    if store.placements.is_enabled() {
        // Write the other slot too. The log has no copy of bypassed blocks, and they may be changed after this
        // checkpoint. Redo must therefore never start at an earlier one, even if one slot becomes unreadable.
        publish(store.data.disk(), index)?;
    }
    // This comes last, because it forgets the bypasses up to `index`, which are needed until the checkpoint is durable.
    store.set_checkpointed(index);
    Ok(index)
}
