//! Read-only views of the store as of one log index.
//!
//! A snapshot is a frozen view of the metadata, which includes the checksum of every block. Its data stays in the live
//! files until the applier is about to change it (`preserve`). A reader takes each block from whichever file matches
//! the frozen checksum (`read`), so it needs no lock and can never get a mix of old and new data.
//!
//! Nothing here is synced, and nothing here changes the live store. A snapshot does not survive its process.

mod preserve;
mod read;

pub(crate) use preserve::Snapshots;

use crate::disk::Disk;
use crate::meta::Meta;
use crate::store::Store;
use crate::types::{Ino, LogIndex};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// A snapshot on the real disk and RocksDB, as the daemon uses it.
pub type RealSnapshot = Snapshot<crate::disk::real::RealDisk, crate::meta::rocks::Rocks>;

/// The number of inodes that must stay free beyond the reserve, so that a snapshot ends before the volume is full.
const SPARE_FILES: u64 = 1024;

/// Why a snapshot can no longer be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum End {
    #[error("the store's volume was running out of space")]
    NoSpace,
    #[error("old data could not be preserved: {0}")]
    Failed(String),
    /// The owner ended it, for this reason.
    #[error("{0}")]
    Requested(String),
}

pub struct Snapshot<D: Disk, M: Meta> {
    /// The frozen metadata. It is dropped before `store`, so the database closes as soon as the store is dropped.
    meta: M,
    store: Arc<Store<D, M>>,
    index: LogIndex,
    directory: String,
    end: OnceLock<End>,
    held_bytes: AtomicU64,
    kept_free_bytes: AtomicU64,
    /// Tracks which blocks have been preserved. Only the apply thread locks it.
    progress: Mutex<preserve::Progress>,
}

impl<D: Disk, M: Meta> Snapshot<D, M> {
    /// The last log entry that the snapshot contains.
    pub fn index(&self) -> LogIndex {
        self.index
    }

    /// The size of the overwritten and deleted data that only this snapshot still needs.
    pub fn held_bytes(&self) -> u64 {
        self.held_bytes.load(Ordering::Relaxed)
    }

    /// Makes the snapshot end when the free space on the store's volume falls to `bytes`.
    pub fn keep_free(&self, bytes: u64) {
        self.kept_free_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Ends the snapshot if space is short. The owner calls it regularly, because new live data takes space too.
    pub fn check_space(&self) {
        let kept = self.kept_free_bytes.load(Ordering::Relaxed);
        match self.store.space() {
            Ok(mut space) => {
                space.free_files = space.free_files.saturating_sub(SPARE_FILES);
                if kept > 0 && space.above(kept) == 0 {
                    self.end(End::NoSpace);
                }
            }
            Err(error) => self.end(End::Failed(crate::error::chain(&error))),
        }
    }

    /// Stops preserving data and makes all further reads fail. Only the first reason is kept.
    pub fn end(&self, why: End) {
        let _ = self.end.set(why);
    }

    pub fn ended(&self) -> Option<&End> {
        self.end.get()
    }

    /// The sparse file that holds the old content of an inode's overwritten blocks, at their own offsets.
    fn overwritten_path(&self, ino: Ino) -> String {
        format!("{}/{:016x}.overwritten", self.directory, ino.0)
    }

    /// The hard link to the data file of a deleted inode.
    fn deleted_path(&self, ino: Ino) -> String {
        format!("{}/{:016x}.deleted", self.directory, ino.0)
    }
}
