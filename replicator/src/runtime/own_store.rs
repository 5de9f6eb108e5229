//! Opens this node's store, creates it if there is none, or refuses an unsuitable directory.

use crate::error::ReplicaError;
use crate::node::store_ids::StoreIds;
use crate::runtime::start::Options;
use crate::runtime::volume;
use holdfast_storage::disk::Disk as _;
use holdfast_storage::disk::fit::{refuse_limits, refuse_unfit};
use holdfast_storage::disk::lock::StoreLock;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::error::StoreError;
use holdfast_storage::log::{Geometry, was_used};
use holdfast_storage::meta::Meta as _;
use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::open::{self as storage, Opened};
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::LogIndex;
use rand::RngExt as _;
use std::io::ErrorKind;
use std::path::Path;

/// Returns the error with which a directory is refused as this node's store.
pub(super) fn refusal(path: &Path, why: &str) -> StoreError {
    StoreError::Identity {
        path: path.display().to_string(),
        why: why.to_owned(),
    }
}

fn disk_error(what: &'static str, path: &Path, source: std::io::Error) -> StoreError {
    let path = path.display().to_string();
    StoreError::Disk { what, path, source }
}

pub(crate) fn open_disk(options: &Options) -> Result<RealDisk, StoreError> {
    let store = &options.store;
    std::fs::create_dir_all(store).map_err(|error| disk_error("creating the store directory", store, error))?;
    RealDisk::open(store).map_err(|error| disk_error("opening the store directory", store, error))
}

pub(crate) fn store_ids(options: &Options) -> Result<StoreIds, StoreError> {
    StoreIds::load(&options.store).map_err(|error| disk_error("reading", Path::new("peers"), error))
}

/// Opens the store. It formats an empty directory, and refuses a store of another node or cluster.
pub(crate) fn open(options: &Options) -> Result<Opened<RealDisk, Rocks>, ReplicaError> {
    let disk = open_disk(options)?;
    let identity = match Identity::read(&disk)? {
        Some(identity) => identity,
        None => {
            // Without an identity there is no store. Rule out every sign of a mistake before anything is created.
            refuse_remains(&disk, &options.store)?;
            refuse_foreign_files(&options.store)?;
            volume::refuse_unmounted(&options.store, &options.beside)?;
            refuse_unfit(&disk, &options.store)?;
            refuse_without_room(&disk, options)?;
            // The metadata is created before the identity, so that a store with an identity always has metadata.
            drop(Rocks::create(&options.store.join("meta"))?);
            let identity = Identity {
                cluster: options.cluster.id.clone(),
                node: options.own().name.clone(),
                store: rand::rng().random(),
                joined: LogIndex::ZERO,
            };
            tracing::info!(
                store = %options.store.display(),
                log_mib = options.log_bytes >> 20,
                "formatting a new store; filling the log with zeros"
            );
            storage::format(&disk, &identity, options.log_bytes)?;
            identity
        }
    };
    // Check whose store this is before its metadata and its log are opened.
    identity.must_be(&options.cluster.id, &options.own().name)?;
    volume::remember(&options.store, &options.beside);
    let meta = options.store.join("meta");
    if !meta.exists() {
        // An earlier release created the metadata after the identity. If the metadata was lost instead, the checkpoint
        // rejects the empty database.
        drop(Rocks::create(&meta)?);
    }
    let meta = Rocks::open(&meta)?;
    // An earlier release left the directory accessible to all users.
    Rocks::close_to_others(&options.store.join("meta"))?;
    Ok(storage::open_with_log(disk, meta, identity, options.log_bytes)?)
}

/// Requires twice the log's size in free space. The log is preallocated with zeros, and the files need room too.
fn refuse_without_room(disk: &RealDisk, options: &Options) -> Result<(), ReplicaError> {
    // The space that an interrupted format allocated is reused.
    let has_begun = options.store.join("log").exists();
    let Some(space) = disk.space().ok().filter(|_| !has_begun) else {
        return Ok(());
    };
    let needed = 2 * options.log_bytes;
    if space.free >= needed {
        return Ok(());
    }
    let why = format!(
        "only {} MiB are free, but a store with a log of {} MiB needs at least {} MiB; free some space, or choose a smaller `store.log_mib`",
        space.free >> 20,
        options.log_bytes >> 20,
        needed >> 20
    );
    Err(refusal(&options.store, &why).into())
}

/// Refuses a directory with foreign files, which was probably named by mistake. Files from an interrupted format are
/// allowed and are created again.
fn refuse_foreign_files(store: &Path) -> Result<(), ReplicaError> {
    let entries = std::fs::read_dir(store).map_err(|error| disk_error("listing", store, error))?;
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if !storage::UNFORMATTED_ENTRIES.contains(&name.as_str()) {
            let why = format!(
                "the directory contains {name} and is not a Holdfast store; `store.path` must name an empty directory or a store"
            );
            return Err(refusal(store, &why).into());
        }
    }
    Ok(())
}

/// Refuses the remains of a store that lost its identity through an interrupted deletion or a disk fault. A new store
/// created there would inherit the old names.
fn refuse_remains(disk: &RealDisk, store: &Path) -> Result<(), ReplicaError> {
    let mut was_used = was_used(disk).map_err(StoreError::from)?;
    let meta = store.join("meta");
    if !was_used && meta.join("CURRENT").exists() {
        Rocks::open(&meta)?.scan(b"", b"", &mut |_, _| {
            was_used = true;
            false
        })?;
    }
    if !was_used {
        return Ok(());
    }
    let why = "the store has lost its identity file. If you were deleting the store, delete the rest of it. Otherwise \
               the disk is faulty: keep the files and see operations.md#resync-a-node";
    Err(refusal(store, why).into())
}

/// Locks the store, because two daemons would destroy it, and checks that this process's limits suffice for it.
pub(crate) fn lock(options: &Options) -> Result<StoreLock, ReplicaError> {
    let store = &options.store;
    let path = store.join("lock");
    let locked = std::fs::create_dir_all(store).and_then(|()| StoreLock::acquire(store));
    let lock = locked.map_err(|source| match source.kind() {
        ErrorKind::WouldBlock => refusal(&path, "another holdfast process has this store open; stop it first"),
        _ => disk_error("locking", &path, source),
    })?;
    // A log that was enlarged has more segments than a new one of its size.
    let existing = std::fs::read_dir(store.join("log")).map_or(0, |files| files.count() as u64);
    let segments = existing.max(Geometry::of_total(options.log_bytes).segments.into());
    refuse_limits(store, segments)?;
    Ok(lock)
}
