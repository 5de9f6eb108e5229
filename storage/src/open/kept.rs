//! Uses the state that a resync has kept (see `store::kept`): shows it for an export, and brings it back for a forced
//! recovery.

use super::{Opened, open_to_read, recover};
use crate::data::DataFiles;
use crate::data::sums::{self, GROUP, Group};
use crate::disk::Disk;
use crate::error::StoreError;
use crate::log::last_change::last_change;
use crate::log::{HardState, Log};
use crate::meta::{Change, Meta, key};
use crate::resync::keep::{self, Preparation};
use crate::resync::mark::{self, Voted};
use crate::store::identity::Identity;
use crate::store::kept::KeptRecord;
use crate::store::kept::blocks::{self, BlockFile};
use crate::store::{Store, checkpoint, clean_stop};
use crate::types::{BLOCK, Ino, Time};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of keys that are compared at once.
const PAGE_KEYS: usize = 4096;
/// Blocks that were written back exist twice. Their copies are removed once they take this much space, and sooner if
/// less than this is free.
const BATCH_BYTES: u64 = 32 << 20;
/// A recovery stops before less than this is free, because even an export needs some space to open the metadata.
const MIN_FREE_BYTES: u64 = 8 << 20;

/// Returns the record of the kept state, unless the store has none or has become consistent since.
pub(super) fn record_in_force<D: Disk>(disk: &D, identity: &Identity) -> Result<Option<KeptRecord>, StoreError> {
    let Some(record) = KeptRecord::read(disk)? else {
        return Ok(None);
    };
    let is_in_force = mark::is_copying(disk)? || (record.is_prepared && checkpoint::published(disk)? < identity.joined);
    Ok(is_in_force.then_some(record))
}

/// Returns the time of the last change that a recovery of this store keeps, by the active node's clock.
pub fn last_change_of<D: Disk, M: Meta>(opened: &Opened<D, M>) -> Option<Time> {
    // A state that was brought back has an empty log.
    last_change(&opened.log.reader(), opened.recovered.last).or_else(|| {
        let record = KeptRecord::read(opened.store.data.disk()).ok()??;
        let secs = i64::try_from(record.changed_unix_s).ok()?;
        (record.last == opened.recovered.last && secs != 0).then_some(Time { secs, nanos: 0 })
    })
}

/// The kept state of a store that no daemon is using: what the store held before an unfinished resync. It is unrelated
/// to `meta::recordings::Kept`.
pub struct Kept<D: Disk, M: Meta> {
    pub record: KeptRecord,
    disk: D,
    identity: Identity,
    /// The store's own metadata database, and the kept copy of it.
    meta: M,
    copy: M,
}

impl<D: Disk, M: Meta> Kept<D, M> {
    /// Returns `None` if the store has no kept state, or has become consistent since.
    pub fn open(disk: D, meta: M, identity: Identity) -> Result<Option<Self>, StoreError> {
        if record_in_force(&disk, &identity)?.is_none() {
            return Ok(None);
        }
        let (meta, Preparation::Ready(record)) = keep::prepare(&disk, meta, &identity)? else {
            return Ok(None);
        };
        Ok(meta.open_copy()?.map(|copy| Self {
            record,
            disk,
            identity,
            meta,
            copy,
        }))
    }

    /// Returns a store that shows the kept state. It must only be read.
    pub fn into_view(self) -> Arc<Store<D, M>> {
        let mut store = Store::new(self.disk, self.copy, self.record.last);
        store.shows_kept_state = true;
        Arc::new(store)
    }

    /// Undoes the resync, as the first step of a forced recovery. The store gets an empty log with the random id
    /// `log_id`, and only `recover::force` can use it afterwards.
    ///
    /// The kept state stays intact up to the last step, so all of this can be repeated after a crash.
    pub fn restore(self, log_id: [u8; 16]) -> Result<Opened<D, M>, StoreError> {
        let (disk, record) = (&self.disk, &self.record);
        recover::begin(disk)?;
        if !mark::is_copying(disk)? {
            // The mark says that the kept state counts, whatever the log and the checkpoint say meanwhile.
            mark::write(disk, &Voted::default())?;
        }
        let files = DataFiles::new(disk.clone());
        // The new data goes first, to make room for the old.
        for ino in files.list()? {
            self.remove_new_blocks(&files, ino)?;
        }
        self.write_blocks_back(&files)?;
        self.restore_metadata()?;
        files.sync()?;
        // An interrupted attempt may have left unsynced changes, which this one did not have to repeat.
        disk.sync_all()
            .map_err(StoreError::disk("syncing", "the store's file system"))?;
        self.meta.flush()?;
        let state = HardState {
            term: record.term,
            vote: record.vote,
            commit: record.last,
        };
        Log::begin_after(disk.clone(), log_id, (record.last, record.last_term), state)?;
        checkpoint::publish(disk, record.last)?;
        clean_stop::unmark_clean(disk)?;
        let identity = Identity {
            store: log_id,
            joined: record.joined,
            ..self.identity
        };
        identity.write(disk)?;
        mark::remove(disk)?;
        open_to_read(self.disk, self.meta, identity)
    }

    /// Removes a file's data wherever the kept state has zeros. The applier relies on a hole being empty.
    fn remove_new_blocks(&self, files: &DataFiles<D>, ino: Ino) -> Result<(), StoreError> {
        let (mut end, mut next_group) = (0, 0);
        while let Some(block) = sums::next(&self.copy, ino, next_group * GROUP)? {
            let group = block / GROUP;
            for run in sums::runs(Group::load(&self.copy, ino, group)?.with_data()) {
                let start = group * GROUP + run.start;
                if start > end {
                    files.punch(ino, end * BLOCK, (start - end) * BLOCK)?;
                }
                end = group * GROUP + run.end;
            }
            next_group = group + 1;
        }
        if self.copy.get(&key::inode(ino))?.is_none() {
            return files.remove(ino);
        }
        files.truncate(ino, end * BLOCK)
    }

    fn write_blocks_back(&self, files: &DataFiles<D>) -> Result<(), StoreError> {
        // For each file, the offset up to which its blocks were written back since the last batch.
        let (mut written, mut bytes) = (BTreeMap::new(), 0);
        for ino in blocks::list(&self.disk)? {
            let aside = BlockFile::open(&self.disk, blocks::path(ino))?;
            let mut next_group = 0;
            while let Some(group) = aside.next_group(next_group)? {
                if bytes >= BATCH_BYTES || self.free_bytes()? < BATCH_BYTES {
                    self.remove_copies(files, std::mem::take(&mut written))?;
                    bytes = 0;
                }
                let sums = Group::load(&self.copy, ino, group)?;
                for (offset, data) in aside.read_intact(group, &sums, sums.with_data())?.runs() {
                    files.write_any(ino, data, offset)?;
                    bytes += data.len() as u64;
                }
                next_group = group + 1;
                written.insert(ino, next_group * GROUP * BLOCK);
            }
        }
        self.remove_copies(files, written)
    }

    /// Frees the copies of blocks that were written back. The kept state stays intact, because a block counts wherever
    /// it matches its checksum.
    fn remove_copies(&self, files: &DataFiles<D>, written: BTreeMap<Ino, u64>) -> Result<(), StoreError> {
        files.sync()?;
        for (ino, end) in written {
            BlockFile::open(&self.disk, blocks::path(ino))?.clear_up_to(end)?;
        }
        match self.free_bytes()? >= MIN_FREE_BYTES {
            true => Ok(()),
            false => Err(StoreError::NoRoom),
        }
    }

    fn free_bytes(&self) -> Result<u64, StoreError> {
        let space = self.disk.space();
        let space = space.map_err(StoreError::disk("reading the free space of", "the store's file system"))?;
        Ok(space.free)
    }

    /// Makes the metadata database equal to the copy, by writing the keys that differ.
    fn restore_metadata(&self) -> Result<(), StoreError> {
        let mut from = Some(Bytes::new());
        while let Some(start) = from {
            let (mut current, current_end) = page(&self.meta, &start)?;
            let (mut kept, kept_end) = page(&self.copy, &start)?;
            from = current_end.into_iter().chain(kept_end).min();
            if let Some(end) = &from {
                current.split_off(end);
                kept.split_off(end);
            }
            let differing = kept
                .into_iter()
                .filter(|(key, value)| current.remove(key).as_ref() != Some(value));
            let mut changes: Vec<_> = differing.map(|(key, value)| Change::Put(key, value)).collect();
            changes.extend(current.into_keys().map(Change::Delete));
            self.meta.write(changes)?;
        }
        Ok(())
    }
}

/// Returns up to `PAGE_KEYS` keys and values from `start` on, and the key after them if there is one.
fn page(meta: &impl Meta, start: &[u8]) -> Result<(BTreeMap<Bytes, Bytes>, Option<Bytes>), StoreError> {
    let (mut pairs, mut end) = (BTreeMap::new(), None);
    meta.scan(b"", start, &mut |key, value| {
        if pairs.len() == PAGE_KEYS {
            end = Some(Bytes::copy_from_slice(key));
            return false;
        }
        pairs.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        true
    })?;
    Ok((pairs, end))
}
