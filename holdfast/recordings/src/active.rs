//! What the archiver, the upkeep and the operator's commands share on the active node.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use holdfast_config::recordings::{Archive as Settings, Recordings};
use holdfast_proto::control::ArchiveCensus;
use holdfast_proto::recordings::{ArchivedCopy, KnownArchive};

use crate::archive::{self, Archive};
use crate::backlog::Backlog;
use crate::catalog::{self, Listed};
pub use crate::sync::lock;
use crate::watch::Watchers;
use crate::{Error, Result, Volume, moves, store};

/// The most missing copies that are remembered. An archive that has been lost may lack millions.
pub const MISSING_MAX: usize = 100_000;

/// The pending work and its locks. It is kept only in memory, and a scan rebuilds it.
#[derive(Default)]
pub struct Work {
    /// A purge holds this alone while it removes one recording. All other work on archived copies shares it.
    pub catalog: tokio::sync::RwLock<()>,
    /// A reindex holds this alone, and purges share it, because a purge needs to know all copies.
    pub indexing: tokio::sync::RwLock<()>,
    pub watchers: Watchers,
    attaching: tokio::sync::Mutex<()>,
    /// The keys of the copies that were found missing.
    pub missing: Mutex<BTreeSet<Bytes>>,
    /// Wakes the audit. See `Volume::note_moved_copies`.
    pub copies_moved: tokio::sync::Notify,
    pub backlog: Mutex<Backlog>,
    pub report: Mutex<Report>,
}

/// What the status shows, apart from the backlog.
#[derive(Clone, Default)]
pub struct Report {
    pub kept_versions: u64,
    pub kept_bytes: u64,
    pub backlog_age_ms: u64,
    pub is_scan_done: bool,
    pub protected_files: u64,
    /// The files that `archive.delete_after_s` leaves, because they have a date in the future.
    pub misdated_files: u64,
    pub has_misdated_version: bool,
    pub census: Option<ArchiveCensus>,
    /// This covers the uploads since the census.
    pub last_upload_unix_ms: u64,
    pub reindex_failure: Option<String>,
    /// Why recordings do not expire although `archive.keep_for` is set.
    pub retention_failure: Option<String>,
    /// Each with its message and its wall time.
    pub not_kept: Option<(String, u64)>,
    pub outage: Option<(String, u64)>,
    pub expiry_failure: Option<(String, u64)>,
    /// A copy that could not be checked. It stays until an audit of all copies has found none.
    pub audit_failure: Option<(String, u64)>,
}

/// The sole right to work on a file's archived copies.
pub struct Claim<'a>(pub(crate) &'a Work, pub(crate) u64);

impl<'a> Claim<'a> {
    pub fn try_new(work: &'a Work, ino: u64) -> Option<Self> {
        let is_free = lock(&work.backlog).claim(ino);
        is_free.then(|| Self(work, ino))
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        lock(&self.0.backlog).release(self.1);
    }
}

/// The volume during one period as the active node.
#[expect(
    async_fn_in_trait,
    reason = "a store is used on one thread, so its futures are never `Send`"
)]
pub trait Active: Volume + Sized {
    fn work(&self) -> &Work;
    fn settings(&self) -> Recordings;
    /// Reads `CLOCK_BOOTTIME`.
    fn boottime(&self) -> Duration;
    /// False during a suspension or a switchover, which background work must not prolong.
    fn is_serving(&self) -> bool;
    /// Seals a closed recording, and returns the details for `Archive::upload`. Returns `None` for any other file.
    fn prepare_upload(&self, ino: u64) -> Result<Option<ArchivedCopy>>;

    fn boottime_ms(&self) -> u64 {
        self.boottime().as_millis() as u64
    }

    /// Brings the paths of copies and versions up to date. It waits for a running purge only if they are not.
    async fn follow_directories(&self) -> Result<()> {
        if moves::pending(self)?.is_empty() {
            return Ok(());
        }
        let _shared = self.work().catalog.read().await;
        catalog::follow_directories(self)
    }

    /// Opens the configured archive. See `Archive::attach`.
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

    /// The configured archive. Its identity is empty until its marker has been read.
    fn configured_archive(&self) -> Result<Option<KnownArchive>> {
        let Some(address) = self.settings().archive.as_ref().map(store::address) else {
            return Ok(None);
        };
        Ok(Some(archive::known_at(self, &address)?.unwrap_or(address)))
    }

    /// The archives to which the copy may have been uploaded, each with the settings that lead there.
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

    /// Audits a copy. A missing one is reported, and is uploaded again if its file exists.
    async fn audit(&self, archive: &Archive, listed: &Listed, must_read: bool) -> Result<bool> {
        let _shared = self.work().catalog.read().await;
        let mut listed = catalog::get(self, &listed.key)?.ok_or(Error::Changed)?;
        let outcome = archive.audit(self, &mut listed, must_read).await;
        if listed.copy.missing && (archive::holds(&archive.known, &listed.copy) || !listed.copy.left_to_user) {
            let mut missing = lock(&self.work().missing);
            if missing.len() < MISSING_MAX {
                missing.insert(listed.key.clone());
            }
            drop(missing);
            let files = self.recordings(&listed.path)?.into_iter().flatten();
            for file in files.filter(|file| file.seal == Some(listed.hash)) {
                lock(&self.work().backlog).add(file.ino, file.attributes.size, self.boottime_ms());
            }
        }
        outcome
    }
}
