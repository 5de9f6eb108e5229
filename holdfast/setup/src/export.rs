//! `holdfast export`: writes the files in a stopped node's store as a plain directory tree, without a daemon or peers.
//!
//! The export has the whole log. A node learns only later that an entry was committed, so its last entries may hold
//! data for which fsync has returned. The store does not change (see `holdfast_storage::read_only`), and its node can
//! therefore still rejoin a cluster that lacks those entries.
//!
//! If the store's resync is unfinished, the export has the state that it has kept from before the resync. Any other
//! store that cannot be opened is exported as it is on the disk, with a warning that this is not a consistent state.

pub(crate) mod stopped_store;
mod tree;

use std::collections::HashSet;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use holdfast_cluster::terminal::output::{note, print};
use holdfast_health::status::words::count;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::error::{StoreError, chain};
use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::open::kept::Kept;
use holdfast_storage::open::{self, Opened};
use holdfast_storage::read_only::{self, CowDisk, CowMeta};
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::{Ino, LogIndex};
use holdfast_system::escape;
use holdfast_system::safe_path::RootedPath;

use crate::kept;
use stopped_store::{ReadOnlyDisk, ReadOnlyMeta, ReadOnlyStore, files_changed_after, lock, redo};

/// Exports the store into the new or empty directory `out`, and prints a summary. It fails if anything could not be
/// exported.
pub fn run(config: &holdfast_config::Config, out: &Path) -> anyhow::Result<()> {
    let store = &config.store.path;
    let _store_lock = lock(store)?;
    let node = &config.cluster.nodes[config.this].name;
    let found = open_store(store, &config.cluster.id, node)?;
    let (root, target) = create_output(out)?;
    let Content {
        store: content,
        at,
        committed,
        uncertain_files,
        problems,
        is_mixture,
    } = match found {
        Found::Opened(opened) => replay_log(&opened),
        Found::Kept(kept) => Content::kept(*kept),
        Found::WithoutLog(content, at) => Content::without_log(content, at),
    };
    let from = escape::path(store);
    let to = escape::path(out);
    note(&if is_mixture {
        format!(
            "exporting {from} to {to}. WARNING: this is not a consistent state. It mixes data of different times, files \
             may be missing or incomplete, and a database in it must not be trusted"
        )
    } else {
        format!("exporting {from} as of log entry {at} to {to}")
    });
    if committed < at {
        note(&format!(
            "log entries {} to {at} are included, although this node does not know whether they were committed. The \
             export may therefore have last changes that the other nodes lack",
            committed.next()
        ));
    }
    let done = tree::export(&content, &root, uncertain_files)?;
    rustix::fs::syncfs(&target).with_context(|| format!("syncing {}", escape::path(out)))?;
    let state = if is_mixture {
        "which are NOT a consistent state".to_owned()
    } else {
        format!("as of log entry {at}")
    };
    print(&format!(
        "{to} holds {} directories, {} other inodes and {} bytes of data, {state}\n",
        done.directories, done.others, done.bytes
    ))?;
    let problems = problems + done.problems;
    ensure!(
        problems == 0,
        "the export has {}, listed above; another node's store may have the missing data",
        count(problems, "problem")
    );
    Ok(())
}

/// How far a store could be opened.
enum Found {
    /// The store was opened normally, with its log.
    Opened(Box<Opened<ReadOnlyDisk, ReadOnlyMeta>>),
    /// The store's resync is unfinished, and this is the state that it has kept from before.
    Kept(Box<Kept<ReadOnlyDisk, ReadOnlyMeta>>),
    /// The store was opened without its log. The index is that of the last entry in its metadata.
    WithoutLog(Arc<ReadOnlyStore>, LogIndex),
}

/// The state that is exported.
struct Content {
    store: Arc<ReadOnlyStore>,
    /// The log index of that state.
    at: LogIndex,
    /// The last entry that the node knows to be committed.
    committed: LogIndex,
    /// The files that entries after `at` change, if the log could not be replayed to its end. See `files_changed_after`.
    uncertain_files: HashSet<Ino>,
    problems: u64,
    /// True if the files may be from different times, so that they correspond to no log index.
    is_mixture: bool,
}

impl Content {
    fn kept(kept: Kept<ReadOnlyDisk, ReadOnlyMeta>) -> Self {
        note(&format!(
            "the resync of this store is unfinished, so the export has the consistent state from before it. That state {}",
            kept::describe(&kept.record)
        ));
        Self {
            at: kept.record.last,
            committed: kept.record.committed,
            store: kept.into_view(),
            uncertain_files: HashSet::new(),
            problems: 0,
            is_mixture: false,
        }
    }

    fn without_log(store: Arc<ReadOnlyStore>, at: LogIndex) -> Self {
        Self {
            store,
            at,
            committed: at,
            uncertain_files: HashSet::new(),
            problems: 1,
            is_mixture: true,
        }
    }
}

/// Opens the store as well as it can be opened. A store that its daemon would refuse may be all that is left, so each
/// obstacle is reported and the next way is tried.
fn open_store(store: &Path, cluster: &str, node: &str) -> anyhow::Result<Found> {
    let disk = RealDisk::open_read_only(store)
        .with_context(|| format!("opening the store directory {}", escape::path(store)))?;
    let Some(identity) = Identity::read(&disk)? else {
        bail!(
            "there is no store in {} to export; check `store.path` and that its volume is mounted",
            escape::path(store)
        );
    };
    identity.must_be(cluster, node)?;
    let meta = || Rocks::open_read_only(&store.join("meta"));
    let current = match read_only::open(disk.clone(), meta()?, identity.clone()) {
        Ok(opened) if opened.recovered.last >= identity.joined => return Ok(Found::Opened(Box::new(opened))),
        current => current,
    };
    // The store cannot be opened, or is not consistent yet after a resync.
    match Kept::open(CowDisk::new(disk.clone()), CowMeta::new(meta()?), identity.clone()) {
        Ok(Some(kept)) => return Ok(Found::Kept(Box::new(kept))),
        Ok(None) => {}
        Err(error) => note(&format!(
            "the state from before the resync cannot be read: {}",
            chain(&error)
        )),
    }
    // There is no kept state, so even an inconsistent store has to be used. As a last resort, ignore the log.
    let why = match current {
        Ok(opened) => return Ok(Found::Opened(Box::new(opened))),
        Err(why) => why,
    };
    note(&format!(
        "this store cannot be opened normally: {}\nExporting it without replaying the log. Unapplied changes are \
         missing, and files that were being written may be inconsistent. Checksum mismatches are reported",
        chain(&why)
    ));
    let (content, at) = open::as_it_lies(CowDisk::new(disk), CowMeta::new(meta()?))?;
    Ok(Found::WithoutLog(content, at))
}

/// Applies the whole log. A failure is reported and counted, and the export goes on with what there is.
fn replay_log(opened: &Opened<ReadOnlyDisk, ReadOnlyMeta>) -> Content {
    let mut problems = 0;
    let without_hashes = |error: StoreError| {
        note(&format!(
            "the hashes of the log entries cannot be read; the export does not need them: {}",
            chain(&error)
        ));
        Ok(())
    };
    // The committed entries come first, so that they are exported even if a later one cannot be applied.
    let mut committed = opened.checkpoint;
    let replayed = redo(opened, without_hashes).and_then(|mut applier| {
        committed = opened.store.applied();
        applier.replay(&opened.log.reader(), opened.recovered.last)
    });
    // If redo has ended early, the files may have changes of the later entries that were applied before the stop.
    let has_ended_early = replayed.is_err();
    let at = opened.store.applied();
    if let Err(error) = replayed {
        problems += 1;
        note(&format!(
            "the log after entry {at} cannot be replayed and is omitted: {}",
            chain(&error)
        ));
    }
    let uncertain_files = files_changed_after(opened, at).unwrap_or_else(|error| {
        problems += 1;
        note(&format!(
            "cannot determine which files the omitted entries change: {error:#}"
        ));
        HashSet::new()
    });
    // A resynced store is consistent only from the entry at which its resync ended.
    let consistent_from = opened.identity.joined;
    let is_mixture = has_ended_early || at < consistent_from;
    if at < consistent_from {
        problems += 1;
        note(&format!(
            "this store was resynced and is consistent only from log entry {consistent_from}, but its log ends at \
             {at}. Prefer another node's store"
        ));
    }
    Content {
        store: opened.store.clone(),
        at,
        committed,
        uncertain_files,
        problems,
        is_mixture,
    }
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
    let is_empty = root.is_empty_except(&[]);
    if !is_empty.with_context(|| format!("listing {}", escape::path(out)))? {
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
