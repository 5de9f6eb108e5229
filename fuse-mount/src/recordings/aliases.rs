//! Tracks aliases: files whose inode number in the kernel differs from their number in the store.
//!
//! A large recording is truncated without copying it. Its inode gets the name of the part, and a new inode (the
//! successor) takes over its name. The kernel cannot be told that an open file has a new number, so the two swap their
//! numbers until the mount ends, and each request is translated.

use bytes::Bytes;
use holdfast_storage::types::Ino;
use parking_lot::{RwLock, RwLockReadGuard};
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The limit on aliases, at which they take about 9 MiB. Beyond it, truncated recordings are copied.
const ALIASES_MAX: usize = 200_000;

#[derive(Default)]
struct Maps {
    /// Maps the kernel's inode number to the store's.
    in_store: HashMap<Ino, Ino>,
    /// Maps the store's inode number to the kernel's.
    in_kernel: HashMap<Ino, Ino>,
    /// The truncations in progress, by the store's number of the truncated inode.
    pending: HashMap<Ino, Swap>,
}

struct Swap {
    successor: Ino,
    part: Bytes,
}

#[derive(Default)]
pub(super) struct Aliases {
    /// False until the mount has its first alias. Until then, requests do not need to take the lock.
    is_used: AtomicBool,
    /// The number of swaps that have been completed.
    swaps: AtomicU64,
    maps: RwLock<Maps>,
}

impl Aliases {
    fn read(&self) -> Option<RwLockReadGuard<'_, Maps>> {
        self.is_used().then(|| self.maps.read())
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

    /// Translates the inode of a directory entry. During a truncation, only the name shows whether the entry is from
    /// before or after it.
    pub(super) fn of_entry(&self, stored: Ino, name: &[u8]) -> Ino {
        let alias = self.read().and_then(|maps| match maps.pending.get(&stored) {
            Some(swap) if swap.part == name => Some(swap.successor),
            _ => maps.in_kernel.get(&stored).copied(),
        });
        alias.unwrap_or(stored)
    }

    /// Runs `read`, which reads directory entries and translates them, until no swap has been completed meanwhile.
    /// Otherwise an entry from before a truncation could give the recording's name to the inode of the part.
    pub(super) fn consistently<T>(&self, read: impl Fn() -> T) -> T {
        loop {
            let swaps = self.swaps.load(Ordering::SeqCst);
            let found = read();
            if self.swaps.load(Ordering::SeqCst) == swaps {
                return found;
            }
        }
    }

    /// Begins a swap. Call this before the names change, so that no lookup shows the kernel a wrong number.
    pub(super) fn announce(&self, truncated: Ino, successor: Ino, part: Bytes) {
        let known_as = self.in_kernel(truncated);
        let mut maps = self.maps.write();
        maps.in_kernel.insert(successor, known_as);
        maps.in_store.insert(successor, truncated);
        maps.pending.insert(truncated, Swap { successor, part });
        self.is_used.store(true, Ordering::Release);
    }

    /// Completes the swap if the successor has got the name, and otherwise undoes it. Call this before the kernel gets
    /// the answer to the truncation.
    pub(super) fn conclude(&self, truncated: Ino, has_happened: bool) {
        let mut maps = self.maps.write();
        let Some(Swap { successor, .. }) = maps.pending.remove(&truncated) else {
            return;
        };
        if has_happened {
            let known_as = maps.in_kernel.insert(truncated, successor).unwrap_or(truncated);
            maps.in_store.insert(known_as, successor);
            self.swaps.fetch_add(1, Ordering::SeqCst);
        } else {
            maps.in_kernel.remove(&successor);
            maps.in_store.remove(&successor);
        }
    }

    /// Call this when the inode is gone from the store.
    pub(super) fn forget_stored(&self, stored: Ino) {
        let mut maps = self.maps.write();
        if let Some(known_as) = maps.in_kernel.remove(&stored)
            && maps.in_store.get(&known_as) == Some(&stored)
        {
            maps.in_store.remove(&known_as);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    const FILE: Ino = Ino(5);

    #[test]
    fn each_name_keeps_its_number_through_repeated_and_failed_truncations() {
        let aliases = Aliases::default();
        let (mut stored, mut parts) = (FILE, Vec::new());
        for (successor, has_happened) in [(Ino(6), true), (Ino(7), false), (Ino(8), true)] {
            aliases.announce(stored, successor, "part".into());
            assert_eq!([stored, successor].map(|ino| aliases.of_entry(ino, b"call")), [FILE; 2]);
            assert_eq!(aliases.of_entry(stored, b"part"), successor);
            assert_eq!(aliases.in_store(successor), stored);
            aliases.conclude(stored, has_happened);
            if has_happened {
                parts.push((stored, successor));
                stored = successor;
            } else {
                assert_eq!(
                    [aliases.in_kernel(successor), aliases.in_store(successor)],
                    [successor; 2]
                );
            }
            for (stored, known_as) in parts.iter().copied().chain([(stored, FILE)]) {
                assert_eq!(
                    (aliases.in_kernel(stored), aliases.in_store(known_as)),
                    (known_as, stored)
                );
            }
        }
    }

    #[test]
    fn a_lookup_that_a_truncation_overtakes_is_repeated() {
        let (aliases, named) = (Aliases::default(), Cell::new(FILE));
        let found = aliases.consistently(|| {
            let stored = named.replace(Ino(6));
            if stored == FILE {
                aliases.announce(FILE, Ino(6), "part".into());
                aliases.conclude(FILE, true);
            }
            aliases.of_entry(stored, b"call")
        });
        assert_eq!(found, FILE);
    }
}
