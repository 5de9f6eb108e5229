//! `holdfast export`: writes the files in a stopped node's store as a plain directory tree, without a daemon or peers.
//!
//! The store changes only as it would at the daemon's next start. A torn end of the log is truncated, and the entries
//! that are known to be committed are applied, which may publish a checkpoint. Nothing is appended to the log, and the
//! clean shutdown marker stays unless the log was torn.
//!
//! If the store's resync is unfinished, the export has the state that it has kept from before the resync. Any other
//! store that cannot be opened is exported as it is on the disk, with a warning that this is not a consistent state.

mod tree;

use std::collections::HashSet;
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail};
use holdfast_beneath::RootedPath;
use holdfast_replicator::internal::never_rejoins;
use holdfast_storage::RealStore;
use holdfast_storage::apply::{Applier, Committed};
use holdfast_storage::disk::lock::StoreLock;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::error::{StoreError, chain};
use holdfast_storage::log::effects::{Effect, Entry};
use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::open::{self, Opened};
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::{Ino, LogIndex};
pub use tree::Done;
use tree::Tree;

use crate::kept::{self, KeptStore};
use crate::{Observer, escape};

/// The number of bytes of the log that are read or applied at once.
const BATCH_BYTES: usize = 4 << 20;

/// Exports the store into the new or empty directory `out`. Returns what was written, and the log index that it
/// corresponds to.
pub fn run(config: &holdfast_config::Config, out: &Path, observer: &dyn Observer) -> anyhow::Result<(Done, LogIndex)> {
    let store = &config.store.path;
    let _store_lock = lock(store)?;
    let node = &config.cluster.nodes[config.this].name;
    let found = open_store(store, &config.cluster.id, node, observer)?;
    let (root, target) = create_output(out)?;
    let Content {
        store: content,
        at,
        last,
        uncertain_files,
        problems,
        is_mixture,
    } = match found {
        Found::Opened(opened) => replay_log(&opened, observer),
        Found::Kept(kept) => Content::kept(*kept, observer),
        Found::WithoutLog(content, at) => Content::without_log(content, at),
    };
    let from = escape::path(store);
    let to = escape::path(out);
    observer.note(&if is_mixture {
        format!(
            "exporting {from} to {to}. WARNING: this is not a consistent state. It mixes data of different times, files \
             may be missing or incomplete, and a database in it must not be trusted"
        )
    } else {
        format!("exporting {from} as of log entry {at} to {to}")
    });
    if at < last && problems == 0 {
        observer.note(&format!(
            "log entries {} to {last} are omitted, because this node does not know that they were committed. They \
             may hold the last changes before a power failure. If no other store is left, run `holdfast recover \
             --force` on this one to keep them, then export again",
            at.next()
        ));
    }
    let mut done = Tree::new(&content, &root, uncertain_files, observer).export()?;
    rustix::fs::syncfs(&target).with_context(|| format!("syncing {}", escape::path(out)))?;
    done.problems += problems;
    done.is_mixture = is_mixture;
    Ok((done, at))
}

/// Takes the store's lock as the daemon does, because two processes on one store would destroy it. Returns `None` if
/// the store has no lock file.
pub fn lock(store: &Path) -> anyhow::Result<Option<StoreLock>> {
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

/// How far a store could be opened.
enum Found {
    /// The store was opened normally, with its log.
    Opened(Box<Opened<RealDisk, Rocks>>),
    /// The store's resync is unfinished, and this is the state that it has kept from before.
    Kept(Box<KeptStore>),
    /// The store was opened without its log. The index is that of the last entry in its metadata.
    WithoutLog(Arc<RealStore>, LogIndex),
}

/// The state that is exported.
struct Content {
    store: Arc<RealStore>,
    /// The log index of that state.
    at: LogIndex,
    /// The last index in the log.
    last: LogIndex,
    /// The files that the entries after `at` change. See `files_changed_after`.
    uncertain_files: HashSet<Ino>,
    problems: u64,
    /// True if the files may be from different times, so that they correspond to no log index.
    is_mixture: bool,
}

impl Content {
    fn kept(kept: KeptStore, observer: &dyn Observer) -> Self {
        observer.note(&format!(
            "the resync of this store is unfinished, so the export has the consistent state from before it. That state {}",
            kept::describe(&kept.record)
        ));
        let last = kept.record.last;
        Self {
            store: kept.into_view(),
            at: last,
            last,
            uncertain_files: HashSet::new(),
            problems: 0,
            is_mixture: false,
        }
    }

    fn without_log(store: Arc<RealStore>, at: LogIndex) -> Self {
        Self {
            store,
            at,
            last: at,
            uncertain_files: HashSet::new(),
            problems: 1,
            is_mixture: true,
        }
    }
}

/// Opens the store as well as it can be opened. A store that its daemon would refuse may be all that is left, so each
/// obstacle is reported and the next way is tried.
fn open_store(store: &Path, cluster: &str, node: &str, observer: &dyn Observer) -> anyhow::Result<Found> {
    let disk = RealDisk::open(store).with_context(|| format!("opening the store directory {}", escape::path(store)))?;
    let Some(identity) = Identity::read(&disk)? else {
        bail!(
            "there is no store in {} to export; check `store.path` and that its volume is mounted",
            escape::path(store)
        );
    };
    identity.must_be(cluster, node)?;
    let meta = || Rocks::open(&store.join("meta"));
    let open = || anyhow::Ok(open::open_to_read(disk.clone(), meta()?, identity.clone()));
    // First try the normal way. A store that is not consistent yet after a resync is closed again, because opening the
    // kept state needs its metadata database.
    if let Ok(opened) = open()?
        && known_committed(&opened).map_or(true, |known| known >= identity.joined)
    {
        return Ok(Found::Opened(Box::new(opened)));
    }
    match kept::open(store, disk.clone(), identity.clone()) {
        Ok(Some(kept)) => return Ok(Found::Kept(Box::new(kept))),
        Ok(None) => {}
        Err(error) => observer.note(&format!("the state from before the resync cannot be read: {error:#}")),
    }
    // There is no kept state, so even an inconsistent store has to be used. As a last resort, ignore the log.
    let why = match open()? {
        Ok(opened) => return Ok(Found::Opened(Box::new(opened))),
        Err(why) => why,
    };
    observer.note(&format!(
        "this store cannot be opened normally: {}\nExporting it without replaying the log. Unapplied changes are \
         missing, and files that were being written may be inconsistent. Checksum mismatches are reported",
        chain(&why)
    ));
    let (content, at) = open::as_it_lies(disk, meta()?)?;
    Ok(Found::WithoutLog(content, at))
}

/// Applies the committed log entries. A failure is reported and counted, and the export goes on with what there is.
fn replay_log(opened: &Opened<RealDisk, Rocks>, observer: &dyn Observer) -> Content {
    let mut problems = 0;
    let without_hashes = |error: StoreError| {
        observer.note(&format!(
            "the hashes of the log entries cannot be read; the export does not need them: {}",
            chain(&error)
        ));
        Ok(())
    };
    let replayed = redo(opened, without_hashes);
    // If redo has ended early, the files may have changes of the later entries that were applied before the stop.
    let has_ended_early = replayed.is_err();
    let at = replayed.unwrap_or_else(|error| {
        problems += 1;
        let at = opened.store.applied();
        observer.note(&format!(
            "the log after entry {at} cannot be replayed and is omitted: {error:#}"
        ));
        at
    });
    let uncertain_files = files_changed_after(opened, at).unwrap_or_else(|error| {
        problems += 1;
        observer.note(&format!(
            "cannot determine which files the omitted entries change: {error:#}"
        ));
        HashSet::new()
    });
    // A resynced store is consistent only from the entry at which its resync ended.
    let consistent_from = opened.identity.joined;
    let is_mixture = has_ended_early || at < consistent_from;
    if at < consistent_from {
        problems += 1;
        observer.note(&format!(
            "this store was resynced and is consistent only from log entry {consistent_from}, but its log is committed only up \
             to {at}. Prefer another node's store"
        ));
    }
    Content {
        store: opened.store.clone(),
        at,
        last: opened.recovered.last,
        uncertain_files,
        problems,
        is_mixture,
    }
}

/// Returns the last entry that this node knows to be committed.
fn known_committed(opened: &Opened<RealDisk, Rocks>) -> Result<LogIndex, StoreError> {
    // No leader can replace the end of the log of a store that never rejoins the cluster, so all of it counts.
    let committed = if never_rejoins(opened.store.data.disk(), &opened.identity)? {
        opened.recovered.last
    } else {
        opened.recovered.hard_state.commit
    };
    Ok(committed.max(open::stored(&opened.store)?).max(opened.checkpoint))
}

/// Applies all entries that this node knows to be committed, and returns the index of the last one. Some of them may
/// have been applied before the stop. `without_hashes` decides whether to go on if the hashes of the entries cannot be
/// loaded.
pub(crate) fn redo(
    opened: &Opened<RealDisk, Rocks>,
    without_hashes: impl FnOnce(StoreError) -> Result<(), StoreError>,
) -> anyhow::Result<LogIndex> {
    let Opened { store, log, redo, .. } = opened;
    let known = known_committed(opened)?;
    let mut applier = Applier::new(store.clone(), *redo)?;
    // The hashes are loaded first, because applying may publish a checkpoint, which stores them.
    store.begin_ancestry(&log.reader()).or_else(without_hashes)?;
    while store.applied() < known {
        let read = log
            .reader()
            .read_to_apply(store.applied().next(), known.next(), BATCH_BYTES)?;
        let entries = read.into_iter().map(|entry| Committed {
            index: entry.index,
            term: entry.term,
            data: entry.data,
        });
        applier.apply(&entries.collect::<Vec<_>>())?;
    }
    Ok(known)
}

/// Returns the files that the log entries after `at` change. Those entries may have been applied before a crash, so a
/// block of these files that does not match its checksum may hold their data.
pub(crate) fn files_changed_after(opened: &Opened<RealDisk, Rocks>, at: LogIndex) -> anyhow::Result<HashSet<Ino>> {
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

/// Creates the output directory, or checks that it is empty. It is closed to other users until the export sets its mode
/// at the end.
///
/// Also returns an open descriptor for the final `syncfs`, which reports only the write errors since the descriptor was
/// opened.
fn create_output(out: &Path) -> anyhow::Result<(RootedPath, File)> {
    let create = |path: RootedPath| path.create_directories(&mut |_| Ok(())).and_then(|()| path.to_root());
    let root = RootedPath::anywhere(out).and_then(create);
    let root = root.with_context(|| format!("creating {}", escape::path(out)))?;
    let mut entries = root
        .entries()
        .with_context(|| format!("listing {}", escape::path(out)))?;
    if entries.next().is_some() {
        bail!(
            "{} is not empty; name a new directory with --out, so that nothing is overwritten",
            escape::path(out)
        );
    }
    // A file system without owners refuses this. The export then reports that for each file.
    let _ = root.set_directory_access((0, 0), 0o700);
    let opened = root
        .open_directory()
        .with_context(|| format!("opening {}", escape::path(out)))?;
    Ok((root, opened))
}
