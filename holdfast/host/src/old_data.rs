//! Sets aside the directories and volumes that Holdfast replaces. Nothing here deletes or overwrites data.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use holdfast_fuse_mount::{Occupant, occupant};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::mount::{UnmountFlags, mount_bind_recursive, unmount};

/// Returns where the old contents of a directory are kept.
pub fn aside(directory: &Path) -> PathBuf {
    format!("{}.before-holdfast", directory.display()).into()
}

/// Returns true if something must be set aside before Holdfast can mount there.
pub fn is_occupied(directory: &Path) -> bool {
    match occupant(directory) {
        Some(occupant) => matches!(occupant, Occupant::Other { .. }),
        None => fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some()),
    }
}

/// Returns true for the empty mount point that remains when a volume has been set aside.
pub(crate) fn is_vacated(directory: &Path) -> bool {
    let kept = aside(directory);
    occupant(&kept).is_some() && !directory.is_symlink() && directory.is_dir() && !is_occupied(directory)
}

/// Sets aside whatever is at `path`, which may be a link to a DRBD volume. Each step can be repeated.
pub(crate) fn move_aside(path: &Path) -> Result<()> {
    if !path.is_symlink() {
        set_aside(path)?;
    }
    if is_vacated(path) {
        fs::remove_dir(path)?;
    } else if path.symlink_metadata().is_ok() {
        renameat_with(CWD, path, CWD, aside(path), RenameFlags::NOREPLACE)?;
    }
    Ok(())
}

/// Frees a directory for Holdfast's mount. A directory with contents is renamed to its `aside` path. A volume that is
/// mounted there is moved to that path.
pub(crate) fn set_aside(directory: &Path) -> Result<()> {
    let mut kept = aside(directory);
    if matches!(occupant(directory), Some(Occupant::Other { .. })) {
        fs::create_dir(&kept)?;
        mount_bind_recursive(directory, &kept)?;
        unmount(directory, UnmountFlags::DETACH)?;
        // The mount point may hold files that the volume was hiding. They are kept under a separate name.
        kept.as_mut_os_string().push("-hidden");
    }
    if is_occupied(directory) {
        renameat_with(CWD, directory, CWD, &kept, RenameFlags::NOREPLACE)?;
        fs::File::open(kept.with_file_name("."))?.sync_all()?;
    }
    Ok(())
}
