//! The state that all work on recordings shares on the active node: the archiver, the periodic housekeeping and the
//! operator's commands.
//!
//! A *copy* is the record of one content of a recording in an archive, and the *catalog* is the replicated list of all
//! copies. `lib.rs` explains the other terms.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use holdfast_proto::control::ArchiveCensus;
use parking_lot::Mutex;

use crate::backlog::Backlog;
use crate::watch::Watchers;

/// The most keys that `Work::missing` holds. An archive that has been lost may lack millions of copies.
pub(crate) const MISSING_MAX: usize = 100_000;

/// The pending work on recordings, and the locks that order it. It is kept only in memory, and a scan of the file
/// system rebuilds it.
#[derive(Default)]
pub(crate) struct Work {
    /// A purge or a legal hold takes this lock exclusively while it changes one recording. Uploads, audits and the
    /// deletion of local files take it in shared mode.
    pub catalog: tokio::sync::RwLock<()>,
    /// A reindex takes this lock exclusively. A purge takes it in shared mode, because it needs to know all copies.
    pub indexing: tokio::sync::RwLock<()>,
    /// The running purges and reindexes, which must learn of each copy that is written.
    pub watchers: Watchers,
    /// Lets only one task at a time run `Session::attach`.
    pub attaching: tokio::sync::Mutex<()>,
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
pub(crate) struct Report {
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
pub(crate) struct Claim<'a>(pub(crate) &'a Work, pub(crate) u64);

impl<'a> Claim<'a> {
    /// Claims the file. Returns `None` if another task has claimed it.
    pub(crate) fn try_new(work: &'a Work, ino: u64) -> Option<Self> {
        let is_free = work.backlog.lock().claim(ino);
        is_free.then(|| Self(work, ino))
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.0.backlog.lock().release(self.1);
    }
}
