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

/// Each of these threads may wait for the disk.
const THREADS: usize = 4;

/// Tries to repair so many bytes at this offset of a live file from a peer, and returns within a few seconds.
pub type Repair = Box<dyn Fn(Ino, u64, usize) + Send + Sync>;

/// `path` must be an empty directory, named without symbolic links.
pub fn mount(path: &Path, snapshot: Arc<RealSnapshot>, repair: Repair) -> Result<Mounted, MountError> {
    let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
    let view = view::View { snapshot, repair };
    Ok(begin_on(path.to_owned(), view, flags, THREADS)?.0)
}

/// Unmounts what a daemon that crashed has left on this directory. A mount that still works is an error.
pub fn unmount_stale(path: &Path) -> Result<(), MountError> {
    mount_point::remove_dead(path)
}
