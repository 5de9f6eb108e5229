//! The list of blocks that redo (the replay of the log after a start) could not verify.
//!
//! Redo cannot tell a block that was torn by a crash from one that was already corrupt, and gives both a new, matching
//! checksum. This list is then the only trace of the mismatch, so it is synced before the new checksums are stored.
//!
//! The mount does not serve a listed block before a peer has been asked about it.

use crate::disk::Disk;
use crate::disk::state_file::{self, Contents};
use crate::error::StoreError;
use crate::types::Ino;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeSet;
use std::ops::Range;

const FILE: &str = "unverified";
/// The most blocks in the list. Further blocks are not listed, but `holdfast check --repair` still finds them.
const BLOCKS_MAX: usize = 16_384;

#[derive(Default)]
pub struct Unverified(Mutex<List>);

#[derive(Default)]
struct List {
    blocks: BTreeSet<(Ino, u64)>,
    /// The listed blocks that may not be served yet. Each start asks the peers again.
    withheld: BTreeSet<(Ino, u64)>,
    is_unsaved: bool,
}

impl Unverified {
    fn list(&self) -> MutexGuard<'_, List> {
        self.0.lock()
    }

    pub(crate) fn load<D: Disk>(&self, disk: &D) -> Result<(), StoreError> {
        let block = |line: &str| {
            let (ino, number) = line.split_once(' ')?;
            Some((Ino(ino.parse().ok()?), number.parse().ok()?))
        };
        let blocks = match state_file::read(disk, FILE)? {
            Contents::Absent => return Ok(()),
            Contents::Corrupt => None,
            Contents::Text(text) => text.lines().map(block).collect(),
        };
        match blocks {
            Some(blocks) => {
                let mut list = self.list();
                list.withheld.clone_from(&blocks);
                list.blocks = blocks;
            }
            None => tracing::warn!(
                file = FILE,
                "the list of unverified blocks is corrupt; if this replica is reported as divergent, run `holdfast check --repair`"
            ),
        }
        Ok(())
    }

    /// Returns the inode and the block number of each listed block.
    pub fn blocks(&self) -> Vec<(Ino, u64)> {
        self.list().blocks.iter().copied().collect()
    }

    pub fn is_empty(&self) -> bool {
        self.list().blocks.is_empty()
    }

    /// Returns those of a file's blocks that may not be served yet.
    pub fn withheld(&self, ino: Ino, numbers: Range<u64>) -> Vec<u64> {
        let list = self.list();
        let blocks = list.withheld.range((ino, numbers.start)..(ino, numbers.end));
        blocks.map(|(_, number)| *number).collect()
    }

    /// Allows a block to be served, because a peer has the same data.
    pub fn release(&self, ino: Ino, number: u64) {
        self.list().withheld.remove(&(ino, number));
    }

    /// Allows all blocks to be served, because no peer can be asked.
    pub fn release_all(&self) {
        self.list().withheld.clear();
    }

    pub(crate) fn insert(&self, ino: Ino, number: u64) {
        let mut list = self.list();
        if list.blocks.len() < BLOCKS_MAX && list.blocks.insert((ino, number)) {
            list.withheld.insert((ino, number));
            list.is_unsaved = true;
        }
    }

    /// Makes the list durable if it has grown. Only the apply thread calls this and `insert`.
    pub(crate) fn save<D: Disk>(&self, disk: &D) -> Result<(), StoreError> {
        if !self.list().is_unsaved {
            return Ok(());
        }
        let lines = self.blocks().into_iter();
        let text: String = lines.map(|(ino, number)| format!("{} {number}\n", ino.0)).collect();
        state_file::write(disk, FILE, &text)?;
        self.list().is_unsaved = false;
        Ok(())
    }

    /// Empties the list. Call it when redo is over and this replica has been found equal to the others.
    pub fn clear<D: Disk>(&self, disk: &D) -> Result<(), StoreError> {
        state_file::remove(disk, FILE)?;
        *self.list() = List::default();
        Ok(())
    }
}
