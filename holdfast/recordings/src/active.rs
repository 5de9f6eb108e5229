//! The state and the operations that all work on recordings shares on the active node: the archiver, the periodic
//! upkeep in `fuse-mount`, and the operator's commands.
//!
//! A *copy* is the record of one content of a recording in an archive, and the *catalog* is the replicated list of all
//! copies. `lib.rs` explains the other terms.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use holdfast_config::recordings::{Archive as Settings, Recordings};
use holdfast_proto::control::ArchiveCensus;
use holdfast_proto::recordings::{ArchivedCopy, KnownArchive};
use parking_lot::Mutex;

use crate::archive::{self, Archive};
use crate::backlog::Backlog;
use crate::catalog::{self, Listed};
use crate::watch::Watchers;
use crate::{Error, Result, Volume, moves, store};

/// The most keys that `Work::missing` holds. An archive that has been lost may lack millions of copies.
pub const MISSING_MAX: usize = 100_000;

/// The pending work on recordings, and the locks that order it. It is kept only in memory, and a scan of the file
/// system rebuilds it.
#[derive(Default)]
pub struct Work {
    /// A purge or a legal hold takes this lock exclusively while it changes one recording. Uploads, audits and the
    /// deletion of local files take it in shared mode.
    pub catalog: tokio::sync::RwLock<()>,
    /// A reindex takes this lock exclusively. A purge takes it in shared mode, because it needs to know all copies.
    pub indexing: tokio::sync::RwLock<()>,
    /// The running purges and reindexes, which must learn of each copy that is written.
    pub watchers: Watchers,
    /// Lets only one task at a time run `Active::attach`.
    attaching: tokio::sync::Mutex<()>,
    /// The catalog keys of the copies whose objects were found missing or corrupt.
    pub missing: Mutex<BTreeSet<Bytes>>,
    /// Wakes the audit when index entries need to be rewritten. See `Volume::note_moved_copies`.
    pub copies_moved: tokio::sync::Notify,
    /// Set after a change of a legal hold, which a copy of the cluster's disks does not know. The owner then renews at once.
    pub is_renewal_wanted: AtomicBool,
    pub backlog: Mutex<Backlog>,
    pub report: Mutex<Report>,
}

/// The counts and failures that the status shows, apart from those that `Backlog` keeps.
#[derive(Clone, Default)]
pub struct Report {
    pub kept_versions: u64,
    pub kept_bytes: u64,
    /// For how long the oldest file in the backlog has waited.
    pub backlog_age_ms: u64,
    /// True once the scan for recordings that need an upload has finished.
    pub is_scan_done: bool,
    /// The number of files that `archive.delete_after_s` leaves, because they may be prompts.
    pub protected_files: u64,
    /// The number of files that `archive.delete_after_s` leaves, because they have a date in the future.
    pub misdated_files: u64,
    /// True if a kept version has a date in the future.
    pub has_misdated_version: bool,
    /// The last count of the recordings and the archived copies.
    pub census: Option<ArchiveCensus>,
    /// The time of this node's last upload, which may be later than the census.
    pub last_upload_unix_ms: u64,
    pub reindex_failure: Option<String>,
    /// Why recordings do not expire although `archive.keep_for` is set.
    pub retention_failure: Option<String>,
    /// Why the previous content of a recording was not kept, and the Unix time of that in milliseconds.
    pub not_kept: Option<(String, u64)>,
    /// Why the archive cannot be opened or changed, and the Unix time in milliseconds at which the outage began.
    pub outage: Option<(String, u64)>,
    /// Why a local file cannot be deleted, and the Unix time in milliseconds at which such failures began.
    pub expiry_failure: Option<(String, u64)>,
    /// Why a copy could not be checked, and the Unix time of that in milliseconds. It is cleared by a later audit of
    /// all copies that has no such failure.
    pub audit_failure: Option<(String, u64)>,
}

/// The exclusive right to work on the archived copies of the file with this inode number. Dropping it releases the
/// file.
pub struct Claim<'a>(pub(crate) &'a Work, pub(crate) u64);

impl<'a> Claim<'a> {
    /// Claims the file. Returns `None` if another task has claimed it.
    pub fn try_new(work: &'a Work, ino: u64) -> Option<Self> {
        let is_free = work.backlog.lock().claim(ino);
        is_free.then(|| Self(work, ino))
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.0.backlog.lock().release(self.1);
    }
}

/// A [`Volume`] together with the settings, the clock and the pending work of one period as the active node.
#[expect(
    async_fn_in_trait,
    reason = "a store is used on one thread, so its futures are never `Send`"
)]
pub trait Active: Volume + Sized {
    fn work(&self) -> &Work;
    fn settings(&self) -> Recordings;
    /// Reads `CLOCK_BOOTTIME`.
    fn boottime(&self) -> Duration;
    /// Returns false during a suspension or a switchover. Background work must then pause, so that it does not prolong
    /// them.
    fn is_serving(&self) -> bool;
    /// Seals a closed recording, and returns the details for `Archive::upload`. Returns `None` for any other file.
    fn prepare_upload(&self, ino: u64) -> Result<Option<ArchivedCopy>>;

    fn boottime_ms(&self) -> u64 {
        self.boottime().as_millis() as u64
    }

    /// Applies the pending renames of directories to the paths of copies and kept versions. It waits for a running
    /// purge only if a rename is pending.
    async fn follow_directories(&self) -> Result<()> {
        if moves::pending(self)?.is_empty() {
            return Ok(());
        }
        let _shared = self.work().catalog.read().await;
        catalog::follow_directories(self)
    }

    /// Opens the configured archive. `is_replaced` accepts a missing or different marker; see `Archive::attach`.
    async fn attach(&self, is_replaced: bool) -> Result<Archive> {
        let _attaching = self.work().attaching.lock().await;
        let settings = self
            .settings()
            .archive
            .ok_or_else(|| Error::Settings("[archive] is not configured".into()))?;
        let address = KnownArchive {
            id: format!("{:032x}", rand::random::<u128>()),
            ..store::address(&settings)
        };
        Archive::attach(self, store::open(&settings)?, address, is_replaced).await
    }

    /// Returns the configured archive, if there is one. Its `id` is empty until its marker has been read.
    fn configured_archive(&self) -> Result<Option<KnownArchive>> {
        let Some(address) = self.settings().archive.as_ref().map(store::address) else {
            return Ok(None);
        };
        Ok(Some(archive::known_at(self, &address)?.unwrap_or(address)))
    }

    /// Returns the archives to which the copy may have been uploaded. Each comes with settings for opening it, which
    /// combine its address with the current credentials.
    fn origins(&self, copy: &ArchivedCopy) -> Result<Vec<(KnownArchive, Settings)>> {
        let with_settings = |known: KnownArchive| {
            let plain = Settings::at(&known.url)?;
            let settings = Settings {
                location: plain.location.clone(),
                endpoint: Some(known.endpoint.clone()).filter(|endpoint| !endpoint.is_empty()),
                ..self.settings().archive.unwrap_or(plain)
            };
            Some((known, settings))
        };
        let known = archive::all_known(self)?.into_iter();
        Ok(known
            .filter(|known| archive::holds(known, copy))
            .filter_map(with_settings)
            .collect())
    }

    /// Checks a copy with `Archive::audit`, and returns true if the archive has its object. A missing copy is reported,
    /// and is uploaded again if its file exists.
    async fn audit(&self, archive: &Archive, listed: &Listed, must_read: bool) -> Result<bool> {
        let _shared = self.work().catalog.read().await;
        // Read the record again, because a purge may have removed it before the lock was granted.
        let mut listed = catalog::get(self, &listed.key)?.ok_or(Error::Changed)?;
        let outcome = archive.audit(self, &mut listed, must_read).await;
        // A copy must be in this archive if it was uploaded there, or if Holdfast has deleted its local file.
        let must_be_here = archive::holds(&archive.known, &listed.copy) || !listed.copy.left_to_user;
        if listed.copy.missing && must_be_here {
            let mut missing = self.work().missing.lock();
            if missing.len() < MISSING_MAX {
                missing.insert(listed.key.clone());
            }
            drop(missing);
            let files = self.recordings(&listed.path)?.into_iter().flatten();
            for file in files.filter(|file| file.seal == Some(listed.hash)) {
                self.work()
                    .backlog
                    .lock()
                    .add(file.ino, file.attributes.size, self.boottime_ms());
            }
        }
        outcome
    }
}
