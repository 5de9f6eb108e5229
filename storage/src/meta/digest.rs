//! The digest: one number that summarizes all metadata and block checksums of a replica. It is the sum of the hashes of
//! all replicated keys with their values, and each applied batch updates it. Replicas that have applied the same
//! entries have the same digest, however they grouped the entries into batches.
//!
//! The digest describes what was applied. Only a full scan (`verify`) shows whether the database still holds that.

use crate::error::StoreError;
use crate::meta::key::is_replicated;
use crate::meta::{Change, Meta, stored_index};
use crate::types::LogIndex;
use bytes::Bytes;

/// The key of the digest, which is local to each replica. It is written in the same batch as the keys that it covers.
const KEY: &[u8] = b"z digest";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest(u128);

/// Adds a key and its value to a hash, each preceded by its length.
pub(crate) fn hash_pair(hash: &mut blake3::Hasher, key: &[u8], value: &[u8]) {
    for bytes in [key, value] {
        hash.update(&(bytes.len() as u64).to_le_bytes());
        hash.update(bytes);
    }
}

fn term(key: &[u8], value: &[u8]) -> u128 {
    let mut hash = blake3::Hasher::new();
    hash_pair(&mut hash, key, value);
    u128::from_le_bytes(hash.finalize().as_bytes()[..16].try_into().expect("a hash is longer"))
}

impl Digest {
    /// Returns the stored digest, or computes it from all keys if it is missing or outdated. That is the case after a
    /// resync, and after a release without digests has applied entries.
    pub(crate) fn load(meta: &impl Meta) -> Result<Self, StoreError> {
        let value = meta.get(KEY)?;
        match value.and_then(|value| decode(&value)) {
            Some((digest, applied)) if applied == stored_index(meta)? => Ok(digest),
            _ => Ok(read_all(meta, &mut || {})?.0),
        }
    }

    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.0 = self.0.wrapping_add(term(key, value));
    }

    pub(crate) fn remove(&mut self, key: &[u8], value: &[u8]) {
        self.0 = self.0.wrapping_sub(term(key, value));
    }

    /// Adds the difference between `right` and `wrong` to this digest.
    pub(crate) fn correct(&mut self, wrong: Self, right: Self) {
        self.0 = self.0.wrapping_sub(wrong.0).wrapping_add(right.0);
    }

    /// Updates the digest for a key that is about to get a new value, or to be deleted if `value` is `None`.
    pub(crate) fn replace(&mut self, meta: &impl Meta, key: &[u8], value: Option<&[u8]>) -> Result<(), StoreError> {
        if let Some(old) = meta.get(key)? {
            self.remove(key, &old);
        }
        if let Some(value) = value {
            self.add(key, value);
        }
        Ok(())
    }

    /// Returns the metadata change that stores the digest. It belongs in the batch that applies the entry `applied`.
    pub(crate) fn change(self, applied: LogIndex) -> Change {
        let mut value = self.bytes().to_vec();
        value.extend(applied.0.to_le_bytes());
        Change::Put(Bytes::from_static(KEY), value.into())
    }

    pub fn bytes(self) -> [u8; 16] {
        self.0.to_le_bytes()
    }
}

/// Returns the metadata change that deletes the stored digest. Use it before changing keys without updating the digest.
pub fn forget() -> Change {
    Change::Delete(Bytes::from_static(KEY))
}

pub(crate) fn decode(value: &[u8]) -> Option<(Digest, LogIndex)> {
    let (digest, applied) = value.split_at_checked(16)?;
    let digest = Digest(u128::from_le_bytes(digest.try_into().ok()?));
    Some((digest, LogIndex(u64::from_le_bytes(applied.try_into().ok()?))))
}

pub(crate) fn stored(meta: &impl Meta) -> Result<Option<Digest>, StoreError> {
    Ok(meta
        .get(KEY)?
        .and_then(|value| decode(&value))
        .map(|(digest, _)| digest))
}

/// The number of keys that `verify_at_pace` reads between two pauses.
pub const KEYS_AT_ONCE: u64 = 4096;

/// Returns the digest computed from all keys, and the stored digest. Both describe the same moment, because one scan
/// sees a consistent state.
fn read_all(meta: &impl Meta, rest: &mut dyn FnMut()) -> Result<(Digest, Option<Digest>), StoreError> {
    let (mut all, mut kept, mut keys) = (Digest::default(), None, 0);
    meta.scan(b"", b"", &mut |key, value| {
        keys += 1;
        if keys % KEYS_AT_ONCE == 0 {
            rest();
        }
        if is_replicated(key) {
            all.add(key, value);
        } else if key == KEY {
            kept = decode(value).map(|(digest, _)| digest);
        }
        true
    })?;
    Ok((all, kept))
}

/// The stored digest (`kept`) differs from the digest of the keys that the database really has (`holds`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mismatch {
    pub(crate) kept: Digest,
    pub(crate) holds: Digest,
}

/// Reads all metadata and compares it with the stored digest.
pub fn verify(meta: &impl Meta) -> Result<Option<Mismatch>, StoreError> {
    verify_at_pace(meta, &mut || {})
}

/// Works like `verify`, but calls `rest` after every `KEYS_AT_ONCE` keys so that the caller can pause.
pub fn verify_at_pace(meta: &impl Meta, rest: &mut dyn FnMut()) -> Result<Option<Mismatch>, StoreError> {
    let (holds, kept) = read_all(meta, rest)?;
    // Before the first batch is applied, no digest is stored, so there is nothing to compare.
    Ok(kept.filter(|kept| *kept != holds).map(|kept| Mismatch { kept, holds }))
}
