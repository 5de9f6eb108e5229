//! Answers an `fsync` without the loop where all that the file's changes left is on a majority's disks already. The loop writes here, the
//! mount's threads read.

use crate::write::epoch::RoleEpoch;
use holdfast_storage::types::Ino;
use std::sync::atomic::{AtomicU64, Ordering, fence};

/// Files that share a slot wait for each other's last change, too.
const SLOTS: u64 = 4096;
const NO_REIGN: u64 = u64::MAX;

#[derive(Default)]
struct Slot {
    /// Last index that changed one of its files.
    changed: AtomicU64,
    /// Of these, the one whose `fsync` was answered here last: the loop learns of it with the file's next change.
    asked: AtomicU64,
}

pub struct FsyncCache {
    /// Whose indices these are, if any.
    reign: AtomicU64,
    committed: AtomicU64,
    /// Last index that changed any name.
    names: AtomicU64,
    slots: Box<[Slot]>,
}

impl Default for FsyncCache {
    fn default() -> Self {
        Self {
            reign: AtomicU64::new(NO_REIGN),
            committed: AtomicU64::new(0),
            names: AtomicU64::new(0),
            slots: (0..SLOTS).map(|_| Slot::default()).collect(),
        }
    }
}

impl FsyncCache {
    fn slot(&self, ino: Ino) -> &Slot {
        &self.slots[(ino.0 % SLOTS) as usize]
    }

    /// Before whoever made the change is answered.
    pub fn changed(&self, ino: Ino, index: u64) {
        self.slot(ino).changed.store(index, Ordering::Release);
    }

    pub fn changed_names(&self, index: u64) {
        self.names.store(index, Ordering::Release);
    }

    pub fn names(&self) -> u64 {
        self.names.load(Ordering::Acquire)
    }

    pub fn committed(&self, index: u64) {
        self.committed.store(index, Ordering::Release);
    }

    /// What must be committed for an `fsync` of the file.
    pub fn needs(&self, ino: Ino) -> u64 {
        self.slot(ino).changed.load(Ordering::Acquire).max(self.names())
    }

    /// Whether an `fsync` of the file has nothing to wait for. No: ask the loop.
    pub fn is_durable(&self, ino: Ino, reign: RoleEpoch) -> bool {
        if self.reign.load(Ordering::Acquire) != reign.number()
            || self.needs(ino) > self.committed.load(Ordering::Acquire)
        {
            return false;
        }
        // The role may have ended meanwhile, and with it what was read.
        fence(Ordering::Acquire);
        let is_same = self.reign.load(Ordering::Relaxed) == reign.number();
        if is_same {
            self.slot(ino).asked.store(ino.0, Ordering::Relaxed);
        }
        is_same
    }

    /// Whether an `fsync` of the file was answered here since this was last asked.
    pub fn take_asked(&self, ino: Ino) -> bool {
        let asked = &self.slot(ino).asked;
        asked.load(Ordering::Relaxed) == ino.0 && asked.swap(0, Ordering::Relaxed) == ino.0
    }

    /// The role is over: its indices may be given once more.
    pub fn end(&self) {
        self.reign.store(NO_REIGN, Ordering::Relaxed);
        fence(Ordering::Release);
        self.committed.store(0, Ordering::Relaxed);
        self.names.store(0, Ordering::Relaxed);
        for slot in &self.slots {
            slot.changed.store(0, Ordering::Relaxed);
        }
    }

    /// What is read from now on is of this role.
    pub fn begin(&self, reign: RoleEpoch) {
        self.reign.store(reign.number(), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Ino = Ino(7);

    fn begun() -> (FsyncCache, RoleEpoch) {
        let (synced, reign) = (FsyncCache::default(), RoleEpoch::default().next());
        assert!(!synced.is_durable(FILE, reign), "no role has begun");
        synced.begin(reign);
        (synced, reign)
    }

    #[test]
    fn only_what_is_committed_with_all_names_before_it_is_durable() {
        let (synced, reign) = begun();
        assert!(synced.is_durable(FILE, reign));
        synced.changed(FILE, 5);
        synced.committed(4);
        assert!(!synced.is_durable(FILE, reign));
        synced.committed(5);
        assert!(synced.is_durable(FILE, reign));
        synced.changed_names(6);
        assert!(!synced.is_durable(FILE, reign));
        synced.committed(6);
        synced.changed(Ino(FILE.0 + 1), 7);
        assert!(synced.is_durable(FILE, reign), "another file changed");
        synced.changed(Ino(FILE.0 + SLOTS), 8);
        assert!(!synced.is_durable(FILE, reign), "they can't be told apart");
    }

    #[test]
    fn what_a_role_left_says_nothing_of_the_next_one() {
        let (synced, reign) = begun();
        synced.changed(FILE, 5);
        synced.committed(9);
        synced.end();
        assert!(!synced.is_durable(FILE, reign));
        synced.begin(reign.next());
        assert!(!synced.is_durable(FILE, reign), "asked by the mount before");
        assert_eq!(synced.needs(FILE), 0);
        synced.changed(FILE, 6);
        assert!(!synced.is_durable(FILE, reign.next()), "9 was the role's before");
    }

    #[test]
    fn the_loop_learns_once_that_a_file_was_synced_without_it() {
        let (synced, reign) = begun();
        assert!(!synced.take_asked(FILE));
        synced.is_durable(FILE, reign);
        assert!(!synced.take_asked(Ino(FILE.0 + SLOTS)));
        assert!(synced.take_asked(FILE));
        assert!(!synced.take_asked(FILE));
    }
}
