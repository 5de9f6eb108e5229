//! Mounts a snapshot read-only.

mod view;

use crate::error::MountError;
use crate::lifecycle::mount::{Mounted, begin_on};
use crate::lifecycle::mount_point;
use holdfast_storage::snapshot::RealSnapshot;
use holdfast_storage::types::Ino;
use rustix::mount::MountFlags;
use std::path::Path;
use std::sync::Arc;

/// The number of FUSE threads. Each of them may block on the disk.
const THREADS: usize = 4;

/// A function that takes an inode, an offset and a length, and tries to repair that range of the live file from a peer.
/// It returns within a few seconds.
pub type Repair = Box<dyn Fn(Ino, u64, usize) + Send + Sync>;

/// Mounts the snapshot on `path`, which must be an empty directory and contain no symbolic links.
pub fn mount(path: &Path, snapshot: Arc<RealSnapshot>, repair: Repair) -> Result<Mounted, MountError> {
    let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
    let view = view::View { snapshot, repair };
    Ok(begin_on(path.to_owned(), view, flags, THREADS)?.0)
}

/// Removes a stale mount that a crashed daemon left on this directory. A mount that still works is an error.
pub fn unmount_stale(path: &Path) -> Result<(), MountError> {
    mount_point::remove_dead(path)
}
