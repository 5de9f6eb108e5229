//! Tracks aliases: files whose inode number in the kernel differs from their number in the store.
//!
//! A large recording is truncated without copying it. Its inode becomes the kept version, and a new inode (the
//! successor) takes over its name. The kernel cannot be told that an open file has a new number, so it goes on using
//! the old one until the mount ends, and each request is translated.

use holdfast_storage::types::Ino;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

/// The limit on aliases, at which they take about 9 MiB. Beyond it, truncated recordings are copied.
const ALIASES_MAX: usize = 200_000;

#[derive(Default)]
struct Maps {
    /// Maps the kernel's inode number to the store's.
    in_store: HashMap<Ino, Ino>,
    /// Maps the store's inode number to the kernel's. A file that was truncated repeatedly has an entry for each of its
    /// inodes.
    in_kernel: HashMap<Ino, Ino>,
}

#[derive(Default)]
pub(super) struct Aliases {
    /// False until the mount has its first alias. Until then, requests do not need to take the lock.
    is_used: AtomicBool,
    maps: RwLock<Maps>,
}

impl Aliases {
    fn read(&self) -> Option<RwLockReadGuard<'_, Maps>> {
        self.is_used()
            .then(|| self.maps.read().expect("no panic under the lock"))
    }

    fn write(&self) -> RwLockWriteGuard<'_, Maps> {
        self.maps.write().expect("no panic under the lock")
    }

    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    pub(super) fn is_full(&self) -> bool {
        self.read().is_some_and(|maps| maps.in_kernel.len() >= ALIASES_MAX)
    }

    pub(super) fn in_store(&self, known_as: Ino) -> Ino {
        let alias = self.read().and_then(|maps| maps.in_store.get(&known_as).copied());
        alias.unwrap_or(known_as)
    }

    pub(super) fn in_kernel(&self, stored: Ino) -> Ino {
        let alias = self.read().and_then(|maps| maps.in_kernel.get(&stored).copied());
        alias.unwrap_or(stored)
    }

    /// Call this before the successor gets the name, so that no lookup shows its number to the kernel.
    pub(super) fn announce(&self, known_as: Ino, successor: Ino) {
        self.write().in_kernel.insert(successor, known_as);
        self.is_used.store(true, Ordering::Release);
    }

    /// Call this when the successor has the name, and before the kernel gets the answer to the truncation.
    pub(super) fn switch(&self, known_as: Ino, successor: Ino) {
        self.write().in_store.insert(known_as, successor);
    }

    /// Call this when the inode is gone from the store.
    pub(super) fn forget_stored(&self, stored: Ino) {
        let mut maps = self.write();
        if let Some(known_as) = maps.in_kernel.remove(&stored)
            && maps.in_store.get(&known_as) == Some(&stored)
        {
            maps.in_store.remove(&known_as);
        }
    }
}
