//! A rotten block is never served and never spread. What is served is compared with the model everywhere (`look`): where a
//! block is known to be rotten a read may fail, but not give other bytes. Here is which inodes that may be so for: those
//! that rotted on this machine, and on a copy those that the source couldn't read.
//!
//! One case is left out: redo can't tell rot from what a crash has torn, so a rotten block of which a part was written between
//! the last checkpoint and a crash gets a checksum that fits. Inodes that were rotten when their process ended, and that redo writes to, are
//! doubtful.

use holdfast_storage::types::Ino;
use std::collections::{BTreeMap, BTreeSet};

/// More blocks than are ever mended.
const MANY: u64 = u32::MAX as u64;

#[derive(Clone, Default)]
pub struct Rot {
    /// How often.
    rotten: BTreeMap<Ino, u64>,
    doubtful: BTreeSet<Ino>,
    /// Were rotten when the process ended; what redo writes to is known at the next start.
    undecided: BTreeSet<Ino>,
}

impl Rot {
    pub fn insert(&mut self, ino: Ino) {
        *self.rotten.entry(ino).or_default() += 1;
    }

    /// Nobody knows how many of its blocks don't fit their checksums.
    pub fn insert_all_of(&mut self, ino: Ino) {
        self.rotten.insert(ino, MANY);
    }

    pub fn is_empty(&self) -> bool {
        self.rotten.is_empty()
    }

    /// Reads may fail.
    pub fn contains(&self, ino: Ino) -> bool {
        self.rotten.contains_key(&ino)
    }

    /// Reads may give anything.
    pub fn is_doubtful(&self, ino: Ino) -> bool {
        self.doubtful.contains(&ino) || self.undecided.contains(&ino)
    }

    /// It rotted while redo was under way.
    pub fn doubt(&mut self, ino: Ino) {
        self.doubtful.insert(ino);
    }

    /// Redo may have given something rotten a checksum that fits.
    pub fn is_in_doubt(&self) -> bool {
        !self.doubtful.is_empty() || !self.undecided.is_empty()
    }

    /// What redo makes of it isn't known.
    pub fn process_ended(&mut self) {
        self.undecided.extend(self.rotten.keys().copied());
    }

    pub fn process_started(&mut self, is_redone: impl Fn(Ino) -> bool) {
        let undecided = std::mem::take(&mut self.undecided);
        self.doubtful
            .extend(undecided.into_iter().filter(|ino| is_redone(*ino)));
    }

    /// One block of it got its bytes back.
    pub fn mended_one(&mut self, ino: Ino) {
        let left = self.rotten.get_mut(&ino).map_or(0, |times| {
            *times = times.saturating_sub(1);
            *times
        });
        if left == 0 && !self.is_doubtful(ino) {
            self.rotten.remove(&ino);
        }
    }

    /// All that was damaged has its bytes again; what redo made of some of it isn't known.
    pub fn mended(&mut self) {
        self.rotten = self.doubtful.iter().map(|ino| (*ino, 1)).collect();
    }

    /// The store was copied from one where these are rotten.
    pub fn spreads_from(&mut self, source: &Self) {
        for (ino, times) in &source.rotten {
            let own = self.rotten.entry(*ino).or_default();
            *own = (*own + times).min(MANY);
        }
        self.doubtful.extend(source.doubtful.iter().copied());
        self.undecided.extend(source.undecided.iter().copied());
    }
}
