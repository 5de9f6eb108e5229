//! Prepares the kept state (see `store::kept`) before a resync changes anything.
//!
//! The resync discards the log, whose last entries may have been committed on the strength of this node's confirmation
//! without the node learning of it. The whole log is therefore applied first, as in a forced recovery.

use crate::apply::{Applier, Redo};
use crate::disk::Disk;
use crate::error::{StoreError, chain};
use crate::log::bypass::reclaim;
use crate::log::last_change::last_change;
use crate::log::{Extent, Log, Recovered};
use crate::meta::record::Inode;
use crate::meta::{Change, Meta, key, stored_index};
use crate::store::ancestry::Ancestry;
use crate::store::identity::Identity;
use crate::store::kept::{self, KeptRecord, blocks};
use crate::store::{Store, checkpoint};
use crate::types::LogIndex;
use bytes::Bytes;
use std::sync::Arc;

/// Decides what is kept, before the store is marked as being resynced. `committed` is the last entry that the node knows
/// to be committed. Without a `reserve`, the caller does not want the current state kept.
pub(super) fn plan<D: Disk>(
    disk: &D,
    meta: &impl Meta,
    identity: &Identity,
    (log, recovered): (&Log<D>, &Recovered),
    committed: LogIndex,
    reserve: Option<u64>,
) -> Result<(), StoreError> {
    if recovered.last < identity.joined {
        // The previous resync has not led to a consistent state, so the one that it has kept is still the last.
        return Ok(());
    }
    kept::discard(disk, meta)?;
    let Some(reserve) = reserve else { return Ok(()) };
    let is_empty = super::history(meta)? == 0;
    let has_lost_entries = recovered.last < stored_index(meta)?;
    if is_empty || has_lost_entries {
        return Ok(());
    }
    let changed = last_change(&log.reader(), recovered.last);
    let record = KeptRecord {
        is_prepared: false,
        last: recovered.last,
        last_term: recovered.last_term,
        committed,
        term: recovered.hard_state.term,
        vote: recovered.hard_state.vote,
        joined: identity.joined,
        changed_unix_s: changed.map_or(0, |time| u64::try_from(time.secs).unwrap_or(0)),
        reserve,
    };
    Identity::set_has_kept_state(disk, true)?;
    disk.create_dir(blocks::DIRECTORY)
        .map_err(StoreError::disk("creating", blocks::DIRECTORY))?;
    record.write(disk)
}

/// What became of the plan to keep a state.
pub(crate) enum Preparation {
    NotPlanned,
    Ready(KeptRecord),
    /// The state is dropped, and the checksums may no longer match the data files.
    Failed,
}

/// Completes the kept state of a store that is marked as being resynced. It can be repeated after a crash, or after it
/// has failed on a full disk.
pub(crate) fn prepare<D: Disk, M: Meta>(
    disk: &D,
    meta: M,
    identity: &Identity,
) -> Result<(M, Preparation), StoreError> {
    let mut record = match KeptRecord::read(disk)? {
        None => {
            kept::discard(disk, &meta)?;
            return Ok((meta, Preparation::NotPlanned));
        }
        Some(record) if record.is_prepared => return Ok((meta, Preparation::Ready(record))),
        Some(record) => record,
    };
    // The copy appears at once, so if it exists, the log was applied before a crash.
    let (meta, copied) = match meta.open_copy() {
        Ok(None) => apply_and_copy(disk, meta, identity, &record),
        found => (meta, found.map(drop)),
    };
    // The metadata database does not tell a full disk from other failures, so the free space decides too.
    if let Err(error) = &copied
        && (error.is_out_of_space() || !kept::has_room(disk, record.reserve)?)
    {
        return Err(StoreError::NoRoom);
    }
    disk.sync_all()
        .map_err(StoreError::disk("syncing", "the store's file system"))?;
    let forgotten = Ancestry::load(&meta).and_then(|ancestry| record_committed(&meta, ancestry, record.committed));
    unless_corrupt(&meta, forgotten)?;
    if let Err(error) = copied {
        tracing::warn!(why = chain(&error), "the state from before the resync cannot be kept");
        kept::discard(disk, &meta)?;
        return Ok((meta, Preparation::Failed));
    }
    if record.changed_unix_s == 0 {
        record.changed_unix_s = unless_corrupt(&meta, newest_change(&meta))?;
    }
    record.is_prepared = true;
    record.write(disk)?;
    Ok((meta, Preparation::Ready(record)))
}

/// Applies the whole log and copies the metadata. The caller gets the database back in any case.
fn apply_and_copy<D: Disk, M: Meta>(
    disk: &D,
    meta: M,
    identity: &Identity,
    record: &KeptRecord,
) -> (M, Result<(), StoreError>) {
    let opened = checkpoint::published(disk).and_then(|checkpoint| {
        let (log, _) = Log::open_to(disk.clone(), identity.store, checkpoint, Extent::Recent)?;
        Ok((log, checkpoint))
    });
    let (log, checkpoint) = match opened {
        Ok(opened) => opened,
        Err(error) => return (meta, Err(error)),
    };
    let mut store = Store::new(disk.clone(), meta, checkpoint);
    store.placements = log.placements().clone();
    let store = Arc::new(store);
    let copied = apply_all(&store, &log, record).and_then(|()| store.meta.save_copy());
    let store = Arc::into_inner(store).expect("the applier has ended");
    (store.meta, copied)
}

fn apply_all<D: Disk, M: Meta>(store: &Arc<Store<D, M>>, log: &Log<D>, record: &KeptRecord) -> Result<(), StoreError> {
    let (applied, index) = (stored_index(&store.meta)?, store.applied());
    if applied < index {
        // The database could not be opened, and was replaced with an empty one.
        return Err(StoreError::Gap { index, applied });
    }
    reclaim::after_start(&store.data, &store.meta, &store.placements)?;
    store.unverified.load(store.data.disk())?;
    let redo = Redo {
        until: record.last,
        last_term: record.last_term,
        joined: record.joined,
    };
    Applier::new(store.clone(), redo)?.replay(&log.reader(), record.last)?;
    store.data.sync()?;
    // The blocks that an earlier process has written may be unsynced too.
    let synced = store.data.disk().sync_all();
    synced.map_err(StoreError::disk("syncing", "the store's file system"))?;
    store.meta.flush()
}

/// Ignores the failure of a step that a corrupt database may prevent.
pub(super) fn unless_corrupt<T: Default>(meta: &impl Meta, outcome: Result<T, StoreError>) -> Result<T, StoreError> {
    match outcome {
        Err(StoreError::Meta { .. } | StoreError::Record(_)) if meta.corruption().is_some() => Ok(T::default()),
        outcome => outcome,
    }
}

/// Stores the ancestry of the entries that are known to be committed. A source may lack the later ones, and would be
/// refused if they seemed to be committed here.
pub(super) fn record_committed(meta: &impl Meta, ancestry: Ancestry, committed: LogIndex) -> Result<(), StoreError> {
    let ancestry = ancestry.until(committed);
    let applied = Bytes::copy_from_slice(&committed.0.to_le_bytes());
    meta.write(vec![
        Change::Put(Bytes::from_static(key::APPLIED), applied),
        ancestry.change(),
        Ancestry::maintained_at(committed),
    ])?;
    meta.flush()
}

/// Returns the newest change time of any inode, in seconds since 1970.
fn newest_change(meta: &impl Meta) -> Result<u64, StoreError> {
    let mut newest = 0;
    meta.scan(key::INODES, key::INODES, &mut |_, value| {
        let inode = Inode::decode(&Bytes::copy_from_slice(value));
        newest = newest.max(inode.map_or(0, |inode| inode.ctime.secs));
        true
    })?;
    Ok(u64::try_from(newest).unwrap_or(0))
}
