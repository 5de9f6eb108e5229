//! Answers checks. A check effect in the log names a part of the metadata or of a file, and each replica hashes that
//! part when it applies the entry. Equal replicas therefore get the same hash, even while clients are writing.
//!
//! `CheckPart` describes the parts, and `meta::key` the keys. The *requester* is the node that submits the checks and
//! compares the answers.

use crate::data::blocks;
use crate::data::sums::{self, Sum};
use crate::disk::{Disk, huge};
use crate::error::StoreError;
use crate::integrity::repair;
use crate::integrity::stretch::{self, Stretch};
use crate::log::effects::CheckPart;
use crate::meta::digest::hash_pair;
use crate::meta::key;
use crate::meta::key::is_own;
use crate::meta::record::Inode;
use crate::meta::{Meta, digest};
use crate::store::Store;
use crate::types::{BLOCK, Ino, LogIndex, MAX_OFFSET};
use bytes::Bytes;

/// This replica's answer to one check, which covers one part of the metadata or of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The id of the check effect.
    pub id: u64,
    pub index: LogIndex,
    pub found: Result<Found, String>,
}

/// What this replica has in one part.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    pub hash: Vec<u8>,
    /// The number of keys, or of data bytes, in the part.
    pub count: u64,
    /// For metadata: the key at which the next part begins. It is empty after the last key.
    pub next: Bytes,
    /// For metadata with a limit of at most `LISTED` keys: each key with the hash of its value.
    pub keys: Vec<(Bytes, Sum)>,
    /// For data: the checksum of each block, or `HOLE`. It is `DAMAGED` for a block that is unreadable or does not
    /// match its stored checksum. Here that value therefore marks any corrupt block, not only one that the glossary
    /// calls damaged.
    pub sums: Vec<Sum>,
    /// For data: the offset of the first block after this part that is not a hole, or `NO_MORE`. It lets the requester
    /// skip holes.
    pub next_data: u64,
    /// For metadata: the total size of the files whose inode record is in this part.
    pub sizes: u64,
}

impl Found {
    /// Returns true if a block of this part is corrupt or unreadable.
    pub fn is_damaged(&self) -> bool {
        self.sums.contains(&sums::DAMAGED)
    }
}

/// If a check asks for at most this many keys, the answer lists each key.
pub const LISTED: u32 = 64;
/// The value of `Found::next_data` if only holes follow.
pub const NO_MORE: u64 = u64::MAX;

/// The limit with which a check asks for the digest of the whole replica instead of a range of keys.
const DIGEST_ONLY: u32 = 0;

/// The most bytes that are read for one part, even if the check asks for more.
const DATA_MAX: u64 = 16 << 20;

/// A check that the applier has reached in the log and not yet answered.
pub(crate) struct Question {
    pub(crate) id: u64,
    pub(crate) index: LogIndex,
    pub(crate) part: CheckPart,
}

/// Answers consecutive checks in order. Each answer is passed on as soon as it is known, so that the requester can send
/// more checks while the disk reads the rest.
pub(crate) fn answer<D: Disk, M: Meta>(store: &Store<D, M>, questions: &[Question], answer: &mut impl FnMut(Part)) {
    // First answer each question from the metadata database alone. For data, this gives the stored checksums, and the
    // stretches (runs of blocks) that must be read to verify them. Each answer is paired with its number of stretches.
    let mut stretches = Vec::new();
    let answer_from_metadata = |question: &Question| {
        let before = stretches.len();
        let found = match question.part {
            CheckPart::Meta { ref from, limit } => metadata(store, from, limit),
            CheckPart::Data { ino, offset, len } => data(store, ino, offset, len).inspect(|found| {
                stretches.extend(Stretch::all(ino, offset / BLOCK, &found.sums, huge::BYTES));
            }),
        };
        (found, stretches.len() - before)
    };
    let unverified: Vec<_> = questions.iter().map(answer_from_metadata).collect();
    // Then read the stretches of all questions as one stream, which keeps the disk busy. The stream yields the corrupt
    // blocks of each stretch in order, so each answer takes as many items as it has stretches.
    let mut corrupt = stretch::verify(store, &stretches);
    for (&Question { id, index, ref part }, (mut found, stretch_count)) in questions.iter().zip(unverified) {
        if let (&CheckPart::Data { ino, offset, .. }, Ok(found)) = (part, &mut found) {
            for block in corrupt.by_ref().take(stretch_count).flatten() {
                found.sums[(block - offset / BLOCK) as usize] = sums::DAMAGED;
                // A corrupt block is repaired even if the check was started without `--repair`.
                store.record_corrupt(ino, block);
            }
            found.hash = blake3::hash(found.sums.as_flattened()).as_bytes().to_vec();
        }
        answer(Part { id, index, found });
    }
}

/// Hashes at most `limit` keys from `from` on, with their values.
fn metadata<D: Disk, M: Meta>(store: &Store<D, M>, from: &[u8], limit: u32) -> Result<Found, String> {
    let mut found = Found::default();
    if limit == DIGEST_ONLY {
        let digest = digest::stored(&store.meta).map_err(|error| crate::error::chain(&error))?;
        found.hash = digest.unwrap_or_default().bytes().to_vec();
        return Ok(found);
    }
    let mut hash = blake3::Hasher::new();
    // The checksum keys (`b`) are skipped, because the data itself is compared. They sort before all other keys.
    let from = from.max(key::SUMS_END);
    let scanned = store.meta.scan(b"", from, &mut |key, value| {
        if is_own(key) {
            return true;
        }
        if found.count == u64::from(limit) {
            found.next = Bytes::copy_from_slice(key);
            return false;
        }
        found.count += 1;
        hash_pair(&mut hash, key, value);
        if limit <= LISTED {
            found.keys.push((Bytes::copy_from_slice(key), repair::hash_of(value)));
        }
        if let Some((_, size)) = file(key, value) {
            found.sizes = found.sizes.saturating_add(size);
        }
        true
    });
    scanned.map_err(|error| crate::error::chain(&error))?;
    found.hash = hash.finalize().as_bytes().to_vec();
    Ok(found)
}

/// Returns the inode number and the size if the key and value are the inode of a regular file that is not empty.
fn file(key: &[u8], value: &[u8]) -> Option<(Ino, u64)> {
    let ino = key::owner(key).filter(|_| key.first() == Some(&key::kind::INODE))?;
    let inode = Inode::decode(&Bytes::copy_from_slice(value)).ok()?;
    (inode.is_file() && inode.size > 0).then_some((ino, inode.size))
}

/// A list of non-empty files with their sizes, as `files` returns it. It is unrelated to `LISTED`.
#[derive(Debug, Default)]
pub struct Listed {
    pub files: Vec<(Ino, u64)>,
    /// The key at which the list continues, if there are more inodes.
    pub next: Option<Bytes>,
}

/// Lists at most `most` non-empty files of the applied state, starting at the key `from`.
pub fn files<D: Disk, M: Meta>(store: &Store<D, M>, from: &[u8], most: usize) -> Result<Listed, StoreError> {
    let (mut files, mut next) = (Vec::new(), None);
    let from = from.max(key::INODES);
    store.meta.scan(key::INODES, from, &mut |key, value| {
        if files.len() == most {
            next = Some(Bytes::copy_from_slice(key));
            return false;
        }
        files.extend(file(key, value));
        true
    })?;
    Ok(Listed { files, next })
}

/// Returns the stored checksums of a range of a file. The caller verifies the blocks and computes the hash.
fn data<D: Disk, M: Meta>(store: &Store<D, M>, ino: Ino, offset: u64, len: u64) -> Result<Found, String> {
    let failed = |error: StoreError| crate::error::chain(&error);
    let size = match store.meta.get(&key::inode(ino)).map_err(failed)? {
        Some(value) => Inode::decode(&value).map_err(|error| error.to_string())?.size,
        None => 0,
    };
    let end = offset.saturating_add(len.min(DATA_MAX)).min(size).min(MAX_OFFSET);
    let range = blocks(offset, end.saturating_sub(offset));
    let sums = sums::read(&store.meta, ino, range).map_err(failed)?;
    let next = sums::next(&store.meta, ino, offset.saturating_add(len).div_ceil(BLOCK)).map_err(failed)?;
    Ok(Found {
        count: end.saturating_sub(offset),
        sums,
        next_data: next.map_or(NO_MORE, |block| block * BLOCK),
        ..Found::default()
    })
}
