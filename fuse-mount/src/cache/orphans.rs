//! Tracks orphans: inodes without a name that the kernel still holds because they are open, mapped or a working
//! directory. An orphan may be freed once the kernel no longer holds it.
//!
//! Only orphans are tracked. The mount keeps no lookup counts, because the kernel holds tens of millions of inodes; it
//! asks the kernel instead. That is enough because an inode without a name cannot return to the kernel's memory. Names
//! are looked up and removed under the same directory lock, and nothing is looked up by number (the mount does not
//! request `FUSE_EXPORT_SUPPORT`).
//!
//! Only an orphan that never had a name can get one, from a program that has it open. The reaper therefore checks the
//! store for a name before it asks the kernel.

use holdfast_storage::types::Ino;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

/// The number of scans of the store's orphans after a removal with an unknown outcome, or after a failure to free an
/// orphan. With the default request deadline of 10 s between them, the scans span an hour, because an uncommitted
/// change may still commit when the quorum returns.
const SCANS: u32 = 360;

#[derive(Default)]
pub struct Orphans {
    known: Mutex<HashSet<Ino>>,
    scans_left: AtomicU32,
    creating: AtomicUsize,
}

/// While this guard exists, the store may have an unnamed file that the kernel does not know yet.
pub(crate) struct CreationGuard(Arc<Orphans>);

impl Drop for CreationGuard {
    fn drop(&mut self) {
        self.0.creating.fetch_sub(1, Ordering::Release);
    }
}

impl Orphans {
    pub(crate) fn begin_creation(self: &Arc<Self>) -> CreationGuard {
        self.creating.fetch_add(1, Ordering::Relaxed);
        CreationGuard(Arc::clone(self))
    }

    pub(crate) fn is_creating(&self) -> bool {
        self.creating.load(Ordering::Acquire) > 0
    }

    /// Records that an inode has no name. Call this before the reply, because the kernel may forget the inode at once.
    pub(crate) fn add(&self, ino: Ino) {
        self.known.lock().insert(ino);
    }

    pub(crate) fn has(&self, ino: Ino) -> bool {
        self.known.lock().contains(&ino)
    }

    /// Stops tracking an orphan. Only the first call for a tracked inode returns true.
    pub(crate) fn remove(&self, ino: Ino) -> bool {
        self.known.lock().remove(&ino)
    }

    /// Schedules scans, because the store may have orphans that are not tracked here.
    pub(crate) fn request_scans(&self) {
        self.scans_left.store(SCANS, Ordering::Relaxed);
    }

    pub(crate) fn take_scan(&self) -> bool {
        let left = self.scans_left.load(Ordering::Relaxed);
        // A concurrent `request_scans` must not be overwritten.
        left > 0
            && self
                .scans_left
                .compare_exchange(left, left - 1, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }
}
