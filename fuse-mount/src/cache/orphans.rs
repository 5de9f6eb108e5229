//! Inodes without names that the kernel still holds: open, mapped, or somebody's working directory. Once it holds
//! one no more it may go for good.
//!
//! Only they are kept here. How often the kernel was told of each inode isn't counted, for it holds tens of millions;
//! it is asked instead. That is enough because an inode without names has no way back into the kernel's memory: names are
//! looked up under their directory's lock, under which they are removed, too, and nothing is looked up by number
//! (FUSE_EXPORT_SUPPORT isn't asked for). Only one that never had a name can get one, from who has it open: so the store is asked
//! for that before the kernel is.

use holdfast_storage::types::Ino;
use std::collections::HashSet;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// After a removal whose outcome isn't known, or a reaping that failed: looks at all orphans that the store has, for an hour. What isn't
/// committed yet may be when a majority is back.
const SCANS: u32 = 360;

#[derive(Default)]
pub(crate) struct Orphans {
    known: Mutex<HashSet<Ino>>,
    scans_left: AtomicU32,
    creating: AtomicUsize,
}

/// While it is there, a file without a name may be known to the store and not yet to the kernel.
pub(crate) struct CreationGuard(Arc<Orphans>);

impl Drop for CreationGuard {
    fn drop(&mut self) {
        self.0.creating.fetch_sub(1, Ordering::Release);
    }
}

impl Orphans {
    fn known(&self) -> MutexGuard<'_, HashSet<Ino>> {
        self.known.lock().expect("no panic under the lock")
    }

    pub(crate) fn begin_creation(self: &Arc<Self>) -> CreationGuard {
        self.creating.fetch_add(1, Ordering::Relaxed);
        CreationGuard(Arc::clone(self))
    }

    pub(crate) fn is_creating(&self) -> bool {
        self.creating.load(Ordering::Acquire) > 0
    }

    /// It has no name: before the kernel hears so, for it may forget the inode at once.
    pub(crate) fn add(&self, ino: Ino) {
        self.known().insert(ino);
    }

    pub(crate) fn has(&self, ino: Ino) -> bool {
        self.known().contains(&ino)
    }

    /// Whether it was one: true only once.
    pub(crate) fn remove(&self, ino: Ino) -> bool {
        self.known().remove(&ino)
    }

    /// There may be some that aren't known here.
    pub(crate) fn request_scans(&self) {
        self.scans_left.store(SCANS, Ordering::Relaxed);
    }

    pub(crate) fn take_scan(&self) -> bool {
        let left = self.scans_left.load(Ordering::Relaxed);
        // A doubt that comes meanwhile stays.
        left > 0
            && self
                .scans_left
                .compare_exchange(left, left - 1, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }
}
