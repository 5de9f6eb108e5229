//! The store: one replica's metadata, data files and overlay, and all reads of them.
//!
//! A read sees the applied state on disk combined with the overlay, which holds the changes that are sequenced but not
//! yet applied. Blocks that are read from disk are verified against their checksums. This module never changes the
//! contents of the file system; `apply` does that.

pub mod ancestry;
pub mod checkpoint;
pub(crate) mod clean_stop;
pub mod entry_hashes;
pub mod identity;
pub(crate) mod kept;
pub mod size;
pub mod unverified;

pub use kept::KeptRecord;

use self::kept::KeptState;
use self::unverified::Unverified;
use crate::data::{self, DataFiles, blocks, sums};
use crate::disk::buffer::Buffer;
use crate::disk::{Disk, Space};
use crate::error::StoreError;
use crate::log::bypass::Bypasses;
use crate::meta::Meta;
use crate::meta::key::{self, Key};
use crate::meta::record::{Child, ClassRoot, Dirent, Inode, Xattrs};
use crate::overlay::{Overlay, Piece};
use crate::plan::op::Refusal;
use crate::plan::view::{Seen, View};
use crate::types::{BLOCK, Ino, LogIndex};
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<crate::error::BadRecord> for ReadError {
    fn from(bad: crate::error::BadRecord) -> Self {
        Self::Store(bad.into())
    }
}

pub struct Store<D: Disk, M: Meta> {
    pub meta: M,
    pub data: DataFiles<D>,
    pub overlay: Overlay,
    /// The bypassed blocks, which the log has written straight to their data files.
    pub placements: Arc<Bypasses>,
    /// The state from before the last resync, and the index from which a checkpoint makes it unnecessary.
    pub(crate) kept: Option<(Arc<KeptState<D, M>>, LogIndex)>,
    /// True if `meta` is the metadata of a kept state, whose blocks may have been set aside.
    pub(crate) shows_kept_state: bool,
    /// Held during a checkpoint, because the apply thread can start one while the checkpoint thread runs another.
    checkpointing: Mutex<()>,
    applied: AtomicU64,
    checkpointed: AtomicU64,
    /// The corrupt blocks, as inode and block number, that were found since the last call of `take_corrupt`.
    corrupt_blocks: Mutex<BTreeSet<(Ino, u64)>>,
    pub unverified: Unverified,
    /// Records the term of each applied entry. The applier loads and extends it.
    ancestry: Mutex<ancestry::Ancestry>,
    /// The newest ancestry spans of the node from which this store was last resynced. `load_ancestry` loads them.
    source_tip: OnceLock<ancestry::Ancestry>,
    /// The hash of each log entry. `begin_ancestry` loads the hashes, the node adds those of new entries, and each
    /// checkpoint stores them.
    pub hashes: entry_hashes::EntryHashes,
    /// The mutex for `batch_written`, which wakes the readers that wait for a block that is being applied.
    batch_lock: Mutex<()>,
    batch_written: Condvar,
    /// True if a reader has waited for the batch that is being applied. The applier then skips the pauses that it
    /// otherwise makes within a batch.
    is_batch_awaited: AtomicBool,
    /// How long a reader waits for a batch before it reads the block again. The single-threaded simulator sets it to
    /// zero.
    pub look_every: Duration,
}

/// The most times that one request rereads blocks that fail their checksum, before it gives up. The waits between the
/// attempts add up to at most eight seconds. That allows for slow batches on a slow disk, and is below the default
/// deadline of a request.
const REREADS_MAX: u32 = 80;
/// A block that no write is changing counts as corrupt after this many rereads. Half of them bypass the page cache.
const QUIET_REREADS_MAX: u32 = 4;
const REREAD_EVERY: Duration = Duration::from_millis(100);

/// The most corrupt blocks that `Store::corrupt_blocks` holds.
const CORRUPT_BLOCKS_MAX: usize = 4096;

/// How often a read starts again because the file was truncated during it. After that, the next result is accepted.
const TRUNCATION_RETRIES_MAX: u32 = 16;

/// Returns how many bytes of a block are covered by `pieces`, the changes that are not yet applied.
fn pending_in(pieces: &[Piece], block: u64) -> u64 {
    let from = block * BLOCK;
    let to = (block + 1) * BLOCK;
    pieces
        .iter()
        .map(|piece| piece.to.min(to).saturating_sub(piece.from.max(from)))
        .sum()
}

/// If `key` and `value` are the inode record of a directory, returns the inode key of its parent directory.
fn directory_above(key: &Key, value: &Bytes) -> Option<Key> {
    let inode = Inode::decode(value)
        .ok()
        .filter(|_| key.first() == Some(&key::kind::INODE))?;
    inode.is_dir().then(|| key::inode(inode.parent))
}

impl<D: Disk, M: Meta> Store<D, M> {
    /// Returns the record of the state that is kept during the redo after a resync, if there is one.
    pub fn kept_record(&self) -> Option<KeptRecord> {
        self.kept.as_ref()?.0.record()
    }

    /// Returns the space that the state of `kept_record` takes.
    pub fn kept_size(&self) -> Result<size::Size, StoreError> {
        self.kept
            .as_ref()
            .map_or(Ok(size::Size::default()), |(kept, _)| kept.size())
    }

    pub(crate) fn new(disk: D, meta: M, checkpointed: LogIndex) -> Self {
        Self {
            meta,
            data: DataFiles::new(disk),
            overlay: Overlay::default(),
            placements: Arc::default(),
            kept: None,
            shows_kept_state: false,
            checkpointing: Mutex::default(),
            applied: AtomicU64::new(checkpointed.0),
            checkpointed: AtomicU64::new(checkpointed.0),
            corrupt_blocks: Mutex::default(),
            unverified: Unverified::default(),
            ancestry: Mutex::default(),
            hashes: entry_hashes::EntryHashes::default(),
            source_tip: OnceLock::new(),
            batch_lock: Mutex::new(()),
            batch_written: Condvar::new(),
            is_batch_awaited: AtomicBool::new(false),
            look_every: REREAD_EVERY,
        }
    }

    pub fn applied(&self) -> LogIndex {
        LogIndex(self.applied.load(Ordering::Acquire))
    }
    pub(crate) fn set_applied(&self, index: LogIndex) {
        self.is_batch_awaited.store(false, Ordering::Relaxed);
        self.applied.store(index.0, Ordering::Release);
        // Take the lock once before notifying. A reader that has seen the old index is then already waiting, and cannot
        // miss the wake-up.
        drop(self.batch_lock.lock());
        self.batch_written.notify_all();
    }
    pub fn checkpointed(&self) -> LogIndex {
        LogIndex(self.checkpointed.load(Ordering::Acquire))
    }
    pub(crate) fn set_checkpointed(&self, index: LogIndex) {
        self.placements.release(index);
        self.checkpointed.store(index.0, Ordering::Release);
    }
    /// Returns the corrupt blocks that were found since the last call, for example by a read, the applier or a resync.
    pub fn take_corrupt(&self) -> Vec<(Ino, u64)> {
        let mut corrupt_blocks = self.corrupt_blocks.lock();
        std::mem::take(&mut *corrupt_blocks).into_iter().collect()
    }
    /// Records a corrupt block, so that it is repaired.
    pub(crate) fn record_corrupt(&self, ino: Ino, block: u64) {
        let mut corrupt_blocks = self.corrupt_blocks.lock();
        // A block that does not fit into the set is reported again by a later read or scrub.
        if corrupt_blocks.len() < CORRUPT_BLOCKS_MAX {
            corrupt_blocks.insert((ino, block));
        }
    }

    /// Returns the value of a key, including all sequenced changes. A key that is not in the overlay is read from the
    /// metadata database and cached in the overlay.
    pub fn value(&self, key: &Key) -> Result<Option<Bytes>, StoreError> {
        loop {
            match self.overlay.get(key) {
                Seen::Value(value) => return Ok(Some(value)),
                Seen::Absent => return Ok(None),
                Seen::NotInMemory => {}
            }
            if let Some(ticket) = self.overlay.begin_fill(key) {
                let value = self.meta.get(key)?;
                self.overlay.filled(key, ticket, value.clone());
                // If the key changed during the read, `value` may be stale. The overlay then usually has the new value,
                // and the next iteration returns it.
                if matches!(self.overlay.get(key), Seen::NotInMemory) {
                    return Ok(value);
                }
            }
        }
    }

    /// Returns the first `limit` keys that begin with `prefix`, starting at `from`, with their values. Sequenced
    /// changes are included. The result is shorter than `limit` only if there are no more keys.
    pub fn values(&self, prefix: &[u8], from: &[u8], limit: usize) -> Result<Vec<(Key, Bytes)>, StoreError> {
        // The overlay is read first, so a key that is applied between the two reads is seen at least once. The merge
        // removes duplicates.
        let pending = self.overlay.pending_range(prefix, from);
        // Scan one more key for each pending delete, so that `limit` keys remain after the merge. If the scan stops
        // early, the limit therefore also cuts off the pending keys after its last one.
        let room = limit.saturating_add(pending.iter().filter(|(_, value)| value.is_none()).count());
        let mut merged = BTreeMap::new();
        self.meta.scan(prefix, from, &mut |key, value| {
            merged.insert(Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value)));
            merged.len() < room
        })?;
        merged.extend(pending);
        let present = merged.into_iter().filter_map(|(key, value)| Some((key, value?)));
        Ok(present.take(limit).collect())
    }

    /// Loads the keys that the planner needs into the overlay.
    ///
    /// For a directory, this also loads the ancestors that are not in memory. A rename checks them one by one, and
    /// would otherwise have to ask for each of them separately.
    pub fn bring(&self, keys: &[Key]) -> Result<(), StoreError> {
        for key in keys {
            let mut found = self.value(key)?;
            while let Some(above) = found.as_ref().and_then(|value| directory_above(key, value)) {
                if self.overlay.get(&above) != Seen::NotInMemory {
                    break;
                }
                found = self.value(&above)?;
            }
        }
        Ok(())
    }

    pub fn inode(&self, ino: Ino) -> Result<Inode, ReadError> {
        let value = self.value(&key::inode(ino))?.ok_or(Refusal::NotFound)?;
        Ok(Inode::decode(&value)?)
    }

    pub fn lookup(&self, parent: Ino, name: &[u8]) -> Result<(Ino, Inode), ReadError> {
        if name.len() > crate::types::MAX_NAME {
            return Err(Refusal::NameTooLong.into());
        }
        let value = self.value(&key::dirent(parent, name))?.ok_or(Refusal::NotFound)?;
        let ino = Dirent::decode(&value)?.ino;
        Ok((ino, self.inode(ino)?))
    }

    pub fn xattrs(&self, ino: Ino) -> Result<Xattrs, ReadError> {
        match self.value(&key::xattrs(ino))? {
            Some(value) => Ok(Xattrs::decode(&value)?),
            None => Ok(Xattrs::default()),
        }
    }

    /// Returns at most `limit` directory entries with a cookie greater than `after`, in order, without `.` and `..`.
    pub fn readdir(&self, dir: Ino, after: u64, limit: usize) -> Result<Vec<(u64, Child)>, ReadError> {
        let from = key::child(dir, after.saturating_add(1));
        self.values(&key::children(dir), &from, limit)?
            .into_iter()
            .filter_map(|(key, value)| Some((key::tail_number(&key)?, value)))
            .map(|(cookie, value)| Ok((cookie, Child::decode(&value)?)))
            .collect()
    }

    /// Returns the directories to which a class was assigned.
    pub fn class_roots(&self) -> Result<Vec<(Ino, ClassRoot)>, ReadError> {
        let prefix = key::class_roots();
        self.values(&prefix, &prefix, usize::MAX)?
            .into_iter()
            .filter_map(|(key, value)| Some((Ino(key::tail_number(&key)?), value)))
            .map(|(ino, value)| Ok((ino, ClassRoot::decode(&value)?)))
            .collect()
    }

    /// Returns the inodes that have no name and have not been purged yet.
    pub fn orphans(&self) -> Result<Vec<Ino>, StoreError> {
        let mut found = Vec::new();
        self.meta.scan(key::ORPHANS, key::ORPHANS, &mut |key, _| {
            found.extend(key::owner(key));
            true
        })?;
        Ok(found)
    }

    /// Returns the disk space in bytes that a file of this size uses on this node, including pending writes.
    ///
    /// The result is never 0. Some programs take 0 to mean that the whole file is a hole, and do not read it.
    pub fn taken(&self, ino: Ino, size: u64) -> Result<u64, StoreError> {
        // The overlay is read first, so data that is applied between the two reads is counted twice and not missed.
        let pending = self.overlay.pending_len(ino);
        let path = data::path(ino);
        let on_disk = self.data.disk().allocated(&path);
        let on_disk = on_disk.map_err(StoreError::disk("reading the attributes of", &path))?;
        let taken = (on_disk + pending).next_multiple_of(BLOCK);
        Ok(taken.clamp(BLOCK, size.next_multiple_of(BLOCK).max(BLOCK)))
    }

    /// Reads `len` bytes of a file, or fewer at the end of the file.
    pub fn read(&self, ino: Ino, offset: u64, len: usize) -> Result<Bytes, ReadError> {
        for _ in 0..TRUNCATION_RETRIES_MAX {
            let cuts = self.overlay.cuts(ino);
            let read = self.read_once(ino, offset, len)?;
            if self.overlay.cuts(ino) == cuts {
                return Ok(read);
            }
        }
        self.read_once(ino, offset, len)
    }

    fn read_once(&self, ino: Ino, offset: u64, len: usize) -> Result<Bytes, ReadError> {
        // The size is read before the data. `Overlay::sequence` publishes them in the order that makes this safe.
        let inode = self.inode(ino)?;
        if inode.is_dir() {
            return Err(Refusal::IsDirectory.into());
        }
        let end = offset.saturating_add(len as u64).min(inode.size);
        if offset >= end {
            return Ok(Bytes::new());
        }
        // The overlay is read before the disk, so a write that is applied between the two reads is not missed.
        let pieces = self.overlay.pieces(ino, offset, end);
        // A range that one pending write covers needs no disk access.
        if let [piece] = pieces.as_slice()
            && let Some(data) = &piece.data
            && piece.from == offset
            && piece.to == end
        {
            return Ok(data.clone());
        }
        let range = blocks(offset, end - offset);
        let start = range.start * BLOCK;
        let mut buffer = Buffer::new(((range.end - range.start) * BLOCK) as usize);
        let pieces = self.read_verified(ino, range, &mut buffer, pieces)?;
        for piece in pieces {
            let at = (piece.from - start) as usize..(piece.to - start) as usize;
            match piece.data {
                Some(data) => buffer[at].copy_from_slice(&data),
                None => buffer[at].fill(0),
            }
        }
        Ok(Bytes::from_owner(buffer).slice((offset - start) as usize..(end - start) as usize))
    }

    /// Fills the buffer with whole blocks that match their stored checksums. Returns the pending changes that the
    /// caller must copy over them.
    ///
    /// A block that is being applied may fail its checksum for a moment. That block alone is then reread until it
    /// matches. Afterwards the whole range is read once more, so that all blocks show the same state of the file.
    fn read_verified(
        &self,
        ino: Ino,
        range: std::ops::Range<u64>,
        buffer: &mut Buffer,
        mut pieces: Vec<Piece>,
    ) -> Result<Vec<Piece>, ReadError> {
        let first_applied = self.applied();
        let mut rereads = 0;
        loop {
            let Some(mismatch) = self.first_mismatch(ino, range.clone(), buffer, &pieces, rereads % 2 == 1)? else {
                return Ok(pieces);
            };
            self.wait_until_intact(ino, mismatch, &mut rereads, first_applied)?;
            pieces = self.overlay.pieces(ino, range.start * BLOCK, range.end * BLOCK);
        }
    }

    /// Reads the blocks, and returns the number and the stored checksum of the first one that is unreadable or fails
    /// its checksum.
    fn first_mismatch(
        &self,
        ino: Ino,
        range: std::ops::Range<u64>,
        buffer: &mut Buffer,
        pieces: &[Piece],
        from_disk: bool,
    ) -> Result<Option<(u64, sums::Sum)>, ReadError> {
        let sums = sums::read(&self.meta, ino, range.clone())?;
        if sums.iter().all(|sum| *sum == sums::HOLE) && pieces.is_empty() {
            buffer.fill(0);
            return Ok(None);
        }
        if let Some(number) = self.read_blocks(ino, buffer, range.start * BLOCK, from_disk)? {
            return Ok(Some((number, sums::DAMAGED)));
        }
        if self.shows_kept_state {
            kept::blocks::substitute(self.data.disk(), ino, range.start, &sums, buffer)?;
        }
        let found: Vec<_> = sums::of_each(buffer).collect();
        let mut blocks = sums
            .iter()
            .zip(found)
            .zip(buffer.as_chunks_mut::<{ BLOCK as usize }>().0.iter_mut())
            .zip(range);
        Ok(blocks.find_map(|(((sum, found), block), number)| {
            if *sum == sums::HOLE {
                // A hole reads as zeros, whatever the data file holds. The caller adds the pending writes.
                block.fill(0);
                return None;
            }
            // A block that pending changes cover completely may be half applied, but none of its bytes are used.
            let is_intact = *sum == found || (*sum != sums::DAMAGED && pending_in(pieces, number) == BLOCK);
            (!is_intact).then_some((number, *sum))
        }))
    }

    /// Rereads one block until it is intact, or fails with `InFlux` or `Corrupt`. `rereads` counts the attempts of the
    /// whole request.
    fn wait_until_intact(
        &self,
        ino: Ino,
        (number, mut sum): (u64, sums::Sum),
        rereads: &mut u32,
        first_applied: LogIndex,
    ) -> Result<(), ReadError> {
        let offset = number * BLOCK;
        let pending = || self.overlay.pieces(ino, offset, offset + BLOCK);
        let mut block = Buffer::new(BLOCK as usize);
        let mut quiet_rereads = 0;
        while sum != sums::DAMAGED && *rereads < REREADS_MAX && quiet_rereads < QUIET_REREADS_MAX {
            *rereads += 1;
            let applied = self.applied();
            let pieces = pending();
            let mismatch = self.first_mismatch(ino, number..number + 1, &mut block, &pieces, *rereads % 2 == 1)?;
            let Some((_, stored)) = mismatch else { return Ok(()) };
            // A mismatch counts toward corruption only if no write to the block was pending and its checksum is
            // unchanged.
            let is_changing = !pieces.is_empty() || !pending().is_empty();
            quiet_rereads = if is_changing || stored != sum {
                0
            } else {
                quiet_rereads + 1
            };
            sum = stored;
            if is_changing && sum != sums::DAMAGED {
                self.wait_for_batch_after(applied);
            }
        }
        // On a slow disk, one batch may have stayed half written during all attempts. That is not corruption.
        if sum != sums::DAMAGED && !pending().is_empty() && self.applied() == first_applied {
            return Err(StoreError::InFlux { ino, offset }.into());
        }
        self.record_corrupt(ino, number);
        Err(StoreError::Corrupt { ino, offset }.into())
    }

    /// Fills the buffer, and returns the number of the first unreadable block, if any. `from_disk` bypasses the page
    /// cache, because the cached copy may be the corrupt one.
    fn read_blocks(&self, ino: Ino, buffer: &mut Buffer, from: u64, from_disk: bool) -> Result<Option<u64>, ReadError> {
        let read = if from_disk {
            self.data.read_from_disk(ino, buffer, from)
        } else {
            self.data.read_blocks(ino, buffer, from)
        };
        match read {
            Err(error) if error.is_unreadable() => {
                let blocks = buffer
                    .as_chunks_mut::<{ BLOCK as usize }>()
                    .0
                    .iter_mut()
                    .zip(from / BLOCK..);
                // Find the unreadable block by reading one block at a time. All may be readable this time.
                Ok(blocks
                    .filter_map(|(block, number)| self.data.read(ino, block, number * BLOCK).err().map(|_| number))
                    .next())
            }
            read => Ok(read.map(|()| None)?),
        }
    }

    pub(crate) fn is_batch_awaited(&self) -> bool {
        self.is_batch_awaited.load(Ordering::Relaxed)
    }

    /// Waits until the applied index has moved past `applied`, but for at most `look_every`.
    pub(crate) fn wait_for_batch_after(&self, applied: LogIndex) {
        self.is_batch_awaited.store(true, Ordering::Relaxed);
        let mut guard = self.batch_lock.lock();
        self.batch_written
            .wait_while_for(&mut guard, |()| self.applied() == applied, self.look_every);
    }

    /// Returns the first offset at or after `offset` that is not in a hole, or `None` if no data follows (`SEEK_DATA`).
    pub fn seek_data(&self, ino: Ino, offset: u64) -> Result<Option<u64>, ReadError> {
        let size = self.inode(ino)?.size;
        // The file may have been truncated since the caller read its size.
        if offset >= size {
            return Ok(None);
        }
        let pieces = self.overlay.pieces(ino, offset, size);
        let pending = pieces
            .iter()
            .find(|piece| piece.data.is_some())
            .map(|piece| piece.from / BLOCK);
        // Jump to the next stored checksum, because a hole can be far too long to step through block by block.
        let stored = sums::next(&self.meta, ino, offset / BLOCK)?;
        let block = pending.into_iter().chain(stored).min();
        Ok(block.map(|block| (block * BLOCK).max(offset)).filter(|at| *at < size))
    }

    /// Returns the first offset at or after `offset` that is in a hole, or else the size of the file (`SEEK_HOLE`).
    pub fn seek_hole(&self, ino: Ino, offset: u64) -> Result<u64, ReadError> {
        let size = self.inode(ino)?.size;
        if offset >= size {
            return Ok(size);
        }
        let pieces = self.overlay.pieces(ino, offset, size);
        let is_pending = |block: u64| {
            pieces
                .iter()
                .any(|piece| piece.data.is_some() && piece.from < (block + 1) * BLOCK && piece.to > block * BLOCK)
        };
        let mut block = offset / BLOCK;
        let end = size.div_ceil(BLOCK);
        while block < end {
            for sum in sums::read(&self.meta, ino, block..end.min(block + sums::GROUP))? {
                if sum == sums::HOLE && !is_pending(block) {
                    return Ok((block * BLOCK).max(offset).min(size));
                }
                block += 1;
            }
        }
        Ok(size)
    }

    pub fn space(&self) -> Result<Space, StoreError> {
        self.data
            .disk()
            .space()
            .map_err(StoreError::disk("reading the free space of", "the store's file system"))
    }
}

impl<D: Disk, M: Meta> View for Store<D, M> {
    fn get(&self, key: &Key) -> Seen {
        self.overlay.get(key)
    }
}
