//! Checksums of 4 KiB blocks. A checksum is the first 16 bytes of the block's BLAKE3 hash. One metadata key holds a
//! *group* of 128 checksums.

use super::wide;
use crate::error::StoreError;
use crate::meta::digest::Digest;
use crate::meta::{Change, Meta, key};
use crate::types::{BLOCK, Ino, MAX_OFFSET};
use crate::zeros;
use bytes::Bytes;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::OnceLock;

/// The number of blocks whose checksums share a metadata key.
pub const GROUP: u64 = 128;
/// The number of the last group that a file can have.
pub(crate) const GROUP_MAX: u64 = MAX_OFFSET / BLOCK / GROUP;
const LEN: usize = 16;

pub type Sum = [u8; LEN];

/// The value for a block without a checksum. Such a block is a hole, and reads as zeros without disk access.
pub const HOLE: Sum = [0; LEN];

/// The checksum of a block that was found corrupt while a part of it was overwritten. A newly computed checksum would
/// make the block look intact, so it gets a value that matches no data. Reads fail until the block is repaired from a
/// peer.
pub const DAMAGED: Sum = [0xff; LEN];

/// Returns the checksum of a whole block. The last block of a file must be padded with zeros.
pub fn of(block: &[u8]) -> Sum {
    static BLANK: OnceLock<Sum> = OnceLock::new();
    debug_assert_eq!(block.len() as u64, BLOCK);
    let hash = || shortened(*blake3::hash(block).as_bytes());
    if zeros::are_all(block) {
        return *BLANK.get_or_init(hash);
    }
    hash()
}

/// Returns the checksum of each whole block in `bytes`, and ignores a partial block at the end. For 64 KiB or more,
/// this takes half the time of calling `of` for each block.
pub fn of_each(bytes: &[u8]) -> impl Iterator<Item = Sum> {
    let (together, rest) = bytes.as_chunks().0.as_chunks();
    let together = together.iter().flat_map(|blocks: &wide::Blocks| {
        if zeros::are_all(blocks.as_flattened()) {
            return [of(&blocks[0]); wide::BLOCKS];
        }
        wide::hash(blocks).map(shortened)
    });
    together.chain(rest.iter().map(|block| of(block)))
}

/// True if the checksum shows that the block is a hole or all zeros.
pub(crate) fn is_zeros(sum: &Sum) -> bool {
    static ZEROS: OnceLock<Sum> = OnceLock::new();
    *sum == HOLE || sum == ZEROS.get_or_init(|| of(&[0; BLOCK as usize]))
}

/// One bit for each block of a group.
pub(crate) type Mask = u128;
const _: () = assert!(Mask::BITS as u64 == GROUP);

/// Returns a mask with these bits set. The range must not be empty.
pub(crate) fn mask(bits: Range<u64>) -> Mask {
    Mask::MAX >> (GROUP - (bits.end - bits.start)) << bits.start
}

/// Returns the runs of consecutive bits that are set in a mask.
pub(crate) fn runs(mut bits: Mask) -> impl Iterator<Item = Range<u64>> {
    std::iter::from_fn(move || {
        let start = u64::from(bits.trailing_zeros());
        let run = start..start + u64::from(bits.checked_shr(bits.trailing_zeros())?.trailing_ones());
        bits &= !mask(run.clone());
        Some(run)
    })
}

fn shortened(hash: [u8; blake3::OUT_LEN]) -> Sum {
    *hash.first_chunk().expect("a hash is longer")
}

/// The checksums of one group.
#[derive(Clone)]
pub(crate) struct Group(pub(crate) Box<[Sum; GROUP as usize]>);

impl Group {
    pub(crate) fn empty() -> Self {
        Self(Box::new([HOLE; GROUP as usize]))
    }

    pub(crate) fn decode(value: &[u8]) -> Self {
        let mut decoded = Self::empty();
        for (sum, stored) in decoded.0.iter_mut().zip(value.as_chunks::<LEN>().0.iter()) {
            sum.copy_from_slice(stored);
        }
        decoded
    }

    pub(crate) fn load(meta: &impl Meta, ino: Ino, group: u64) -> Result<Self, StoreError> {
        let value = meta.get(&key::sums(ino, group))?;
        Ok(value.map_or_else(Self::empty, |value| Self::decode(&value)))
    }

    /// Returns the blocks that are neither holes nor all zeros.
    pub(crate) fn with_data(&self) -> Mask {
        let with_data = self.0.iter().enumerate().filter(|(_, sum)| !is_zeros(sum));
        with_data.fold(0, |all, (bit, _)| all | 1 << bit)
    }

    /// Returns the metadata change that stores this group. A group that has only holes is deleted.
    pub(crate) fn change(&self, ino: Ino, group: u64) -> Change {
        let key = key::sums(ino, group);
        match self.encode() {
            Some(value) => Change::Put(key, value),
            None => Change::Delete(key),
        }
    }

    /// Encodes the checksums up to the last block that is not a hole. Returns `None` if all blocks are holes.
    pub(crate) fn encode(&self) -> Option<Bytes> {
        let used = self.0.iter().rposition(|sum| *sum != HOLE)? + 1;
        Some(Bytes::copy_from_slice(self.0[..used].as_flattened()))
    }
}

/// Returns the stored checksum of each block in a range.
pub fn read(meta: &impl Meta, ino: Ino, blocks: Range<u64>) -> Result<Vec<Sum>, StoreError> {
    let mut sums = Vec::with_capacity((blocks.end - blocks.start) as usize);
    let mut block = blocks.start;
    while block < blocks.end {
        let value = meta.get(&key::sums(ino, block / GROUP))?.unwrap_or_default();
        let group_end = (block / GROUP + 1) * GROUP;
        while block < blocks.end.min(group_end) {
            let at = (block % GROUP) as usize * LEN;
            sums.push(
                value
                    .get(at..at + LEN)
                    .map_or(HOLE, |sum| sum.try_into().expect("16 bytes")),
            );
            block += 1;
        }
    }
    Ok(sums)
}

/// Returns the first block at or after `block` that is not a hole, according to the stored checksums.
pub fn next(meta: &impl Meta, ino: Ino, block: u64) -> Result<Option<u64>, StoreError> {
    let mut found = None;
    let prefix = &key::sums(ino, 0)[..key::HEAD_LEN];
    meta.scan(prefix, &key::sums(ino, block / GROUP), &mut |key, value| {
        let Some(group) = key::tail_number(key).filter(|group| *group <= GROUP_MAX) else {
            return false;
        };
        let first = group * GROUP;
        let used = value
            .as_chunks::<LEN>()
            .0
            .iter()
            .zip(first..)
            .find(|(sum, number)| **sum != HOLE && *number >= block);
        found = used.map(|(_, number)| number);
        found.is_none()
    })?;
    Ok(found)
}

/// Returns the number of the block after the last one that is not a hole, according to the stored checksums.
pub(crate) fn end(meta: &impl Meta, ino: Ino) -> Result<u64, StoreError> {
    let (first, mut end) = (key::sums(ino, 0), 0);
    meta.scan(&first[..key::HEAD_LEN], &first, &mut |key, value| {
        if let Some(group) = key::tail_number(key).filter(|group| *group <= GROUP_MAX) {
            end = group * GROUP + (value.len() / LEN) as u64;
        }
        true
    })?;
    Ok(end)
}

/// A group in the apply thread's working copy.
struct WorkingGroup {
    group: Group,
    /// The group's encoded value in the metadata database. It is `None` if there is none, or if the current batch
    /// deletes it.
    stored: Option<Bytes>,
}

/// The apply thread's working copy of the checksums. No other thread changes checksums.
#[derive(Default)]
pub struct Working {
    groups: BTreeMap<(Ino, u64), WorkingGroup>,
    dirty: BTreeSet<(Ino, u64)>,
    /// The groups that the current batch deletes. The metadata database still has them until the batch is written.
    deleted: HashMap<Ino, Vec<Range<u64>>>,
}

/// The maximum number of groups that stay cached between batches. Each takes 2 KiB.
const KEPT: usize = 4096;

impl Working {
    fn group(&mut self, meta: &impl Meta, ino: Ino, group: u64) -> Result<&mut Group, StoreError> {
        match self.groups.entry((ino, group)) {
            Entry::Occupied(known) => Ok(&mut known.into_mut().group),
            Entry::Vacant(empty) => {
                let deleted = self.deleted.get(&ino);
                let stored = if deleted.is_some_and(|all| all.iter().any(|groups| groups.contains(&group))) {
                    None
                } else {
                    meta.get(&key::sums(ino, group))?
                };
                let known = stored.as_ref().map_or_else(Group::empty, |value| Group::decode(value));
                let kept = WorkingGroup { group: known, stored };
                Ok(&mut empty.insert(kept).group)
            }
        }
    }

    pub fn get(&mut self, meta: &impl Meta, ino: Ino, block: u64) -> Result<Sum, StoreError> {
        Ok(self.group(meta, ino, block / GROUP)?.0[(block % GROUP) as usize])
    }

    pub fn set(&mut self, meta: &impl Meta, ino: Ino, block: u64, sum: Sum) -> Result<(), StoreError> {
        self.group(meta, ino, block / GROUP)?.0[(block % GROUP) as usize] = sum;
        self.dirty.insert((ino, block / GROUP));
        Ok(())
    }

    /// Sets the checksums of consecutive blocks.
    pub(crate) fn set_all(
        &mut self,
        meta: &impl Meta,
        ino: Ino,
        mut block: u64,
        mut sums: &[Sum],
    ) -> Result<(), StoreError> {
        while !sums.is_empty() {
            let at = (block % GROUP) as usize;
            let (now, later) = sums.split_at(sums.len().min(GROUP as usize - at));
            self.group(meta, ino, block / GROUP)?.0[at..at + now.len()].copy_from_slice(now);
            self.dirty.insert((ino, block / GROUP));
            (block, sums) = (block + now.len() as u64, later);
        }
        Ok(())
    }

    /// Marks a range of blocks as holes. The deletions of groups that lie entirely in the range are added to `changes`.
    pub fn clear(
        &mut self,
        meta: &impl Meta,
        ino: Ino,
        blocks: Range<u64>,
        changes: &mut Vec<Change>,
        digest: &mut Digest,
    ) -> Result<(), StoreError> {
        let whole = blocks.start.div_ceil(GROUP)..blocks.end / GROUP;
        if whole.start >= whole.end {
            return blocks
                .into_iter()
                .try_for_each(|block| self.set(meta, ino, block, HOLE));
        }
        self.delete(meta, ino, whole.clone(), changes, digest)?;
        let before = blocks.start..whole.start * GROUP;
        let after = whole.end * GROUP..blocks.end;
        before
            .chain(after)
            .try_for_each(|block| self.set(meta, ino, block, HOLE))
    }

    /// Marks all blocks from `block` on as holes.
    pub fn cut(
        &mut self,
        meta: &impl Meta,
        ino: Ino,
        block: u64,
        changes: &mut Vec<Change>,
        digest: &mut Digest,
    ) -> Result<(), StoreError> {
        let end = (block / GROUP + 1) * GROUP;
        if !block.is_multiple_of(GROUP) {
            (block..end).try_for_each(|block| self.set(meta, ino, block, HOLE))?;
        }
        self.delete(meta, ino, block.div_ceil(GROUP)..u64::MAX, changes, digest)
    }

    fn delete(
        &mut self,
        meta: &impl Meta,
        ino: Ino,
        groups: Range<u64>,
        changes: &mut Vec<Change>,
        digest: &mut Digest,
    ) -> Result<(), StoreError> {
        let deleted = self.deleted.get(&ino);
        let before = |group: u64| deleted.is_some_and(|all| all.iter().any(|groups| groups.contains(&group)));
        let (first, end) = (key::sums(ino, groups.start), key::sums(ino, groups.end));
        meta.scan(&first[..key::HEAD_LEN], &first, &mut |key, value| {
            if key >= &end[..] {
                return false;
            }
            if !key::tail_number(key).is_some_and(before) {
                digest.remove(key, value);
                // Delete each key separately. A range tombstone would slow down every later read of the database until
                // it is compacted.
                changes.push(Change::Delete(Bytes::copy_from_slice(key)));
            }
            true
        })?;
        let range = (ino, groups.start)..(ino, groups.end);
        let known: Vec<_> = self.groups.range(range).map(|(at, _)| *at).collect();
        for at in known {
            self.groups.remove(&at);
            self.dirty.remove(&at);
        }
        self.deleted.entry(ino).or_default().push(groups);
        Ok(())
    }

    /// Adds the checksums that changed since the last call to `changes`. They must be written in the same batch as the
    /// entries that changed them.
    pub fn flush(&mut self, changes: &mut Vec<Change>, digest: &mut Digest) {
        for at in std::mem::take(&mut self.dirty) {
            let Some(kept) = self.groups.get_mut(&at) else {
                continue;
            };
            let key = key::sums(at.0, at.1);
            if let Some(old) = &kept.stored {
                digest.remove(&key, old);
            }
            kept.stored = kept.group.encode();
            changes.push(match &kept.stored {
                Some(value) => {
                    digest.add(&key, value);
                    Change::Put(key, value.clone())
                }
                None => Change::Delete(key),
            });
        }
        self.deleted.clear();
        if self.groups.len() > KEPT {
            self.groups.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// `wide` uses an unstable part of the `blake3` crate that may change with any release. Its results must not
        /// change, because checksums are stored on disk.
        #[test]
        fn blocks_that_are_hashed_together_have_the_blake3_of_each(
            seed: u64,
            len in 0..=50 * BLOCK as usize,
            begin in 0..64_usize,
            blank in (0..50 * BLOCK as usize, 0..40 * BLOCK as usize),
        ) {
            let mut bytes = vec![0; begin + len];
            blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
            let bytes = &mut bytes[begin..];
            bytes[blank.0.min(len)..(blank.0 + blank.1).min(len)].fill(0);
            let each = bytes.as_chunks::<{ BLOCK as usize }>().0.iter().map(|block| blake3::hash(block).as_bytes()[..LEN].to_vec());
            prop_assert_eq!(of_each(bytes).map(Vec::from).collect::<Vec<_>>(), each.collect::<Vec<_>>());
        }
    }
}
