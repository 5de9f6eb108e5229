//! Answers an `fsync` on the mount's own thread when all of the file's changes are already durable on a quorum. That
//! saves a round trip to the loop, the thread that runs the node. The sequencer updates the cache, and the mount's
//! threads query it without a lock.

use crate::write::epoch::RoleEpoch;
use holdfast_storage::types::Ino;
use std::sync::atomic::{AtomicU64, Ordering, fence};

/// The number of slots. Files that share a slot also wait for each other's last change.
const SLOTS: u64 = 4096;
/// The value of `FsyncCache::epoch` while the cache answers for no role epoch.
const NO_EPOCH: u64 = u64::MAX;

/// What is known about the files whose inode numbers are equal modulo `SLOTS`.
#[derive(Default)]
struct Slot {
    /// The last index that changed a file in this slot.
    changed: AtomicU64,
    /// The inode number of the file whose `fsync` was last answered from this slot, or 0. The sequencer passes it to
    /// the fsync predictor at the file's next write.
    answered_ino: AtomicU64,
}

/// The log indexes that an `fsync` must wait for, and the commit index to compare them with.
pub struct FsyncCache {
    /// The role epoch that the indexes belong to, or `NO_EPOCH`.
    epoch: AtomicU64,
    committed: AtomicU64,
    /// The last index that changed any directory entry.
    names_changed: AtomicU64,
    slots: Box<[Slot]>,
}

impl Default for FsyncCache {
    fn default() -> Self {
        Self {
            epoch: AtomicU64::new(NO_EPOCH),
            committed: AtomicU64::new(0),
            names_changed: AtomicU64::new(0),
            slots: (0..SLOTS).map(|_| Slot::default()).collect(),
        }
    }
}

impl FsyncCache {
    fn slot(&self, ino: Ino) -> &Slot {
        &self.slots[(ino.0 % SLOTS) as usize]
    }

    /// Records a change. Call it before the change is acknowledged.
    pub fn changed(&self, ino: Ino, index: u64) {
        self.slot(ino).changed.store(index, Ordering::Release);
    }

    /// Records a change to any directory entry. Every later `fsync` waits for it, because it may be a name that leads
    /// to the file.
    pub fn changed_names(&self, index: u64) {
        self.names_changed.store(index, Ordering::Release);
    }

    /// Returns the last index that changed any directory entry.
    pub fn names(&self) -> u64 {
        self.names_changed.load(Ordering::Acquire)
    }

    /// Records the commit index.
    pub fn committed(&self, index: u64) {
        self.committed.store(index, Ordering::Release);
    }

    /// Returns the index that must be committed for an `fsync` of the file.
    pub fn needs(&self, ino: Ino) -> u64 {
        self.slot(ino).changed.load(Ordering::Acquire).max(self.names())
    }

    /// Returns true if an `fsync` of the file has nothing to wait for. Otherwise the caller must ask the loop.
    pub fn is_durable(&self, ino: Ino, epoch: RoleEpoch) -> bool {
        if self.epoch.load(Ordering::Acquire) != epoch.number()
            || self.needs(ino) > self.committed.load(Ordering::Acquire)
        {
            return false;
        }
        // Check the epoch again. `end` may have cleared the indexes in the meantime, and a cleared index looks durable.
        fence(Ordering::Acquire);
        let is_same = self.epoch.load(Ordering::Relaxed) == epoch.number();
        if is_same {
            self.slot(ino).answered_ino.store(ino.0, Ordering::Relaxed);
        }
        is_same
    }

    /// Returns true if an `fsync` of the file was answered from the cache since the last call.
    pub fn take_asked(&self, ino: Ino) -> bool {
        let answered_ino = &self.slot(ino).answered_ino;
        answered_ino.load(Ordering::Relaxed) == ino.0 && answered_ino.swap(0, Ordering::Relaxed) == ino.0
    }

    /// Clears the cache at the end of a role, because its indexes may be assigned again.
    pub fn end(&self) {
        // Withdraw the epoch first. This fence pairs with the one in `is_durable`, so a thread that reads a cleared
        // index also sees that the epoch has ended.
        self.epoch.store(NO_EPOCH, Ordering::Relaxed);
        fence(Ordering::Release);
        self.committed.store(0, Ordering::Relaxed);
        self.names_changed.store(0, Ordering::Relaxed);
        for slot in &self.slots {
            slot.changed.store(0, Ordering::Relaxed);
        }
    }

    /// Starts to answer for this role epoch.
    pub fn begin(&self, epoch: RoleEpoch) {
        self.epoch.store(epoch.number(), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Ino = Ino(7);

    fn begun() -> (FsyncCache, RoleEpoch) {
        let (cache, epoch) = (FsyncCache::default(), RoleEpoch::default().next());
        assert!(!cache.is_durable(FILE, epoch), "no role has begun");
        cache.begin(epoch);
        (cache, epoch)
    }

    #[test]
    fn a_file_is_durable_once_its_changes_and_all_name_changes_are_committed() {
        let (cache, epoch) = begun();
        assert!(cache.is_durable(FILE, epoch));
        cache.changed(FILE, 5);
        cache.committed(4);
        assert!(!cache.is_durable(FILE, epoch));
        cache.committed(5);
        assert!(cache.is_durable(FILE, epoch));
        cache.changed_names(6);
        assert!(!cache.is_durable(FILE, epoch));
        cache.committed(6);
        cache.changed(Ino(FILE.0 + 1), 7);
        assert!(cache.is_durable(FILE, epoch), "another file changed");
        cache.changed(Ino(FILE.0 + SLOTS), 8);
        assert!(!cache.is_durable(FILE, epoch), "they can't be told apart");
    }

    #[test]
    fn the_state_of_one_role_does_not_carry_over_to_the_next() {
        let (cache, epoch) = begun();
        cache.changed(FILE, 5);
        cache.committed(9);
        cache.end();
        assert!(!cache.is_durable(FILE, epoch));
        cache.begin(epoch.next());
        assert!(!cache.is_durable(FILE, epoch), "asked by the mount before");
        assert_eq!(cache.needs(FILE), 0);
        cache.changed(FILE, 6);
        assert!(!cache.is_durable(FILE, epoch.next()), "9 was the role's before");
    }

    #[test]
    fn the_loop_learns_once_that_a_file_was_synced_without_it() {
        let (cache, epoch) = begun();
        assert!(!cache.take_asked(FILE));
        cache.is_durable(FILE, epoch);
        assert!(!cache.take_asked(Ino(FILE.0 + SLOTS)));
        assert!(cache.take_asked(FILE));
        assert!(!cache.take_asked(FILE));
    }
}
