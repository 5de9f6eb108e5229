//! A corrupt block is never served and never spreads as valid data. The module `look` compares every read with the
//! model: a read of a corrupt block may fail, but must not return wrong data. This module tracks the inodes whose reads
//! may fail. They include those that were corrupted on this machine or on the source of a resync, and those whose data
//! files hold writes of entries that the log has lost.
//!
//! "Unverified" inodes are exempt, because they may have wrong data with valid checksums. Redo cannot distinguish
//! corruption from a write that a crash has torn, so it gives a partly overwritten corrupt block a valid checksum. An
//! inode is therefore unverified if it was corrupt when the daemon ended and redo then writes to it, or if it is
//! corrupted before redo has finished. It is also unverified if `Divergence::Block` has falsified it, if it holds
//! writes from a sequence of committed entries that its node has abandoned (see `timeline`), or if it was unverified on
//! the source of a resync.

use holdfast_storage::types::Ino;
use std::collections::{BTreeMap, BTreeSet};

/// Stands for an unknown number of corrupt blocks. It is more than a run ever repairs.
const MANY: u64 = u32::MAX as u64;

#[derive(Clone, Default)]
pub struct Corrupt {
    /// The number of corrupt blocks in each inode.
    corrupt: BTreeMap<Ino, u64>,
    unverified: BTreeSet<Ino>,
    /// The inodes that were corrupt when the process ended. Only the next start shows whether redo writes to them.
    undecided: BTreeSet<Ino>,
}

impl Corrupt {
    pub fn insert(&mut self, ino: Ino) {
        *self.corrupt.entry(ino).or_default() += 1;
    }

    /// Records that an unknown number of this inode's blocks do not match their checksums.
    pub fn insert_all_of(&mut self, ino: Ino) {
        self.corrupt.insert(ino, MANY);
    }

    pub fn is_empty(&self) -> bool {
        self.corrupt.is_empty()
    }

    /// Returns true if reads of this inode may fail.
    pub fn contains(&self, ino: Ino) -> bool {
        self.corrupt.contains_key(&ino)
    }

    /// Returns true if reads of this inode may return wrong data.
    pub fn is_unverified(&self, ino: Ino) -> bool {
        self.unverified.contains(&ino) || self.undecided.contains(&ino)
    }

    /// Records that this inode may have wrong data with a valid checksum, as after corruption during redo.
    pub fn mark_unverified(&mut self, ino: Ino) {
        self.unverified.insert(ino);
    }

    /// Returns true if any inode may have wrong data with a valid checksum.
    pub fn has_unverified(&self) -> bool {
        !self.unverified.is_empty() || !self.undecided.is_empty()
    }

    /// Marks all corrupt inodes as undecided, because it is not known yet which of them redo will write to.
    pub fn process_ended(&mut self) {
        self.undecided.extend(self.corrupt.keys().copied());
    }

    pub fn process_started(&mut self, is_redone: impl Fn(Ino) -> bool) {
        let undecided = std::mem::take(&mut self.undecided);
        self.unverified
            .extend(undecided.into_iter().filter(|ino| is_redone(*ino)));
    }

    /// Records that one block of this inode was repaired.
    pub fn repaired_one(&mut self, ino: Ino) {
        let left = self.corrupt.get_mut(&ino).map_or(0, |times| {
            *times = times.saturating_sub(1);
            *times
        });
        if left == 0 && !self.is_unverified(ino) {
            self.corrupt.remove(&ino);
        }
    }

    /// Records that a scrub has found no corrupt block. Unverified inodes stay marked, because their data may still be
    /// wrong.
    pub fn repaired(&mut self) {
        self.corrupt = self.unverified.iter().map(|ino| (*ino, 1)).collect();
    }

    /// Adds the corrupt and unverified inodes of the store from which this one was resynced.
    pub fn spreads_from(&mut self, source: &Self) {
        for (ino, times) in &source.corrupt {
            let own = self.corrupt.entry(*ino).or_default();
            *own = (*own + times).min(MANY);
        }
        self.unverified.extend(source.unverified.iter().copied());
        self.undecided.extend(source.undecided.iter().copied());
    }
}
