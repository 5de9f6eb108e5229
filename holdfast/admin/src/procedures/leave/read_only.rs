//! Keeps the mount read-only from the final pass on, because a later write would succeed and then be missing from the copy.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use holdfast_config::Config;
use holdfast_host::{leaving, mounts};
use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::mount::{MountFlags, mount_remount};

/// Dropping this allows writes again unless the server has left, because an aborted procedure undoes nothing.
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
        if leaving::state(&self.config_file).is_none() {
            // An undo repeats this, and reports a failure.
            let _ = end(&self.mount);
        }
    }
}

pub(super) fn is_on(mount: &Path) -> bool {
    let point = holdfast_config::binds::resolve_parent(mount);
    mounts::containing(&point).is_some_and(|it| it.point == point)
        && statvfs(mount).is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY))
}

/// A mount that has ended needs nothing, since the next active one is writable. A standby's stays read-only.
pub(super) fn end(mount: &Path) -> Result<()> {
    let is_standby = || mount.join("NOT-ACTIVE-HERE").exists() && mount.read_dir().is_ok_and(|it| it.count() == 1);
    if is_on(mount) && !is_standby() {
        remount(mount, MountFlags::empty()).context("making the mount writable again")?;
    }
    Ok(())
}

/// This changes the file system itself, and so all its binds in all namespaces.
fn remount(mount: &Path, access: MountFlags) -> rustix::io::Result<()> {
    // Both calls use the same bits for these flags.
    let kept = MountFlags::from_bits_retain(statvfs(mount)?.f_flag.bits() as u32)
        & (MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC);
    mount_remount(mount, kept | access, "")
}
