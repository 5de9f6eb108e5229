//! Formatting, opening and recovering a replica's store.

pub mod recover;

pub use crate::store::clean_stop::mark_clean;

use crate::apply::Redo;
use crate::data::DataFiles;
use crate::disk::Disk;
use crate::disk::state_file::remove;
use crate::error::StoreError;
use crate::log::placement::reclaim;
use crate::log::{self, Extent, Geometry, Log, Recovered};
use crate::meta::{Meta, stored_index};
use crate::resync;
use crate::store::Store;
use crate::store::checkpoint;
use crate::store::clean_stop::{read_clean, unmark_clean};
use crate::store::identity::{Identity, WITHOUT_PLACEMENT};
use crate::types::LogIndex;
use std::sync::Arc;

/// The names that a directory may contain before it is formatted: the file system's own, and what an interrupted format
/// leaves.
pub const UNFORMATTED_ENTRIES: [&str; 9] = [
    "data",
    "log",
    "meta",
    "checkpoint.a",
    "checkpoint.b",
    "clean-stop",
    "identity.new",
    "lost+found",
    "lock",
];

/// A store that is open, and what its log says. Nothing has been redone yet: entries behind `checkpoint`
/// are applied again as the cluster confirms that they are committed.
pub struct Opened<D: Disk, M: Meta> {
    pub store: Arc<Store<D, M>>,
    pub log: Log<D>,
    pub recovered: Recovered,
    pub identity: Identity,
    /// Redo starts behind it.
    pub checkpoint: LogIndex,
    /// The daemon stopped in order, so nothing that it had received is missing.
    pub clean: bool,
    /// Until that is done nothing may be served.
    pub redo: Redo,
}

/// Makes an empty store in an empty folder. Until the identity stands, at the very end, it can be done again.
pub fn format<D: Disk>(disk: &D, identity: &Identity, log_bytes: u64) -> Result<(), StoreError> {
    format_as(disk, identity, Geometry::of_total(log_bytes))
}

/// `format` with the log's sizes chosen by the caller.
pub fn format_as<D: Disk>(disk: &D, identity: &Identity, log: Geometry) -> Result<(), StoreError> {
    DataFiles::format(disk)?;
    // An interrupted formatting may have made a log, of another id; nothing was ever stored in it.
    remove(disk, log::DESCRIPTION)?;
    Log::format_as(disk.clone(), log, identity.store)?;
    checkpoint::publish(disk, LogIndex::ZERO)?;
    mark_clean(disk, LogIndex::ZERO)?;
    identity.write(disk)
}

/// Opens a formatted store to go on with it; `meta` is the metadata store beside it.
pub fn open<D: Disk, M: Meta>(disk: D, meta: M, identity: Identity) -> Result<Opened<D, M>, StoreError> {
    let opened = open_with_log(disk, meta, identity, 0)?;
    opened.log.reader().read_older(|| {});
    Ok(opened)
}

/// As `open`, but `LogReader::read_older` is left to the caller; a log of fewer bytes than these is made longer, if the last stop was in order and there is room for it.
pub fn open_with_log<D: Disk, M: Meta>(
    disk: D,
    meta: M,
    identity: Identity,
    log_bytes: u64,
) -> Result<Opened<D, M>, StoreError> {
    // The process before may have been killed between a write and its sync. What it left, a batch at the end of the log or
    // the name of a new data file, looks like what is on disk, is taken for durable from here on, and is never synced again.
    disk.sync_all()
        .map_err(StoreError::disk("syncing", "the store's file system"))?;
    if recover::was_begun(&disk)? {
        return Err(StoreError::Identity {
            path: "recovering.begun".into(),
            why: "a forced recovery was interrupted, so this store may contain changes that no other node has. Run \
                 `holdfast recover --force` to finish it. If the other nodes are back, empty the store instead; this \
                 node is then resynced"
                .into(),
        });
    }
    let mut opened = open_to(disk, meta, identity, Extent::Recent)?;
    // After a crash others wait for this node.
    if opened.clean {
        grow(&mut opened.log, opened.store.data.disk(), log_bytes);
    }
    Identity::upgrade_to(opened.store.data.disk(), WITHOUT_PLACEMENT)?;
    // So that a crash from here on is no clean stop.
    unmark_clean(opened.store.data.disk())?;
    Ok(opened)
}

/// Whatever comes in its way, there is a log, as long as it was or longer.
fn grow<D: Disk>(log: &mut Log<D>, disk: &D, bytes: u64) {
    let has = log.geometry().total_bytes();
    if bytes <= has {
        return;
    }
    // As much again, and something to fill, stays free, or the store would be full from then on.
    let needed = bytes - has + bytes + bytes / 4;
    let free = disk.space().map_or(u64::MAX, |space| space.free);
    if free < needed {
        tracing::warn!(
            has_mib = has >> 20,
            wanted_mib = bytes >> 20,
            free_mib = free >> 20,
            needed_mib = needed >> 20,
            "the log was not enlarged: the disk has too little free space"
        );
    } else if let Err(error) = log.grow(bytes) {
        let why = crate::error::chain(&error);
        tracing::warn!(
            has_mib = has >> 20,
            wanted_mib = bytes >> 20,
            why,
            "the log was not enlarged"
        );
    } else {
        let now = log.geometry().total_bytes();
        tracing::info!(from_mib = has >> 20, to_mib = now >> 20, "the log's size");
    }
}

/// What was opened to read is about to be changed.
pub fn unmark<D: Disk, M: Meta>(opened: &Opened<D, M>) -> Result<(), StoreError> {
    unmark_clean(opened.store.data.disk())
}

/// As `open`, for a caller that appends nothing: the mark of a clean stop is left for the next start.
pub fn open_to_read<D: Disk, M: Meta>(disk: D, meta: M, identity: Identity) -> Result<Opened<D, M>, StoreError> {
    open_to(disk, meta, identity, Extent::All)
}

fn open_to<D: Disk, M: Meta>(disk: D, meta: M, identity: Identity, extent: Extent) -> Result<Opened<D, M>, StoreError> {
    if resync::is_copying(&disk)? {
        return Err(StoreError::Identity {
            path: "copying".into(),
            why: "a resync of this store is incomplete; start the daemon to continue it".into(),
        });
    }
    if recover::is_under_way(&disk)? {
        return Err(StoreError::Identity {
            path: "recovering.rest".into(),
            why: "a forced recovery was interrupted; run `holdfast recover --force` to finish it".into(),
        });
    }
    let checkpoint = checkpoint::published(&disk)?;
    let (mut log, recovered) = Log::open_to(disk.clone(), identity.store, checkpoint, extent)?;
    // The cut is final: whoever opens the log next would take it for the end that the mark speaks of.
    if recovered.torn.is_some() {
        unmark_clean(&disk)?;
    }
    let clean = read_clean(&disk)? == Some(recovered.last) && recovered.torn.is_none();
    let stored = stored_index(&meta)?;
    if stored > recovered.last || stored < checkpoint {
        return Err(StoreError::Identity {
            path: "meta".into(),
            why: format!(
                "the metadata database is at log entry {stored}, the checkpoint at {checkpoint} and the end of the \
                 log at {}. Either files of different stores were mixed, or the disk lost confirmed writes. Keep \
                 this store and see \"Resync a node\" in docs/operations.md",
                recovered.last
            ),
        });
    }
    let mut store = Store::new(disk, meta, checkpoint);
    store.placements = log.placements().clone();
    reclaim::after_start(&store.data, &store.meta, &store.placements)?;
    log.place_only_after(identity.joined);
    let store = Arc::new(store);
    // A copy holds what its source had applied meanwhile; the log that brings it in order may not be here yet.
    let redo = Redo {
        until: recovered.last.max(identity.joined),
        last_term: recovered.last_term,
        joined: identity.joined,
    };
    let opened = Opened {
        store,
        log,
        recovered,
        identity,
        checkpoint,
        clean,
        redo,
    };
    opened.store.unverified.load(opened.store.data.disk())?;
    Ok(opened)
}

/// What was applied, and up to which entry, for a caller that gets files out of a store that can't be opened. Nothing says that
/// the files' bytes are of the moment of that entry.
pub fn as_it_lies<D: Disk, M: Meta>(disk: D, meta: M) -> Result<(Arc<Store<D, M>>, LogIndex), StoreError> {
    let stored = stored_index(&meta)?;
    Ok((Arc::new(Store::new(disk, meta, stored)), stored))
}

/// The index that the metadata store has come to; everything up to it is surely committed.
pub fn stored<D: Disk, M: Meta>(store: &Store<D, M>) -> Result<LogIndex, StoreError> {
    stored_index(&store.meta)
}
