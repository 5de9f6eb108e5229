//! One part of the state, hashed where the log says so: replicas that agree have the same hash, whatever
//! traffic there is, because each computes it at the same entry.

use crate::apply::is_own;
use crate::copy::hash_pair;
use crate::data::blocks;
use crate::data::sums::{self, Sum};
use crate::digest;
use crate::disk::{Disk, huge::HugePage};
use crate::effects::CheckPart;
use crate::error::StoreError;
use crate::key;
use crate::mend;
use crate::meta::Meta;
use crate::record::Inode;
use crate::scrub;
use crate::store::Store;
use crate::types::{BLOCK, Ino, LogIndex, MAX_OFFSET};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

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

/// Parts of data that are read and hashed at the same time. One disk is kept busy by few; the rest is for their hashes.
const AT_ONCE: usize = 4;

/// Answers questions that follow each other in the log with nothing in between.
#[derive(Default)]
pub(crate) struct Parts {
    /// One for each part that is in work. A question of the digest, which comes every few seconds, leaves one.
    buffers: Vec<HugePage>,
}

impl Parts {
    /// In their order.
    pub(crate) fn found<D: Disk, M: Meta>(
        &mut self,
        store: &Store<D, M>,
        parts: &[CheckPart],
    ) -> VecDeque<Result<Found, String>> {
        let at_once = if D::MANY_AT_ONCE { AT_ONCE.min(parts.len()) } else { 1 };
        if self.buffers.len() < at_once || matches!(parts, [CheckPart::Meta { .. }]) {
            self.buffers.resize_with(at_once, HugePage::default);
        }
        let todo = Mutex::new(parts.iter().enumerate());
        let work = |buffer: &mut HugePage| {
            let next = || todo.lock().unwrap_or_else(PoisonError::into_inner).next();
            let found = std::iter::from_fn(next).map(|(at, part)| (at, one(store, part, buffer)));
            found.collect::<Vec<_>>()
        };
        let (own, others) = self.buffers[..at_once].split_first_mut().expect("at least one");
        let mut found = std::thread::scope(|scope| {
            let helper = || std::thread::Builder::new().name("hf-check".into());
            // Where there is no thread to be had, the others do its part.
            let helpers = others
                .iter_mut()
                .map(|buffer| helper().spawn_scoped(scope, || work(buffer)));
            let helpers: Vec<_> = helpers.filter_map(Result::ok).collect();
            let mut found = work(own);
            for helper in helpers {
                found.extend(helper.join().expect("a comparison doesn't panic"));
            }
            found
        });
        found.sort_unstable_by_key(|(at, _)| *at);
        found.into_iter().map(|(_, found)| found).collect()
    }
}

fn one<D: Disk, M: Meta>(store: &Store<D, M>, part: &CheckPart, buffer: &mut HugePage) -> Result<Found, String> {
    match part {
        CheckPart::Meta { from, limit } => metadata(store, from, *limit),
        CheckPart::Data { ino, offset, len } => data(store, *ino, *offset, *len, buffer),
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
            found.keys.push((Bytes::copy_from_slice(key), mend::hash_of(value)));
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

/// What a reader would see, read from the disk itself. Each block must also fit the checksum that is stored for it.
fn data<D: Disk, M: Meta>(
    store: &Store<D, M>,
    ino: Ino,
    offset: u64,
    len: u64,
    buffer: &mut HugePage,
) -> Result<Found, String> {
    let failed = |error: StoreError| crate::error::chain(&error);
    let size = match store.meta.get(&key::inode(ino)).map_err(failed)? {
        Some(value) => Inode::decode(&value).map_err(|error| error.to_string())?.size,
        None => 0,
    };
    let end = offset.saturating_add(len.min(DATA_MAX)).min(size).min(MAX_OFFSET);
    let range = blocks(offset, end.saturating_sub(offset));
    let mut sums = sums::read(&store.meta, ino, range.clone()).map_err(failed)?;
    let next = sums::next(&store.meta, ino, offset.saturating_add(len).div_ceil(BLOCK)).map_err(failed)?;
    for block in scrub::wrong(store, ino, range.start, &sums, buffer.bytes()) {
        sums[(block - range.start) as usize] = sums::DAMAGED;
        // Mended also if this check is to mend nothing.
        store.met_rotten(ino, block);
    }
    Ok(Found {
        hash: blake3::hash(sums.as_flattened()).as_bytes().to_vec(),
        count: end.saturating_sub(offset),
        sums,
        next_data: next.map_or(NO_MORE, |block| block * BLOCK),
        ..Found::default()
    })
}
