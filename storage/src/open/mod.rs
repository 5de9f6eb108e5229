//! Formatting, opening and recovering a replica's store.

pub mod kept;
pub mod recover;

pub use crate::store::clean_stop::mark_clean;

use crate::apply::Redo;
use crate::data::DataFiles;
use crate::disk::Disk;
use crate::disk::state_file::remove;
use crate::error::StoreError;
use crate::log::bypass::reclaim;
use crate::log::{self, Extent, Geometry, Log, Recovered};
use crate::meta::{Meta, stored_index};
use crate::resync;
use crate::store::clean_stop::{read_clean, unmark_clean};
use crate::store::identity::{Identity, WITHOUT_BYPASS};
use crate::store::kept::{KeptState, discard};
use crate::store::{Store, checkpoint};
use crate::types::LogIndex;
use std::sync::Arc;

/// The names that a directory may contain before it is formatted: the file system's `lost+found`, and the files that an
/// interrupted format leaves.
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

/// An open store and the state found in its log. Redo has not run yet: the entries after `checkpoint` are applied again
/// when the cluster confirms that they are committed.
pub struct Opened<D: Disk, M: Meta> {
    pub store: Arc<Store<D, M>>,
    pub log: Log<D>,
    pub recovered: Recovered,
    pub identity: Identity,
    /// The published checkpoint. Redo starts with the entry after it.
    pub checkpoint: LogIndex,
    /// True after a clean shutdown, in which case the log holds everything that the node had received.
    pub clean: bool,
    /// The extent of redo. The node must not serve anything until redo is complete.
    pub redo: Redo,
}

/// Creates an empty store in an empty directory. The identity is written last. Until then, an interrupted format can be
/// repeated.
pub fn format<D: Disk>(disk: &D, identity: &Identity, log_bytes: u64) -> Result<(), StoreError> {
    format_as(disk, identity, Geometry::of_total(log_bytes))
}

/// Works like `format`, with the log's geometry chosen by the caller.
pub fn format_as<D: Disk>(disk: &D, identity: &Identity, log: Geometry) -> Result<(), StoreError> {
    DataFiles::format(disk)?;
    // An interrupted format may have created a log with another id. That log never held data, so discard it.
    remove(disk, log::DESCRIPTION)?;
    Log::format(disk.clone(), log, identity.store)?;
    checkpoint::publish(disk, LogIndex::ZERO)?;
    mark_clean(disk, LogIndex::ZERO)?;
    identity.write(disk)
}

/// Opens a formatted store for reading and writing. `meta` is the store's metadata database.
pub fn open<D: Disk, M: Meta>(disk: D, meta: M, identity: Identity) -> Result<Opened<D, M>, StoreError> {
    let opened = open_with_log(disk, meta, identity, 0)?;
    opened.log.reader().read_older(|| {});
    Ok(opened)
}

/// Works like `open`, but leaves the call of `LogReader::read_older` to the caller. It also enlarges a log that is
/// smaller than `log_bytes`, if the last shutdown was clean and the disk has enough free space.
pub fn open_with_log<D: Disk, M: Meta>(
    disk: D,
    meta: M,
    identity: Identity,
    log_bytes: u64,
) -> Result<Opened<D, M>, StoreError> {
    // The previous process may have been killed between a write and its sync. What it left in the page cache, such as
    // the log's last batch or the name of a new data file, looks as if it were on disk. From here on it is treated as
    // durable and is never synced again, so sync it now.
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
    if opened.store.kept.is_none() {
        discard(opened.store.data.disk(), &opened.store.meta)?;
    }
    // Do not spend time on growing the log after a crash, because other nodes may be waiting for this one.
    if opened.clean {
        grow(&mut opened.log, opened.store.data.disk(), log_bytes);
    }
    Identity::upgrade_to(opened.store.data.disk(), WITHOUT_BYPASS)?;
    // Remove the marker, so that a crash from here on is not mistaken for a clean shutdown.
    unmark_clean(opened.store.data.disk())?;
    Ok(opened)
}

/// Enlarges the log to `bytes` if possible. A failure is only logged: the log stays usable and at least as large as
/// before.
fn grow<D: Disk>(log: &mut Log<D>, disk: &D, bytes: u64) {
    let has = log.geometry().total_bytes();
    if bytes <= has {
        return;
    }
    // After the growth, there must still be room for the reserve, which equals the log's size, and for some data.
    // Otherwise the store would be full from then on.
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

/// Removes the clean shutdown marker. Call this before changing a store that was opened with `open_to_read`.
pub fn unmark<D: Disk, M: Meta>(opened: &Opened<D, M>) -> Result<(), StoreError> {
    unmark_clean(opened.store.data.disk())
}

/// Works like `open`, for a caller that appends nothing. It keeps the clean shutdown marker for the next start.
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
    // Truncating a torn tail leaves no trace. If the marker stayed, the next start could mistake the truncated log for
    // that of a clean shutdown.
    if recovered.torn.is_some() {
        unmark_clean(&disk)?;
    }
    let clean = read_clean(&disk)? == Some(recovered.last) && recovered.torn.is_none();
    let stored = stored_index(&meta)?;
    if stored < checkpoint {
        // RocksDB opens a database whose manifest was cut short, in an earlier state.
        meta.note_corruption("it has lost changes that were on the disk");
    }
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
    // Redo changes the data files too, so the earlier state is maintained until redo has made the new one consistent.
    if let Some(record) = kept::record_in_force(store.data.disk(), &identity)?
        && let Some(kept) = KeptState::open(store.data.disk(), &store.meta, record)?
    {
        store.data.preserve_with(kept.clone());
        store.kept = Some((kept, identity.joined));
    }
    reclaim::after_start(&store.data, &store.meta, &store.placements)?;
    log.bypass_only_after(identity.joined);
    let store = Arc::new(store);
    // A resynced store contains changes that its source applied during the resync, up to `joined`. It is consistent
    // only after redo has reached that index, and the log may not have these entries yet.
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

/// Returns the store as it is on disk, without its log, and the last index that its metadata contains. This is for
/// extracting files from a store that cannot be opened normally. The file data is not guaranteed to match that index.
pub fn as_it_lies<D: Disk, M: Meta>(disk: D, meta: M) -> Result<(Arc<Store<D, M>>, LogIndex), StoreError> {
    let stored = stored_index(&meta)?;
    Ok((Arc::new(Store::new(disk, meta, stored)), stored))
}

/// Returns the last log index that the metadata database contains. All entries up to it are committed.
pub fn stored<D: Disk, M: Meta>(store: &Store<D, M>) -> Result<LogIndex, StoreError> {
    stored_index(&store.meta)
}
