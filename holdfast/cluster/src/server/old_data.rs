//! Sets aside the directories and volumes that Holdfast replaces. Nothing here deletes or overwrites data.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use holdfast_fuse_mount::{Occupant, occupant};
use holdfast_system::safe_path::RootedPath;
use rustix::fs::RenameFlags;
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
pub fn is_vacated(directory: &Path) -> bool {
    let kept = aside(directory);
    occupant(&kept).is_some() && !directory.is_symlink() && directory.is_dir() && !is_occupied(directory)
}

/// Sets aside whatever is at `path`, which may be a link to a DRBD volume. Each step can be repeated.
pub(crate) fn move_aside(path: &Path) -> Result<()> {
    if !path.is_symlink() {
        set_aside(path)?;
    }
    if is_vacated(path) {
        RootedPath::entry(path)?.remove_directory()?;
    } else if path.symlink_metadata().is_ok() {
        rename(path, &aside(path))?;
    }
    Ok(())
}

/// Frees a directory for Holdfast's mount. A directory with contents is renamed to its `aside` path. A volume that is
/// mounted there is moved to that path.
pub fn set_aside(directory: &Path) -> Result<()> {
    let mut kept = aside(directory);
    if matches!(occupant(directory), Some(Occupant::Other { .. })) {
        let (volume, point) = (RootedPath::entry(directory)?.to_root()?, RootedPath::entry(&kept)?);
        ensure!(
            point.create_directory()?,
            "{} exists already",
            holdfast_system::escape::path(&kept)
        );
        mount_bind_recursive(volume.path_for_child(), point.to_root()?.path_for_child())?;
        unmount(volume.path(), UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
        // The mount point may hold files that the volume was hiding. They are kept under a separate name.
        kept.as_mut_os_string().push("-hidden");
    }
    if is_occupied(directory) {
        rename(directory, &kept)?;
    }
    Ok(())
}

fn rename(from: &Path, to: &Path) -> Result<()> {
    let to = RootedPath::entry(to)?;
    RootedPath::entry(from)?.rename(&to, RenameFlags::NOREPLACE)?;
    Ok(to.sync_parent()?)
}
