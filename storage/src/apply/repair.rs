//! Replaces corrupt or divergent blocks and keys with those from a peer. Repairs run between two batches, when no write
//! is in progress, so the data files, the checksums and the applied index all describe the same state.

use super::Applier;
use crate::data::sums;
use crate::disk::Disk;
use crate::disk::aligned::AlignedBuf;
use crate::error::{StoreError, chain};
use crate::integrity::repair::{Block, Key, RepairOutcome, Since, State};
use crate::meta::digest::Mismatch;
use crate::meta::key;
use crate::meta::key::is_own;
use crate::meta::record::Inode;
use crate::meta::{Change, Meta};
use crate::overlay::Settled;
use crate::store::checkpoint;
use crate::types::{BLOCK, Ino};
use bytes::Bytes;
use std::collections::BTreeSet;

impl<D: Disk, M: Meta> Applier<D, M> {
    /// True until redo has passed every entry whose changes a crash or a resync may have left in the store.
    pub fn is_redoing(&self) -> bool {
        self.store.applied() < self.redo.until
    }

    /// Compares a block on the disk with its stored checksum. During redo the answer is `State::NotYet`.
    pub fn look(&mut self, ino: Ino, number: u64) -> Result<State, StoreError> {
        if self.is_redoing() {
            return Ok(State::NotYet);
        }
        let stored = self.sums.get(&self.store.meta, ino, number)?;
        Ok(match stored {
            sums::HOLE => State::Sound,
            sums::DAMAGED => State::Damaged,
            sum if self.has_on_disk(ino, number, sum) => State::Sound,
            sum => State::Corrupt(sum),
        })
    }

    /// Returns true if the block on the disk itself, not in the page cache, has this checksum.
    fn has_on_disk(&self, ino: Ino, number: u64, sum: sums::Sum) -> bool {
        let mut block = AlignedBuf::zeroed(BLOCK as usize);
        let read = self.store.data.read_from_disk(ino, &mut block, number * BLOCK);
        read.is_ok() && sums::of(&block) == sum
    }

    /// Repairs blocks, and returns the outcome for each.
    ///
    /// The data is synced before its checksum is stored, so a crash between the two steps leaves the block still in
    /// need of repair. An `Err` comes from the metadata database or a checkpoint. A failed write or sync of a block
    /// gives `RepairOutcome::DoesNotHold`.
    pub fn repair_blocks(&mut self, blocks: &[Block], since: &Since) -> Result<Vec<RepairOutcome>, StoreError> {
        self.release_bypassed(blocks.iter().map(|block| block.ino))?;
        let bypasses = self.store.placements.clone();
        let _paused = bypasses.pause();
        // Write all blocks first, so that each file is synced only once.
        let mut outcomes = Vec::with_capacity(blocks.len());
        let mut unsynced_files = BTreeSet::new();
        for block in blocks {
            let outcome = self.write_block(block, since)?;
            if outcome == RepairOutcome::Done {
                unsynced_files.insert(block.ino);
            }
            outcomes.push(outcome);
        }
        // Sync the files, and keep only those whose sync fails.
        unsynced_files.retain(|ino| !log_if_failed(&self.store.data.sync_through(*ino)));
        // Read each block back before its checksum is set, because a faulty disk may not have stored it.
        for (block, outcome) in blocks.iter().zip(&mut outcomes) {
            let ino = block.ino;
            let number = block.number;
            if *outcome != RepairOutcome::Done {
                continue;
            }
            if unsynced_files.contains(&ino) || !(block.is == sums::HOLE || self.has_on_disk(ino, number, block.is)) {
                *outcome = RepairOutcome::DoesNotHold;
                continue;
            }
            self.sums.set(&self.store.meta, ino, number, block.is)?;
        }
        // Flush the checksums, because no log entry would redo them.
        if outcomes.contains(&RepairOutcome::Done) {
            let mut changes = Vec::new();
            self.sums.flush(&mut changes, &mut self.digest);
            self.store_repair(changes)?;
            self.store.meta.flush()?;
        }
        Ok(outcomes)
    }

    /// Publishes a checkpoint if one of these files has blocks that bypassed the log. The log reads such blocks from
    /// the data file, and after a checkpoint it no longer needs the ones that are already applied.
    fn release_bypassed(&self, mut files: impl Iterator<Item = Ino>) -> Result<(), StoreError> {
        if !self.is_redoing() && files.any(|ino| self.has_bypassed(ino)) {
            checkpoint::run(&self.store)?;
        }
        Ok(())
    }

    /// Returns true if the log still needs bypassed blocks in this file. They may lie beyond the applied size.
    fn has_bypassed(&self, ino: Ino) -> bool {
        self.store.placements.range_of(ino).is_some()
    }

    /// Writes one block to its data file, but only if the peer's data is certain to be the current content.
    fn write_block(&mut self, block: &Block, since: &Since) -> Result<RepairOutcome, StoreError> {
        let ino = block.ino;
        let number = block.number;
        if self.is_redoing() {
            return Ok(RepairOutcome::Changed);
        }
        let stored = self.sums.get(&self.store.meta, ino, number)?;
        if stored == block.is {
            // The stored checksum matches the peer's data, so that data is correct whatever has changed since.
            if stored == sums::HOLE || self.has_on_disk(ino, number, stored) {
                return Ok(RepairOutcome::Sound);
            }
        } else if since.has_block(ino, number) || (block.by_one && stored != sums::DAMAGED) {
            return Ok(RepairOutcome::Changed);
        }
        let inode = self.store.meta.get(&key::inode(ino))?;
        // A missing or undecodable inode must be repaired by `repair_keys` first.
        let Some(Ok(inode)) = inode.as_ref().map(Inode::decode) else {
            return Ok(RepairOutcome::Changed);
        };
        // No data may be written beyond the end of the file.
        if number * BLOCK >= inode.size && block.is != sums::HOLE {
            return Ok(RepairOutcome::Changed);
        }
        // The log reads bypassed blocks from the data file, so they must stay as they are.
        let bypassed = self.store.placements.range_of(ino);
        if bypassed
            .as_ref()
            .is_some_and(|bypassed| number * BLOCK >= bypassed.start)
        {
            return Ok(RepairOutcome::Changed);
        }
        let data = &self.store.data;
        let written = if block.is == sums::HOLE {
            data.punch(ino, number * BLOCK, BLOCK)
        } else {
            let mut whole = AlignedBuf::zeroed(BLOCK as usize);
            whole[..block.data.len().min(BLOCK as usize)].copy_from_slice(&block.data);
            data.write_through(ino, &whole, number * BLOCK)
        };
        // The last block of a file is stored only up to the file's end.
        let written = written.and_then(|()| {
            if inode.size / BLOCK == number && bypassed.is_none() {
                data.truncate(ino, inode.size)
            } else {
                Ok(())
            }
        });
        Ok(if log_if_failed(&written) {
            RepairOutcome::Done
        } else {
            RepairOutcome::DoesNotHold
        })
    }

    /// Repairs metadata keys. The changes are flushed before this returns, because no log entry would redo them.
    pub fn repair_keys(&mut self, keys: &[Key], since: &Since) -> Result<Vec<RepairOutcome>, StoreError> {
        self.release_bypassed(keys.iter().filter_map(|repair| key::owner(&repair.key)))?;
        let bypasses = self.store.placements.clone();
        let _paused = bypasses.pause();
        let outcomes = keys.iter().map(|repair| self.repair_key(repair, since));
        let outcomes: Vec<RepairOutcome> = outcomes.collect::<Result<_, _>>()?;
        if outcomes.contains(&RepairOutcome::Done) {
            self.store.meta.flush()?;
        }
        Ok(outcomes)
    }

    /// Repairs one key, without flushing the database.
    pub(crate) fn repair_key(&mut self, repair: &Key, since: &Since) -> Result<RepairOutcome, StoreError> {
        if self.is_redoing() || is_own(&repair.key) || since.has_key(&repair.key) {
            return Ok(RepairOutcome::Changed);
        }
        if self.store.meta.get(&repair.key)? == repair.value {
            return Ok(RepairOutcome::Sound);
        }
        let mut changes = Vec::new();
        let ino = key::owner(&repair.key).filter(|_| repair.key.first() == Some(&key::kind::INODE));
        if ino.is_some_and(|ino| self.has_bypassed(ino)) {
            return Ok(RepairOutcome::Changed);
        }
        // The data file is changed first, so that the metadata stays as it is if the disk fails.
        match (&repair.value, ino) {
            (Some(value), ino) => {
                changes.push(Change::Put(repair.key.clone(), value.clone()));
                if let Some(ino) = ino
                    && !self.truncate_to_inode(ino, value, &mut changes)?
                {
                    return Ok(RepairOutcome::DoesNotHold);
                }
            }
            (None, ino) => {
                changes.push(Change::Delete(repair.key.clone()));
                if let Some(ino) = ino {
                    // Once the inode is deleted, nothing else would ever remove its data file.
                    if !log_if_failed(&self.store.data.remove(ino)) {
                        return Ok(RepairOutcome::DoesNotHold);
                    }
                    self.sums
                        .cut(&self.store.meta, ino, 0, &mut changes, &mut self.digest)?;
                }
            }
        }
        self.digest
            .replace(&self.store.meta, &repair.key, repair.value.as_deref())?;
        self.sums.flush(&mut changes, &mut self.digest);
        self.store_repair(changes)?;
        // The overlay may have cached the wrong value.
        let mut settled = Settled::default();
        settled.keys.insert(repair.key.clone(), repair.value.clone());
        self.store.overlay.applied(self.store.applied(), &settled);
        Ok(RepairOutcome::Done)
    }

    /// Truncates a file's data and checksums to the size in its repaired inode. Stale data beyond the end would
    /// otherwise stay unnoticed until the file grows. Returns false if the disk fails.
    fn truncate_to_inode(&mut self, ino: Ino, inode: &Bytes, changes: &mut Vec<Change>) -> Result<bool, StoreError> {
        // Only regular files have data. An undecodable inode is stored unchanged, because both peers have it that way.
        let Some(inode) = Inode::decode(inode).ok().filter(Inode::is_file) else {
            return Ok(true);
        };
        let data = &self.store.data;
        let done = data.truncate(ino, inode.size).and_then(|()| data.sync_through(ino));
        if log_if_failed(&done) {
            let end_block = inode.size.div_ceil(BLOCK);
            self.sums
                .cut(&self.store.meta, ino, end_block, changes, &mut self.digest)?;
        }
        Ok(done.is_ok())
    }

    /// Makes the digest match the keys that the database really holds. A comparison with the peers' digests then shows
    /// that this replica has diverged.
    pub fn correct_digest(&mut self, mismatch: Mismatch) -> Result<(), StoreError> {
        self.digest.correct(mismatch.kept, mismatch.holds);
        self.store_repair(Vec::new())?;
        self.store.meta.flush()
    }

    /// Stores the changes of a repair together with the digest. The applied index stays as it is.
    fn store_repair(&self, mut changes: Vec<Change>) -> Result<(), StoreError> {
        changes.push(self.digest.change(self.store.applied()));
        self.store.meta.write(changes)?;
        // Wake the readers that wait for the next batch, so that they retry at once.
        self.store.set_applied(self.store.applied());
        Ok(())
    }
}

/// Returns true if the operation succeeded, and logs the error otherwise.
fn log_if_failed(done: &Result<(), StoreError>) -> bool {
    if let Err(error) = done {
        tracing::error!(error = chain(error), "cannot repair the corrupt data on this disk");
    }
    done.is_ok()
}
