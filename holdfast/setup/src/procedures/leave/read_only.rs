//! Keeps the mount read-only from the final pass of `holdfast leave` on, which is the last copy of the data. A later
//! write would succeed and then be missing from the copy.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use holdfast_cluster::server::left;
use holdfast_config::Config;
use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::mount::{MountFlags, mount_remount};

/// A guard that keeps the mount read-only. Dropping it allows writes again unless the server has left its cluster,
/// because a procedure that is aborted may not get to undo its steps.
pub(super) struct ReadOnly {
    mount: PathBuf,
    config_file: PathBuf,
}

impl ReadOnly {
    pub(super) fn begin(config: &Config) -> Result<Self> {
        remount(&config.mount.path, MountFlags::RDONLY)
            .context("making the mount read-only. Stop the programs that write to it")?;
        Ok(Self {
            mount: config.mount.path.clone(),
            config_file: config.file.clone(),
        })
    }
}

impl Drop for ReadOnly {
    fn drop(&mut self) {
        if left::state(&self.config_file).is_none() {
            // An error is ignored here. The step's undo makes the same call, and reports a failure.
            let _ = end(&self.mount);
        }
    }
}

/// Returns true if something is mounted at this path, and is read-only.
pub(super) fn is_read_only(mount: &Path) -> bool {
    let point = holdfast_config::binds::resolve_parent(mount);
    holdfast_system::mounts::is_point(&point)
        && statvfs(mount).is_ok_and(|stats| stats.f_flag.contains(StatVfsMountFlags::RDONLY))
}

/// Makes the mount writable again. Nothing is needed if it has been unmounted, because the next active mount is
/// writable.
pub(super) fn end(mount: &Path) -> Result<()> {
    if is_read_only(mount) {
        remount(mount, MountFlags::empty()).context("making the mount writable again")?;
    }
    Ok(())
}

/// Remounts with `access` as the read-only flag, and keeps `nosuid`, `nodev` and `noexec`. This changes the file system
/// itself, and so all its binds in all namespaces.
fn remount(mount: &Path, access: MountFlags) -> rustix::io::Result<()> {
    // `statvfs` and `mount` use the same bits for these flags.
    let kept = MountFlags::from_bits_retain(statvfs(mount)?.f_flag.bits() as u32)
        & (MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC);
    mount_remount(mount, kept | access, "")
}
