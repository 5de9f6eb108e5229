//! The state that a node shares with its workers and with the rest of the daemon.

use super::disk::disk_health::DiskHealth;
use super::disk::retention::Kept;
use super::history::lineage::Lineage;
use super::history::lineage_files::LineageFiles;
use super::status::dropped::Drops;
use super::status::last_changed::BeforeCrash;
use super::status::view::View;
use crate::write::epoch::RoleEpoch;
use crate::write::fsync_cache::FsyncCache;
use crate::write::gate::Gate;
use crate::write::request::Scope;
use holdfast_storage::disk::Disk;
use holdfast_storage::error::StoreError;
use holdfast_storage::log::LogReader;
use holdfast_storage::meta::Meta;
use holdfast_storage::open::recover;
use holdfast_storage::store::Store;
use holdfast_storage::types::LogIndex;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The state that several threads use. Each part that changes is atomic or has its own lock.
pub struct Shared<D: Disk, M: Meta> {
    pub store: Arc<Store<D, M>>,
    /// The id of the store, in hexadecimal digits.
    pub store_id: String,
    pub log: LogReader<D>,
    /// The size of the log on disk. As many bytes are kept free on the store's file system.
    pub log_bytes: u64,
    /// Tells the FUSE threads whether this node may answer requests.
    pub gate: Arc<Gate>,
    /// The history of this store, and how the peers' stores relate to it.
    pub lineage: Arc<Lineage>,
    pub health: DiskHealth,
    /// The entries that are kept for nodes that resync from this one.
    pub kept: Kept,
    /// Entries up to this index may have been applied before this start.
    pub last_before: LogIndex,
    /// The index from which the store is consistent after its last resync.
    pub(crate) joined: LogIndex,
    /// A crash before this start may have interrupted applying up to this index. It is zero after a clean stop.
    pub(crate) interrupted_until: LogIndex,
    /// True from a forced recovery until a second node has the data.
    pub(crate) recovering: AtomicBool,
    /// True while the metadata has the record of `holdfast recover --alone`.
    pub(super) names_survivor: AtomicBool,
    pub(super) lineage_files: Mutex<LineageFiles>,
    /// The uncommitted entries that were discarded from the end of the log.
    pub(crate) drops: Drops,
    /// The files that were changed last before a crash.
    pub(crate) before_crash: BeforeCrash<D>,
    pub(super) fsync_cache: Arc<FsyncCache>,
    /// The bytes of the log that are in use.
    pub(super) log_used: AtomicU64,
    /// The space that all log batches since the start would have taken without the log bypass. Bypassed data counts
    /// because the bypass ends when a peer is away.
    pub(crate) log_written: AtomicU64,
    /// The bytes that were handed to the apply worker and are not applied yet.
    pub(super) apply_queued: AtomicU64,
    /// True while the node wants a report after each applied batch.
    pub(super) apply_awaited: AtomicBool,
    /// True while the log may write large appends directly to their files.
    pub(super) may_bypass_log: AtomicBool,
}

impl<D: Disk, M: Meta> Shared<D, M> {
    /// Returns true if an fsync has nothing to wait for, so that it can be answered without asking the node.
    pub fn is_synced(&self, scope: Scope, epoch: RoleEpoch, now_ms: u64) -> bool {
        matches!(scope, Scope::File(ino) if self.gate.may_answer(now_ms) && self.fsync_cache.is_durable(ino, epoch))
    }

    pub fn is_recovering(&self) -> bool {
        self.recovering.load(Ordering::Relaxed)
    }

    /// Returns true after a forced recovery that serves nothing until a second node has the data.
    pub fn awaits_first_peer(&self) -> bool {
        self.is_recovering() && !self.names_survivor.load(Ordering::Relaxed)
    }

    /// Removes the recovery mark from the disk. A node that serves alone then requires a quorum again.
    pub fn end_recovery(&self) -> Result<(), StoreError> {
        recover::end(self.store.data.disk())?;
        self.recovering.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Writes what the next start must know even if no peer is reachable (see `history::lineage_files`). The driver
    /// calls this once a second, on a thread that may wait for the disk.
    pub fn record_lineage(&self) -> Result<(), StoreError> {
        let is_final = false;
        self.save_lineage(is_final)
    }

    /// Does what `record_lineage` does, and postpones nothing. The driver calls this before the node stops.
    pub fn record_lineage_at_stop(&self) -> Result<(), StoreError> {
        let is_final = true;
        self.save_lineage(is_final)
    }

    fn save_lineage(&self, is_final: bool) -> Result<(), StoreError> {
        let mut files = self.lineage_files.lock();
        files.save(self.store.data.disk(), &self.log, &self.lineage, is_final)
    }

    /// Returns true if everything up to `last_before` has been applied since this start.
    pub fn is_redone(&self) -> bool {
        self.store.applied() >= self.last_before
    }

    /// Returns true if everything that a crash may have interrupted was applied again, so that the checksums match the
    /// files. `last` is the current end of the log; entries that were cut off were never applied.
    pub fn has_redone_crash(&self, last: LogIndex) -> bool {
        self.store.applied() >= self.interrupted_until.min(last)
    }

    /// Returns true if the checksums of a stopped node are sure to match its files. `view` is the node's last view.
    pub fn is_intact_after_stop(&self, view: &View) -> bool {
        self.has_redone_crash(LogIndex(view.sequenced)) && view.halted.is_none()
    }
}
