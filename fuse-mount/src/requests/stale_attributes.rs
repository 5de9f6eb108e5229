//! Invalidates the attributes of changed inodes a second time, which lets the kernel cache all others indefinitely.
//!
//! The kernel drops the attributes after a change, but a reply that was already in flight may bring the old values
//! back. It detects such a reply after a write or a `setattr`, and after our invalidation, but not after other changes.

use crate::backend::Backend;
use crate::cache::invalidation::WHOLE_FILE;
use crate::cache::kernel::Kernel;
use crate::requests::dispatcher::Dispatcher;
use bytes::Bytes;
use holdfast_storage::plan::op::Op;
use holdfast_storage::types::Ino;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashSet};
use std::sync::Weak;
use std::sync::mpsc::{Receiver, Sender};
use std::time::Duration;
use tracing::debug;

/// The changes within this time are invalidated together, so that a busy directory is queried again only once.
const BATCH_DELAY: Duration = Duration::from_millis(100);

/// Something whose attributes a change has altered.
pub(crate) enum Stale {
    Inode(Ino),
    /// This inode is invalidated before the reply, and not again for earlier changes. If an ACL has changed its mode, a
    /// later invalidation could make the kernel ignore the new mode while it checks an access.
    Now(Ino),
    /// A directory, and the inode that has this name in it after a rename.
    Renamed(Ino, Bytes),
}

impl Stale {
    /// Returns what the operation leaves in doubt. The write-back of a mapping does so too, unlike other writes.
    pub(crate) fn after(op: &Op) -> [Option<Self>; 2] {
        match op {
            Op::Create { parent: ino, .. }
            | Op::Unlink { parent: ino, .. }
            | Op::Rmdir { parent: ino, .. }
            | Op::Link { parent: ino, .. }
            | Op::Fallocate { ino, .. }
            | Op::SetClass { ino, .. } => [Some(Self::Inode(*ino)), None],
            Op::SetXattr { ino, .. } | Op::RemoveXattr { ino, .. } => [Some(Self::Now(*ino)), None],
            Op::Rename {
                from,
                from_name,
                to,
                to_name,
                ..
            } => [(from, from_name), (to, to_name)].map(|(parent, name)| Some(Self::Renamed(*parent, name.clone()))),
            Op::Write { .. }
            | Op::SetAttr { .. }
            | Op::CreateUnnamed { .. }
            | Op::Seal { .. }
            | Op::Reap { .. }
            | Op::Steps(_) => [None, None],
        }
    }
}

/// What the next batch invalidates.
pub(crate) struct Pending {
    /// Each inode is invalidated under this lock, so none is after `note` has taken it out.
    inodes: Mutex<BTreeSet<Ino>>,
    /// Wakes `serve`, with a directory and a name to look up after a rename.
    changes: Sender<Option<(Ino, Bytes)>>,
}

impl Pending {
    pub(crate) fn new(changes: Sender<Option<(Ino, Bytes)>>) -> Self {
        let inodes = Mutex::default();
        Self { inodes, changes }
    }

    /// Sending and invalidating fail only when the mount has ended.
    pub(crate) fn note(&self, stale: Stale, kernel: Option<&Kernel>) {
        let (ino, renamed) = match stale {
            Stale::Now(ino) => {
                self.inodes.lock().remove(&ino);
                return drop(kernel.map(|kernel| kernel.invalidate_attributes(ino)));
            }
            Stale::Inode(ino) => (ino, None),
            Stale::Renamed(parent, name) => (parent, Some((parent, name))),
        };
        self.inodes.lock().insert(ino);
        let _ = self.changes.send(renamed);
    }
}

/// Invalidates what arrives, until the mount ends.
pub(crate) fn serve<B: Backend>(
    changes: &Receiver<Option<(Ino, Bytes)>>,
    kernel: &Kernel,
    dispatcher: &Weak<Dispatcher<B>>,
) {
    for first in changes {
        #[expect(clippy::disallowed_methods, reason = "this batches work and waits for nothing")]
        std::thread::sleep(BATCH_DELAY);
        let Some(dispatcher) = dispatcher.upgrade() else { return };
        let pending = &dispatcher.stale.inodes;
        for (parent, name) in HashSet::<_>::from_iter(changes.try_iter().chain([first]).flatten()) {
            // An inode that has lost the name again is invalidated because of that change.
            if let Ok((ino, _)) = dispatcher.backend.lookup(parent, &name) {
                pending.lock().insert(ino);
                // A directory has another `..` now.
                if dispatcher.listings.is_caching(ino) {
                    dispatcher.invalidator.invalidate_pages(ino, WHOLE_FILE, || {});
                }
            }
        }
        let batch = pending.lock().clone();
        for ino in batch {
            let mut pending = pending.lock();
            if pending.remove(&ino)
                && let Err(error) = kernel.invalidate_attributes(ino)
            {
                // The mount is most likely ending, and then the kernel caches nothing any more.
                debug!(%error, "cannot invalidate the kernel's cache");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_acl_takes_its_inode_out_of_the_next_batch() {
        let pending = Pending::new(std::sync::mpsc::channel().0);
        for stale in [
            Stale::Inode(Ino(2)),
            Stale::Inode(Ino(3)),
            Stale::Renamed(Ino(2), Bytes::new()),
            Stale::Now(Ino(2)),
        ] {
            pending.note(stale, None);
        }
        assert_eq!(*pending.inodes.lock(), BTreeSet::from([Ino(3)]));
    }
}
