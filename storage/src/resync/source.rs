//! The sending side of a resync. It only reads, and runs while the replica keeps working.
//!
//! The header of `resync` describes the procedure and its terms.

use super::{PIECE_BYTES, PIECE_KEYS, Piece, hash_pair, history, succeeds, walk};
use crate::data::sums::{self, Sum};
use crate::disk::Disk;
use crate::disk::aligned::AlignedBuf;
use crate::disk::buffer::Buffer;
use crate::error::StoreError;
use crate::integrity::repair::Since;
use crate::meta::{Meta, key};
use crate::store::Store;
use crate::types::{BLOCK, Ino};
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

/// Reads of at least this length bypass the page cache, because this node does not need the data again.
const LARGE: u64 = 64 << 10;
/// A block that fails its checksum may be in the middle of being written, so it is read up to this many times.
const LOOKS: u32 = 40;
const PASSED_OVER: u8 = 100;

/// Consecutive blocks of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocks {
    pub ino: Ino,
    pub first: u64,
    /// One checksum for each block. There is no data for `sums::HOLE`, or for `sums::DAMAGED`, which marks a block that
    /// is unreadable or corrupt on the source.
    pub sums: Vec<Sum>,
    /// The data of all other blocks, concatenated.
    pub data: Bytes,
}

impl Blocks {
    /// Returns the numbers of the blocks that are unreadable or corrupt on the source.
    pub fn damaged(&self) -> impl Iterator<Item = u64> {
        let numbered = self.sums.iter().zip(self.first..);
        numbered.filter_map(|(sum, number)| (*sum == sums::DAMAGED).then_some(number))
    }
}

pub struct Source<D: Disk, M: Meta> {
    store: Arc<Store<D, M>>,
    piece_keys: usize,
    /// The blocks that the disk failed to read. Each has its checksum, and the number of requests that still skip it
    /// before it is read again. They are skipped because a disk may retry a bad sector for longer than the receiver
    /// waits.
    unreadable: Mutex<BTreeMap<(Ino, u64), (Sum, u8)>>,
}

impl<D: Disk, M: Meta> Source<D, M> {
    pub fn new(store: Arc<Store<D, M>>) -> Self {
        Self::with_pieces_of(store, PIECE_KEYS)
    }

    /// Works like `new`, but limits each piece (see `piece`) to `piece_keys` keys.
    pub fn with_pieces_of(store: Arc<Store<D, M>>, piece_keys: usize) -> Self {
        Self {
            store,
            piece_keys,
            unreadable: Mutex::default(),
        }
    }

    /// Returns the source's history; see `resync::history`.
    pub fn history(&self) -> Result<u64, StoreError> {
        history(&self.store.meta)
    }

    /// Returns the histories that the source's history has replaced; see `resync::succeeds`.
    pub fn succeeds(&self) -> Result<Vec<u64>, StoreError> {
        succeeds(&self.store.meta)
    }

    /// Returns an estimate of the number of keys to compare.
    pub fn count(&self) -> Result<u64, StoreError> {
        self.store.meta.count()
    }

    /// Returns the next unused inode number. All existing inodes have lower numbers.
    pub fn inodes(&self) -> Result<u64, StoreError> {
        let next = self.store.meta.get(&key::own(key::NEXT_INO))?;
        let next = next.and_then(|next| next.as_ref().try_into().ok());
        Ok(next.map_or(0, u64::from_le_bytes))
    }

    /// Hashes the current keys and values of the piece that starts at `from`. A piece is a range of metadata keys that
    /// is compared as a whole.
    pub fn piece(&self, from: &[u8]) -> Result<Piece, StoreError> {
        let mut hash = blake3::Hasher::new();
        let (mut keys, mut bytes) = (0, 0);
        let to = walk(&self.store.meta, from, b"", |key, value| {
            if keys == self.piece_keys || bytes >= PIECE_BYTES {
                return ControlFlow::Break(());
            }
            keys += 1;
            bytes += key.len() + value.len();
            hash_pair(&mut hash, key, value);
            ControlFlow::Continue(())
        })?;
        Ok(Piece {
            from: Bytes::copy_from_slice(from),
            to: to.unwrap_or_default(),
            keys: keys as u64,
            hash: *hash.finalize().as_bytes(),
        })
    }

    /// Returns the current keys and values from `from` (inclusive) to `to` (exclusive). The range may have grown too
    /// large for one response; the second value is then the key at which to continue.
    #[expect(clippy::type_complexity, reason = "pairs, and where they go on")]
    pub fn keys(&self, from: &[u8], to: &[u8]) -> Result<(Vec<(Bytes, Bytes)>, Option<Bytes>), StoreError> {
        let (mut pairs, mut bytes) = (Vec::new(), 0);
        let next = walk(&self.store.meta, from, to, |key, value| {
            if pairs.len() == self.piece_keys || bytes >= PIECE_BYTES {
                return ControlFlow::Break(());
            }
            bytes += key.len() + value.len();
            pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            ControlFlow::Continue(())
        })?;
        Ok((pairs, next))
    }

    /// Returns the applied content of a range of blocks, verified against their checksums. The target gets later
    /// changes from the log.
    ///
    /// `torn` lists the blocks that a crash may have left partly written here, and that redo has not yet rewritten.
    /// They are sent as they are, because the target's redo rewrites them too.
    pub fn blocks(&self, ino: Ino, range: Range<u64>, torn: &Since) -> Result<Blocks, StoreError> {
        let len = (range.end - range.start) * BLOCK;
        let mut buffer = Buffer::new(len as usize);
        for look in 1.. {
            let applied = self.store.applied();
            let mut sums = sums::read(&self.store.meta, ino, range.clone())?;
            if sums.iter().all(|sum| *sum == sums::HOLE) {
                return Ok(pack(ino, range.start, sums, &[]));
            }
            let unreadable = self.read(ino, range.start, &sums, &mut buffer)?;
            let wrong = sums
                .iter()
                .zip(sums::of_each(&buffer))
                .enumerate()
                .filter(|(at, (sum, found))| has_bytes(**sum) && (unreadable.contains(at) || found != *sum))
                .map(|(at, _)| at);
            let is_torn = |at: &usize| !unreadable.contains(at) && torn.has_block(ino, range.start + *at as u64);
            let (torn, wrong): (Vec<usize>, Vec<usize>) = wrong.partition(is_torn);
            for at in torn {
                sums[at] = sums::of(&buffer[at * BLOCK as usize..][..BLOCK as usize]);
            }
            if wrong.is_empty() {
                return Ok(pack(ino, range.start, sums, &buffer));
            }
            let number = |at: usize| range.start + at as u64;
            // A block with a pending write may be half written, so its mismatch does not prove corruption.
            let is_pending = |at: &usize| {
                let from = number(*at) * BLOCK;
                !self.store.overlay.pieces(ino, from, from + BLOCK).is_empty()
            };
            let pending = wrong.iter().copied().find(is_pending);
            let is_sure = pending.is_none() && wrong.iter().all(|at| unreadable.contains(at));
            if look < LOOKS && !is_sure {
                self.store.wait_for_batch_after(applied);
                continue;
            }
            // Report the blocks. The apply thread decides whether they are really corrupt, and they are then repaired.
            wrong.iter().for_each(|at| self.store.record_corrupt(ino, number(*at)));
            if let Some(at) = pending {
                let offset = number(at) * BLOCK;
                return Err(StoreError::InFlux { ino, offset });
            }
            for at in wrong {
                tracing::error!(%ino, offset = number(at) * BLOCK, "a block is unreadable or corrupt; the node that is being resynced receives it marked as damaged");
                sums[at] = sums::DAMAGED;
            }
            return Ok(pack(ino, range.start, sums, &buffer));
        }
        unreachable!("the last look returns")
    }

    /// Fills the buffer, except for unreadable blocks, which must not hold up the others. Returns the positions of the
    /// unreadable blocks, counted from `first`.
    fn read(&self, ino: Ino, first: u64, sums: &[Sum], buffer: &mut [u8]) -> Result<BTreeSet<usize>, StoreError> {
        let data = &self.store.data;
        let mut unreadable = self.known(ino, first, sums);
        if unreadable.is_empty() {
            let read = if buffer.len() as u64 >= LARGE {
                data.read_from_disk(ino, buffer, first * BLOCK)
            } else {
                data.read(ino, buffer, first * BLOCK)
            };
            match read {
                Err(error) if error.is_unreadable() => {}
                read => return read.map(|()| BTreeSet::new()),
            }
        }
        // Read each block with direct I/O. Through the page cache, one bad block can make its intact neighbours fail
        // too.
        let mut one = AlignedBuf::zeroed(BLOCK as usize);
        for (at, block) in buffer
            .as_chunks_mut::<{ BLOCK as usize }>()
            .0
            .iter_mut()
            .enumerate()
            .take(sums.len())
        {
            let number = first + at as u64;
            if unreadable.contains(&at) {
                continue;
            }
            match data.read_from_disk(ino, &mut one, number * BLOCK) {
                Err(error) if error.is_unreadable() => {
                    unreadable.insert(at);
                    self.unreadable.lock().insert((ino, number), (sums[at], PASSED_OVER));
                }
                read => {
                    read?;
                    block.copy_from_slice(&one);
                }
            }
        }
        Ok(unreadable)
    }

    /// Returns the positions of the blocks that were unreadable recently and have not been rewritten since.
    fn known(&self, ino: Ino, first: u64, sums: &[Sum]) -> BTreeSet<usize> {
        let mut known = self.unreadable.lock();
        let mut found = BTreeSet::new();
        let all = (ino, first)..(ino, first + sums.len() as u64);
        for ((_, number), (sum, left)) in known.range_mut(all) {
            let at = (number - first) as usize;
            if *sum == sums[at] && *left > 0 {
                *left -= 1;
                found.insert(at);
            }
        }
        known.retain(|_, (_, left)| *left > 0);
        found
    }

    /// Notes that a block was repaired, so that the next request reads it from the disk again.
    pub fn was_repaired(&self, ino: Ino, number: u64) {
        self.unreadable.lock().remove(&(ino, number));
    }
}

pub(super) fn has_bytes(sum: Sum) -> bool {
    sum != sums::HOLE && sum != sums::DAMAGED
}

fn pack(ino: Ino, first: u64, sums: Vec<Sum>, buffer: &[u8]) -> Blocks {
    let mut data = BytesMut::with_capacity(buffer.len());
    for (sum, block) in sums.iter().zip(buffer.as_chunks::<{ BLOCK as usize }>().0.iter()) {
        if has_bytes(*sum) {
            data.extend_from_slice(block);
        }
    }
    Blocks {
        ino,
        first,
        sums,
        data: data.freeze(),
    }
}
