//! What `export`, `check --store` and `recover` need to work on the store of a stopped node: its lock, and the replay of
//! its log.

use std::collections::HashSet;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, bail};
use holdfast_storage::apply::Applier;
use holdfast_storage::disk::Disk;
use holdfast_storage::disk::lock::StoreLock;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::error::StoreError;
use holdfast_storage::log::effects::{Effect, Entry};
use holdfast_storage::meta::Meta;
use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::open::{self, Opened};
use holdfast_storage::read_only::{CowDisk, CowMeta};
use holdfast_storage::store::Store;
use holdfast_storage::types::{Ino, LogIndex};
use holdfast_system::escape;

pub(crate) type ReadOnlyDisk = CowDisk<RealDisk>;
pub(crate) type ReadOnlyMeta = CowMeta<Rocks>;
pub(crate) type ReadOnlyStore = Store<ReadOnlyDisk, ReadOnlyMeta>;

/// The number of bytes of the log that are read at once.
const BATCH_BYTES: usize = 4 << 20;

/// Takes the store's lock as the daemon does, because two processes on one store would destroy it. Returns `None` if
/// the store has no lock file.
pub(crate) fn lock(store: &Path) -> anyhow::Result<Option<StoreLock>> {
    let path = store.join("lock");
    // No daemon has ever run on a store without this file.
    if matches!(path.try_exists(), Ok(false)) {
        return Ok(None);
    }
    match StoreLock::acquire(store) {
        Ok(lock) => Ok(Some(lock)),
        Err(error) if error.kind() != ErrorKind::WouldBlock => {
            Err(error).with_context(|| format!("opening {}", escape::path(&path)))
        }
        Err(_) => bail!(
            "the store in {} is in use; stop this node's daemon first (`systemctl stop holdfast`), or use the mount \
             on the active node",
            escape::path(store)
        ),
    }
}

/// Applies all entries that this node knows to be committed, and returns the applier for the later ones. Some of them
/// may have been applied before the stop. `without_hashes` decides whether to go on if the hashes of the entries cannot
/// be loaded.
pub(crate) fn redo<D: Disk, M: Meta>(
    opened: &Opened<D, M>,
    without_hashes: impl FnOnce(StoreError) -> Result<(), StoreError>,
) -> Result<Applier<D, M>, StoreError> {
    let Opened { store, log, redo, .. } = opened;
    let committed = opened.recovered.hard_state.commit.max(open::stored(store)?);
    let mut applier = Applier::new(store.clone(), *redo)?;
    // The hashes are loaded first, because applying may publish a checkpoint, which stores them.
    store.begin_ancestry(&log.reader()).or_else(without_hashes)?;
    applier.replay(&log.reader(), committed)?;
    Ok(applier)
}

/// Returns the files that the log entries after `at` change. Those entries may have been applied before a crash, so a
/// block of these files that does not match its checksum may hold their data.
pub(crate) fn files_changed_after<D: Disk, M: Meta>(
    opened: &Opened<D, M>,
    at: LogIndex,
) -> anyhow::Result<HashSet<Ino>> {
    let mut files = HashSet::new();
    let mut next = at.next();
    while next <= opened.recovered.last {
        for entry in opened
            .log
            .reader()
            .read(next, opened.recovered.last.next(), BATCH_BYTES)?
        {
            next = entry.index.next();
            // An entry that cannot be decoded has not been applied.
            let effects = Entry::decode(entry.index, &entry.data).map_or_else(|_| Vec::new(), |entry| entry.effects);
            files.extend(effects.iter().filter_map(|effect| match effect {
                Effect::Write { ino, .. }
                | Effect::Truncate { ino, .. }
                | Effect::Zero { ino, .. }
                | Effect::Purge { ino } => Some(*ino),
                _ => None,
            }));
        }
    }
    Ok(files)
}
