//! One replica's state as its readers see it: metadata and data on disk, with what is sequenced and not yet
//! applied laid over them. Nothing here changes state; see `apply`.

pub mod ancestry;
pub mod checkpoint;
pub(crate) mod clean_stop;
pub mod entry_hashes;
pub mod identity;
mod own_values;
pub mod unverified;

use crate::data::{self, DataFiles, blocks, sums};
use crate::disk::buffer::Buffer;
use crate::disk::{Disk, Space};
use crate::error::StoreError;
use crate::log::placement::Placements;
use crate::meta::Meta;
use crate::meta::key::{self, Key};
use crate::meta::record::{Child, ClassRoot, Dirent, Inode, Xattrs};
use crate::overlay::{Known, Overlay, Piece};
use crate::plan::op::Refusal;
use crate::plan::view::{Seen, View};
use crate::store::unverified::Unverified;
use crate::types::{BLOCK, Ino, LogIndex};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::time::Duration;

/// Why a read has no answer.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<crate::meta::record::BadRecord> for ReadError {
    fn from(bad: crate::meta::record::BadRecord) -> Self {
        Self::Store(bad.into())
    }
}

pub struct Store<D: Disk, M: Meta> {
    pub meta: M,
    pub data: DataFiles<D>,
    pub overlay: Overlay,
    /// The blocks that the log has written directly to the data files.
    pub placements: Arc<Placements>,
    /// Held during a checkpoint, because apply may start one too.
    checkpointing: Mutex<()>,
    applied: AtomicU64,
    checkpointed: AtomicU64,
    /// Blocks that somebody met as rotten and nobody has taken up yet.
    rotten: Mutex<BTreeSet<(Ino, u64)>>,
    pub unverified: Unverified,
    /// The applier loads and extends it.
    ancestry: Mutex<ancestry::Ancestry>,
    /// The newest spans of the last resync's source. They are loaded with the ancestry.
    source_tip: OnceLock<ancestry::Ancestry>,
    /// `begin_ancestry` loads them, the node adds those of new entries, and each checkpoint stores them.
    pub hashes: entry_hashes::EntryHashes,
    /// Wakes readers that met a block which was just being applied.
    turn: Mutex<()>,
    batch_written: Condvar,
    /// True if somebody has waited for the batch that is being applied.
    is_batch_awaited: AtomicBool,
    /// How long a reader waits for a batch before it looks again; a simulation in one thread waits for nothing.
    pub look_every: Duration,
}

/// Looks at a block that doesn't fit its checksum before it counts as rotten; waits for a batch between them
/// add up to eight seconds at most, less than a request's deadline: a slow disk makes batches slow.
const LOOKS: u32 = 80;
/// A block that no write is changing counts as corrupt after this many looks, half of them past the page cache.
const QUIET_LOOKS: u32 = 4;
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Of which it is remembered that somebody met them.
const ROTTEN_MAX: usize = 4096;

/// So often a read begins anew because a file was cut meanwhile; then what was read counts.
const READS_BESIDE_CUTS: u32 = 16;

/// How many bytes of a block are pending.
fn pending_in(pieces: &[Piece], block: u64) -> u64 {
    let (from, to) = (block * BLOCK, (block + 1) * BLOCK);
    pieces
        .iter()
        .map(|piece| piece.to.min(to).saturating_sub(piece.from.max(from)))
        .sum()
}

/// If `value` is a directory's inode, the key of the one that it lies in.
fn directory_above(key: &Key, value: &Bytes) -> Option<Key> {
    let inode = Inode::decode(value).ok().filter(|_| key.first() == Some(&b'i'))?;
    inode.is_dir().then(|| key::inode(inode.parent))
}

impl<D: Disk, M: Meta> Store<D, M> {
    pub(crate) fn new(disk: D, meta: M, checkpointed: LogIndex) -> Self {
        Self {
            meta,
            data: DataFiles::new(disk),
            overlay: Overlay::default(),
            placements: Arc::default(),
            checkpointing: Mutex::default(),
            applied: AtomicU64::new(checkpointed.0),
            checkpointed: AtomicU64::new(checkpointed.0),
            rotten: Mutex::default(),
            unverified: Unverified::default(),
            ancestry: Mutex::default(),
            hashes: entry_hashes::EntryHashes::default(),
            source_tip: OnceLock::new(),
            turn: Mutex::new(()),
            batch_written: Condvar::new(),
            is_batch_awaited: AtomicBool::new(false),
            look_every: LOOK_EVERY,
        }
    }

    pub fn applied(&self) -> LogIndex {
        LogIndex(self.applied.load(Ordering::Acquire))
    }
    pub(crate) fn set_applied(&self, index: LogIndex) {
        self.is_batch_awaited.store(false, Ordering::Relaxed);
        self.applied.store(index.0, Ordering::Release);
        drop(self.turn.lock());
        self.batch_written.notify_all();
    }
    pub fn checkpointed(&self) -> LogIndex {
        LogIndex(self.checkpointed.load(Ordering::Acquire))
    }
    pub(crate) fn set_checkpointed(&self, index: LogIndex) {
        self.placements.release(index);
        self.checkpointed.store(index.0, Ordering::Release);
    }
    /// Blocks that reads, applying and copying met as rotten since the last call.
    pub fn take_rotten(&self) -> Vec<(Ino, u64)> {
        let mut rotten = self.rotten.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *rotten).into_iter().collect()
    }
    pub(crate) fn met_rotten(&self, ino: Ino, block: u64) {
        let mut rotten = self.rotten.lock().unwrap_or_else(PoisonError::into_inner);
        // The others are met again.
        if rotten.len() < ROTTEN_MAX {
            rotten.insert((ino, block));
        }
    }

    /// The released name of `Unverified::blocks`.
    #[doc(hidden)]
    pub fn doubted(&self) -> Vec<(Ino, u64)> {
        self.unverified.blocks()
    }

    /// The value of a key after all that is sequenced; fetched from the store, and remembered, if need be.
    pub fn value(&self, key: &Key) -> Result<Option<Bytes>, StoreError> {
        loop {
            match self.overlay.get(key) {
                Known::Value(value) => return Ok(Some(value)),
                Known::Absent => return Ok(None),
                Known::No => {}
            }
            if let Some(ticket) = self.overlay.begin_fill(key) {
                let value = self.meta.get(key)?;
                self.overlay.filled(key, ticket, value.clone());
                // What was just fetched may be stale if the key changed meanwhile; then the next round knows better.
                if matches!(self.overlay.get(key), Known::No) {
                    return Ok(value);
                }
            }
        }
    }

    /// Brings into memory what a plan needs; with a directory also those above it that aren't there, for a rename looks at them one by one,
    /// and would come back for each.
    pub fn bring(&self, keys: &[Key]) -> Result<(), StoreError> {
        for key in keys {
            let mut found = self.value(key)?;
            while let Some(above) = found.as_ref().and_then(|value| directory_above(key, value)) {
                if self.overlay.get(&above) != Known::No {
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

    /// Entries with a cookie greater than `after`, in order, at most `limit`; without `.` and `..`.
    pub fn readdir(&self, dir: Ino, after: u64, limit: usize) -> Result<Vec<(u64, Child)>, ReadError> {
        let prefix = key::children(dir);
        let from = key::child(dir, after.saturating_add(1));
        // Pending first: an entry applied between the two looks is then seen at least once, and the merge keeps it once.
        let pending = self.overlay.pending_range(&prefix, &from);
        let mut merged: std::collections::BTreeMap<Key, Option<Bytes>> = std::collections::BTreeMap::new();
        // As many as are asked for, whatever of them is removed.
        let room = limit + pending.iter().filter(|(_, value)| value.is_none()).count();
        self.meta.scan(&prefix, &from, &mut |key, value| {
            merged.insert(Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value)));
            merged.len() < room
        })?;
        // Past the last key scanned the store may hold more, so pending entries behind it wait for the next call.
        let last = if merged.len() == room {
            merged.keys().next_back().cloned()
        } else {
            None
        };
        for (key, value) in pending {
            if last.as_ref().is_none_or(|last| key <= *last) {
                merged.insert(key, value);
            }
        }
        merged
            .into_iter()
            .filter_map(|(key, value)| Some((key::tail_number(&key)?, value?)))
            .take(limit)
            .map(|(cookie, value)| Ok((cookie, Child::decode(&value)?)))
            .collect()
    }

    /// Directories that were given a class.
    pub fn class_roots(&self) -> Result<Vec<(Ino, ClassRoot)>, ReadError> {
        let prefix = key::class_roots();
        // Pending first, as for the entries of a directory.
        let pending = self.overlay.pending_range(&prefix, &prefix);
        let mut merged: std::collections::BTreeMap<Key, Option<Bytes>> = std::collections::BTreeMap::new();
        self.meta.scan(&prefix, &prefix, &mut |key, value| {
            merged.insert(Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value)));
            true
        })?;
        merged.extend(pending);
        merged
            .into_iter()
            .filter_map(|(key, value)| Some((Ino(key::tail_number(&key)?), value?)))
            .map(|(ino, value)| Ok((ino, ClassRoot::decode(&value)?)))
            .collect()
    }

    /// Inodes that have lost their last name and are still there.
    pub fn orphans(&self) -> Result<Vec<Ino>, StoreError> {
        let mut found = Vec::new();
        self.meta.scan(key::ORPHANS, key::ORPHANS, &mut |key, _| {
            found.extend(key::owner(key));
            true
        })?;
        Ok(found)
    }

    /// Bytes that a file of this size takes here, with what is on its way to the disk. Never none: that means "a hole from end to end" to
    /// some programs, which read no further.
    pub fn taken(&self, ino: Ino, size: u64) -> Result<u64, StoreError> {
        // Pending first: what is applied between the two looks counts twice, not never.
        let pending = self.overlay.pending_len(ino);
        let path = data::path(ino);
        let on_disk = self.data.disk().allocated(&path);
        let on_disk = on_disk.map_err(StoreError::disk("reading the attributes of", &path))?;
        let taken = (on_disk + pending).next_multiple_of(BLOCK);
        Ok(taken.clamp(BLOCK, size.next_multiple_of(BLOCK).max(BLOCK)))
    }

    /// Bytes of a file, at most up to its end.
    pub fn read(&self, ino: Ino, offset: u64, len: usize) -> Result<Bytes, ReadError> {
        for _ in 0..READS_BESIDE_CUTS {
            let cuts = self.overlay.cuts(ino);
            let read = self.read_once(ino, offset, len)?;
            if self.overlay.no_cut_since(ino, cuts) {
                return Ok(read);
            }
        }
        self.read_once(ino, offset, len)
    }

    fn read_once(&self, ino: Ino, offset: u64, len: usize) -> Result<Bytes, ReadError> {
        let inode = self.inode(ino)?;
        if inode.is_dir() {
            return Err(Refusal::IsDirectory.into());
        }
        let end = offset.saturating_add(len as u64).min(inode.size);
        if offset >= end {
            return Ok(Bytes::new());
        }
        let pieces = self.overlay.pieces(ino, offset, end);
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

    /// Fills the buffer with whole blocks that match their stored checksums, and returns what is pending over them.
    ///
    /// A block that is being applied may fail its checksum for a moment. Only that block is then read again until it
    /// matches. After that the range is read once more, so that all of it belongs to one moment.
    fn read_verified(
        &self,
        ino: Ino,
        range: std::ops::Range<u64>,
        buffer: &mut Buffer,
        mut pieces: Vec<Piece>,
    ) -> Result<Vec<Piece>, ReadError> {
        let first_applied = self.applied();
        let mut looks = 0;
        loop {
            let Some(mismatch) = self.first_mismatch(ino, range.clone(), buffer, &pieces, looks % 2 == 1)? else {
                return Ok(pieces);
            };
            self.wait_until_intact(ino, mismatch, &mut looks, first_applied)?;
            pieces = self.overlay.pieces(ino, range.start * BLOCK, range.end * BLOCK);
        }
    }

    /// Reads the blocks, and returns the number and the stored checksum of the first that cannot be served.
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
        let found: Vec<_> = sums::of_each(buffer).collect();
        let mut blocks = sums
            .iter()
            .zip(found)
            .zip(buffer.chunks_exact_mut(BLOCK as usize))
            .zip(range);
        Ok(blocks.find_map(|(((sum, found), block), number)| {
            if *sum == sums::HOLE {
                // Only what is pending may stand here.
                block.fill(0);
                return None;
            }
            let is_intact = *sum == found || (*sum != sums::DAMAGED && pending_in(pieces, number) == BLOCK);
            (!is_intact).then_some((number, *sum))
        }))
    }

    /// Reads one block until it can be served, or fails with the reason why it cannot. `looks` counts the attempts of
    /// the whole request.
    fn wait_until_intact(
        &self,
        ino: Ino,
        (number, mut sum): (u64, sums::Sum),
        looks: &mut u32,
        first_applied: LogIndex,
    ) -> Result<(), ReadError> {
        let offset = number * BLOCK;
        let pending = || self.overlay.pieces(ino, offset, offset + BLOCK);
        let mut block = Buffer::new(BLOCK as usize);
        let mut quiet_looks = 0;
        while sum != sums::DAMAGED && *looks < LOOKS && quiet_looks < QUIET_LOOKS {
            *looks += 1;
            let (applied, pieces) = (self.applied(), pending());
            let mismatch = self.first_mismatch(ino, number..number + 1, &mut block, &pieces, *looks % 2 == 1)?;
            let Some((_, stored)) = mismatch else { return Ok(()) };
            let is_changing = !pieces.is_empty() || !pending().is_empty();
            quiet_looks = if is_changing || stored != sum {
                0
            } else {
                quiet_looks + 1
            };
            sum = stored;
            if is_changing && sum != sums::DAMAGED {
                self.wait_for_batch_after(applied);
            }
        }
        // A slow disk may have held half of a batch there all the time. That is not corruption.
        if sum != sums::DAMAGED && !pending().is_empty() && self.applied() == first_applied {
            return Err(StoreError::InFlux { ino, offset }.into());
        }
        self.met_rotten(ino, number);
        Err(StoreError::Rot { ino, offset }.into())
    }

    /// Returns the first block that cannot be read. `from_disk` bypasses the page cache, whose copy may be the wrong one.
    fn read_blocks(&self, ino: Ino, buffer: &mut Buffer, from: u64, from_disk: bool) -> Result<Option<u64>, ReadError> {
        let read = if from_disk {
            self.data.read_from_disk(ino, buffer, from)
        } else {
            self.data.read_blocks(ino, buffer, from)
        };
        match read {
            Err(error) if error.is_unreadable() => {
                let blocks = buffer.chunks_exact_mut(BLOCK as usize).zip(from / BLOCK..);
                // None: it could be read this time.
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

    /// Until a batch is written after which more than this is applied, or for a while.
    pub(crate) fn wait_for_batch_after(&self, applied: LogIndex) {
        self.is_batch_awaited.store(true, Ordering::Relaxed);
        let turn = self.turn.lock().expect("no panic under the lock");
        let _ = self
            .batch_written
            .wait_timeout_while(turn, self.look_every, |()| self.applied() == applied)
            .expect("no panic under the lock");
    }

    /// Where the next bytes that aren't a hole begin; `None` past the last of them.
    pub fn seek_data(&self, ino: Ino, offset: u64) -> Result<Option<u64>, ReadError> {
        let size = self.inode(ino)?.size;
        // It may have been cut since whoever asks looked.
        if offset >= size {
            return Ok(None);
        }
        let pieces = self.overlay.pieces(ino, offset, size);
        let pending = pieces
            .iter()
            .find(|piece| piece.data.is_some())
            .map(|piece| piece.from / BLOCK);
        // Holes may be far longer than anything that could be looked through block by block.
        let stored = sums::next(&self.meta, ino, offset / BLOCK)?;
        let block = pending.into_iter().chain(stored).min();
        Ok(block.map(|block| (block * BLOCK).max(offset)).filter(|at| *at < size))
    }

    /// Where the next hole begins; at the latest at the end of the file.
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
        let (mut block, end) = (offset / BLOCK, size.div_ceil(BLOCK));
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
        match self.overlay.get(key) {
            Known::Value(value) => Seen::Value(value),
            Known::Absent => Seen::Absent,
            Known::No => Seen::NotInMemory,
        }
    }
}
