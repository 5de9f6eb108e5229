//! Invalidates the attributes of changed inodes a second time, which lets the kernel cache all others indefinitely.
//!
//! The kernel drops the attributes after a change, but a reply that was already in flight may bring the old values
//! back. It detects such a reply after a write or a `setattr`, and after our invalidation, but not after other changes.

use crate::backend::Backend;
use crate::cache::kernel::Kernel;
use crate::requests::dispatcher::Dispatcher;
use bytes::Bytes;
use holdfast_storage::plan::op::Op;
use holdfast_storage::types::Ino;
use std::collections::HashSet;
use std::sync::Weak;
use std::sync::mpsc::Receiver;
use std::time::Duration;
use tracing::debug;

/// The changes within this time are invalidated together, so that a busy directory is queried again only once.
const BATCH_DELAY: Duration = Duration::from_millis(100);

/// Something whose attributes a change has altered.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum Stale {
    Inode(Ino),
    /// An ACL may have changed this inode's mode, so it is invalidated before the reply. Later, that could make the
    /// kernel ignore the new mode while it checks an access.
    Permissions(Ino),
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
            Op::SetXattr { ino, .. } | Op::RemoveXattr { ino, .. } => [Some(Self::Permissions(*ino)), None],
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

/// Invalidates what arrives, until the mount ends.
pub(crate) fn serve<B: Backend>(changes: &Receiver<Stale>, kernel: &Kernel, dispatcher: &Weak<Dispatcher<B>>) {
    for first in changes {
        #[expect(clippy::disallowed_methods, reason = "this batches work and waits for nothing")]
        std::thread::sleep(BATCH_DELAY);
        let Some(dispatcher) = dispatcher.upgrade() else { return };
        let mut inodes = HashSet::new();
        for stale in HashSet::<Stale>::from_iter(changes.try_iter().chain([first])) {
            match stale {
                Stale::Inode(ino) | Stale::Permissions(ino) => inodes.extend([ino]),
                Stale::Renamed(parent, name) => {
                    inodes.insert(parent);
                    // An inode that has lost the name again is invalidated because of that change.
                    inodes.extend(dispatcher.backend.lookup(parent, &name).map(|(ino, _)| ino));
                }
            }
        }
        drop(dispatcher);
        for ino in inodes {
            if let Err(error) = kernel.invalidate_attributes(ino) {
                // The mount is most likely ending, and then the kernel caches nothing any more.
                debug!(%error, "cannot invalidate the kernel's cache");
            }
        }
    }
}
