//! One part of the state, hashed where the log says so: replicas that agree have the same hash, whatever
//! traffic there is, because each computes it at the same entry.

use crate::data::blocks;
use crate::data::sums::{self, Sum};
use crate::disk::{Disk, huge};
use crate::error::StoreError;
use crate::integrity::repair;
use crate::integrity::stretch::{self, Stretch};
use crate::log::effects::CheckPart;
use crate::meta::Meta;
use crate::meta::digest;
use crate::meta::digest::hash_pair;
use crate::meta::key;
use crate::meta::key::is_own;
use crate::meta::record::Inode;
use crate::store::Store;
use crate::types::{BLOCK, Ino, LogIndex, MAX_OFFSET};
use bytes::Bytes;

/// What this replica found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// Of the check effect.
    pub id: u64,
    pub index: LogIndex,
    pub found: Result<Found, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    pub hash: Vec<u8>,
    /// Keys, or bytes of data.
    pub count: u64,
    /// Metadata: where the next part begins; empty after the last key.
    pub next: Bytes,
    /// Metadata of at most `LISTED` keys: each with the hash of its value.
    pub keys: Vec<(Bytes, Sum)>,
    /// Data: of each block what its bytes are, or that it is a hole; `DAMAGED` if they can't be read, or aren't what was stored.
    pub sums: Vec<Sum>,
    /// Data: where behind this part there is a block again, `NO_MORE` if nowhere. Holes needn't be walked through.
    pub next_data: u64,
    /// Metadata: together the sizes of the files that have their `i` key in this part.
    pub sizes: u64,
}

impl Found {
    pub fn is_damaged(&self) -> bool {
        self.sums.contains(&sums::DAMAGED)
    }
}

/// Parts of so few keys are answered key by key.
pub const LISTED: u32 = 64;
pub const NO_MORE: u64 = u64::MAX;

/// Whatever is asked for, no more than this is read for one part.
const DATA_MAX: u64 = 16 << 20;

/// A question that a replica has come to.
pub(crate) struct Question {
    pub(crate) id: u64,
    pub(crate) index: LogIndex,
    pub(crate) part: CheckPart,
}

/// Answers questions that follow each other in the log with nothing in between. Each is answered in order as soon as it
/// is known, so that the asker can ask for more while the disk reads the rest.
pub(crate) fn answer<D: Disk, M: Meta>(store: &Store<D, M>, questions: &[Question], answer: &mut impl FnMut(Part)) {
    let mut stretches = Vec::new();
    let as_stored = |question: &Question| {
        let before = stretches.len();
        let found = match question.part {
            CheckPart::Meta { ref from, limit } => metadata(store, from, limit),
            CheckPart::Data { ino, offset, len } => data(store, ino, offset, len).inspect(|found| {
                stretches.extend(Stretch::all(ino, offset / BLOCK, &found.sums, huge::BYTES));
            }),
        };
        (found, stretches.len() - before)
    };
    let as_stored: Vec<_> = questions.iter().map(as_stored).collect();
    let mut wrong = stretch::verify(store, &stretches);
    for (&Question { id, index, ref part }, (mut found, count)) in questions.iter().zip(as_stored) {
        if let (&CheckPart::Data { ino, offset, .. }, Ok(found)) = (part, &mut found) {
            for block in wrong.by_ref().take(count).flatten() {
                found.sums[(block - offset / BLOCK) as usize] = sums::DAMAGED;
                // Mended also if this check is to mend nothing.
                store.met_rotten(ino, block);
            }
            found.hash = blake3::hash(found.sums.as_flattened()).as_bytes().to_vec();
        }
        answer(Part { id, index, found });
    }
}

fn metadata<D: Disk, M: Meta>(store: &Store<D, M>, from: &[u8], limit: u32) -> Result<Found, String> {
    let mut found = Found::default();
    if limit == 0 {
        let digest = digest::stored(&store.meta).map_err(|error| crate::error::chain(&error))?;
        found.hash = digest.unwrap_or_default().bytes().to_vec();
        return Ok(found);
    }
    let mut hash = blake3::Hasher::new();
    // Checksums stay out: they are compared by what they stand for, the data. They sort first, so begin behind them.
    let from = from.max(b"c".as_slice());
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

/// The inode's number and size, if it is a file with data.
fn file(key: &[u8], value: &[u8]) -> Option<(Ino, u64)> {
    let ino = key::owner(key).filter(|_| key.first() == Some(&b'i'))?;
    let inode = Inode::decode(&Bytes::copy_from_slice(value)).ok()?;
    (inode.is_file() && inode.size > 0).then_some((ino, inode.size))
}

/// Files with data and their sizes.
#[derive(Debug, Default)]
pub struct Listed {
    pub files: Vec<(Ino, u64)>,
    /// The key at which the next begin, if there are more.
    pub next: Option<Bytes>,
}

/// So many at most from a key on, as they are now.
pub fn files<D: Disk, M: Meta>(store: &Store<D, M>, from: &[u8], most: usize) -> Result<Listed, StoreError> {
    let (mut files, mut next) = (Vec::new(), None);
    let from = from.max(b"i".as_slice());
    store.meta.scan(b"i", from, &mut |key, value| {
        if files.len() == most {
            next = Some(Bytes::copy_from_slice(key));
            return false;
        }
        files.extend(file(key, value));
        true
    })?;
    Ok(Listed { files, next })
}

/// What a reader would see if each block fits the checksum that is stored for it; still without its hash.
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
