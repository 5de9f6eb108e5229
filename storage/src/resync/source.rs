//! The side that has the data. Everything here only reads, beside all that the replica does.

use super::{PIECE_BYTES, PIECE_KEYS, Piece, hash_pair, history, succeeds, walk};
use crate::data::sums::{self, Sum};
use crate::disk::Disk;
use crate::disk::aligned::AlignedBuf;
use crate::disk::buffer::Buffer;
use crate::error::StoreError;
use crate::integrity::repair::Since;
use crate::meta::Meta;
use crate::meta::key;
use crate::store::Store;
use crate::types::{BLOCK, Ino};
use bytes::{Bytes, BytesMut};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// From this length on a read goes around the page cache: nobody here reads those bytes again.
const LARGE: u64 = 64 << 10;
/// A block that doesn't fit its checksum may just be on its way to the disk; it is looked at so often.
const LOOKS: u32 = 40;
const PASSED_OVER: u8 = 100;

/// Consecutive blocks of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocks {
    pub ino: Ino,
    pub first: u64,
    /// One a block: `sums::HOLE` has no bytes, nor has `sums::DAMAGED`, which the source itself can't read.
    pub sums: Vec<Sum>,
    /// Of the others, one behind the other.
    pub data: Bytes,
}

impl Blocks {
    /// Numbers of those that the source can't read.
    pub fn damaged(&self) -> impl Iterator<Item = u64> {
        let numbered = self.sums.iter().zip(self.first..);
        numbered.filter_map(|(sum, number)| (*sum == sums::DAMAGED).then_some(number))
    }
}

pub struct Source<D: Disk, M: Meta> {
    store: Arc<Store<D, M>>,
    piece_keys: usize,
    /// Blocks that the disk couldn't give back, what they should have been, and how often they are passed over before the disk is asked again: it may
    /// try for longer than the receiver waits.
    unreadable: Mutex<BTreeMap<(Ino, u64), (Sum, u8)>>,
}

impl<D: Disk, M: Meta> Source<D, M> {
    pub fn new(store: Arc<Store<D, M>>) -> Self {
        Self::with_pieces_of(store, PIECE_KEYS)
    }

    /// `new`, with pieces of at most so many keys.
    pub fn with_pieces_of(store: Arc<Store<D, M>>, piece_keys: usize) -> Self {
        Self {
            store,
            piece_keys,
            unreadable: Mutex::default(),
        }
    }

    /// As `copy::history`.
    pub fn history(&self) -> Result<u64, StoreError> {
        history(&self.store.meta)
    }

    /// As `copy::succeeds`.
    pub fn succeeds(&self) -> Result<Vec<u64>, StoreError> {
        succeeds(&self.store.meta)
    }

    /// About how many keys are to be compared.
    pub fn count(&self) -> Result<u64, StoreError> {
        self.store.meta.count()
    }

    /// All numbers of inodes are below.
    pub fn inodes(&self) -> Result<u64, StoreError> {
        let next = self.store.meta.get(&key::own(key::NEXT_INO))?;
        let next = next.and_then(|next| next.as_ref().try_into().ok());
        Ok(next.map_or(0, u64::from_le_bytes))
    }

    /// The next piece of the key space, as it is now.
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

    /// Keys and values from `from` on and before `to`, as they are now. It may have become too many for one answer: then
    /// also where they go on.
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

    /// Blocks as they are applied now, each verified: what isn't applied yet comes to the target with the log. `torn`: what a crash may
    /// have left here in part and isn't done again yet. That goes as it is, for the target does the same again.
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
            // Only what nothing is pending over is what it is to be.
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
            // Whoever applies can tell whether they are rotten, and has them mended.
            wrong.iter().for_each(|at| self.store.met_rotten(ino, number(*at)));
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

    /// Fills the buffer, but for those blocks (counted from the first) that the disk can't give back: they must not hold up all others.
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
        // Past the page cache, where sound neighbours may share the fate of one that isn't.
        let mut one = AlignedBuf::zeroed(BLOCK as usize);
        for (at, block) in buffer.chunks_exact_mut(BLOCK as usize).enumerate().take(sums.len()) {
            let number = first + at as u64;
            if unreadable.contains(&at) {
                continue;
            }
            match data.read_from_disk(ino, &mut one, number * BLOCK) {
                Err(error) if error.is_unreadable() => {
                    unreadable.insert(at);
                    self.unreadable().insert((ino, number), (sums[at], PASSED_OVER));
                }
                read => {
                    read?;
                    block.copy_from_slice(&one);
                }
            }
        }
        Ok(unreadable)
    }

    /// Those that the disk couldn't give back a moment ago, and that weren't written since.
    fn known(&self, ino: Ino, first: u64, sums: &[Sum]) -> BTreeSet<usize> {
        let mut known = self.unreadable();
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

    /// The block has been written anew: the disk is asked for it again.
    pub fn was_mended(&self, ino: Ino, number: u64) {
        self.unreadable().remove(&(ino, number));
    }

    fn unreadable(&self) -> MutexGuard<'_, BTreeMap<(Ino, u64), (Sum, u8)>> {
        self.unreadable.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn has_bytes(sum: Sum) -> bool {
    sum != sums::HOLE && sum != sums::DAMAGED
}

fn pack(ino: Ino, first: u64, sums: Vec<Sum>, buffer: &[u8]) -> Blocks {
    let mut data = BytesMut::with_capacity(buffer.len());
    for (sum, block) in sums.iter().zip(buffer.chunks_exact(BLOCK as usize)) {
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
