//! Finds Holdfast's mounts in the kernel's mount table.

use std::path::Path;

pub(crate) use holdfast_system::mounts::Mount as Entry;

use crate::error::MountError;

/// The file system types of Holdfast's mounts in the mount table, without and with a block device.
pub(crate) const PLAIN: &str = "fuse.holdfast";
pub(crate) const ON_DEVICE: &str = "fuseblk.holdfast";

pub(crate) fn is_ours(entry: &Entry) -> bool {
    [PLAIN, ON_DEVICE].contains(&entry.kind.as_str())
}

/// Returns the mount whose mount point is `path`. If several are stacked there, it returns the topmost.
pub(crate) fn on(path: &Path) -> Result<Option<Entry>, MountError> {
    Ok(read()?.into_iter().rfind(|entry| entry.point == path))
}

pub(crate) fn read() -> Result<Vec<Entry>, MountError> {
    holdfast_system::mounts::own().map_err(|source| MountError::Table { source })
}
