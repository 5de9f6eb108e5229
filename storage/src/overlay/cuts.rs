//! Counts truncations, so that a reader can detect one during its read. A reader gets a file's size first and its data
//! afterwards. A truncation between the two would give it zeros in a range that the old size still covers.

use super::{SHARDS, shard};
use crate::types::Ino;
use std::sync::atomic::{AtomicU64, Ordering};

/// For each shard, the number of truncations of its files.
///
/// A truncation is counted after the new size is visible and before the data is removed. A reader that saw the old size
/// therefore started before the count changed, and a reader that missed the data finishes after it changed. Sizes and
/// data are read under locks, which order those reads with the count.
pub(super) struct Cuts {
    counts: Vec<AtomicU64>,
}

impl Default for Cuts {
    fn default() -> Self {
        Self {
            counts: (0..SHARDS).map(|_| AtomicU64::default()).collect(),
        }
    }
}

impl Cuts {
    pub(super) fn count(&self, ino: Ino) {
        self.counts[shard(ino)].fetch_add(1, Ordering::AcqRel);
    }

    pub(super) fn so_far(&self, ino: Ino) -> u64 {
        self.counts[shard(ino)].load(Ordering::Acquire)
    }
}
