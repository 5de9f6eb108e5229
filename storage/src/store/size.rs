//! Measures the disk space that a replica's contents take, so that a resync knows whether they fit on another disk.

use crate::data::sums::{Group, HOLE};
use crate::disk::Space;
use crate::error::StoreError;
use crate::meta::{Meta, key};
use crate::types::BLOCK;

/// An amount of disk space, in bytes and in inodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub bytes: u64,
    pub files: u64,
}

impl Size {
    /// Adds up the metadata, and the blocks and data files that it describes. The result does not depend on the file
    /// system below the store. This reads all keys, and stops early if `is_wanted` returns false.
    pub fn of(meta: &impl Meta, is_wanted: impl Fn() -> bool) -> Result<Self, StoreError> {
        let mut size = Self::default();
        let mut last_file = None;
        meta.scan(b"", b"", &mut |key, value| {
            size.bytes += (key.len() + value.len()) as u64;
            if key.first() == Some(&key::kind::SUMS) {
                let blocks = Group::decode(value).0.iter().filter(|sum| **sum != HOLE).count();
                size.bytes += blocks as u64 * BLOCK;
                size.files += u64::from(last_file != key::owner(key));
                last_file = key::owner(key);
            }
            is_wanted()
        })?;
        Ok(size)
    }

    /// Returns the disk's space after this much of it has been freed.
    pub fn freed_from(self, space: Space) -> Space {
        Space {
            free: space.free.saturating_add(self.bytes),
            free_files: space.free_files.saturating_add(self.files),
            ..space
        }
    }
}
