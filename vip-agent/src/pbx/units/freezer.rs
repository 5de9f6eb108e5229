//! Freezes and thaws a unit's cgroups with the kernel's freezer (cgroup v2).
//!
//! `systemctl freeze` and `docker pause` use the same file, but wait until every task reports that it is frozen. A task
//! that waits for the mount never does, although it cannot run either, so they would time out.
//!
//! The PBX is frozen during a *hold*, while the node waits for its quorum or its disks
//! (`docs/internals/adr/0038-hold.md`).

use crate::error::{Error, Result};
use parking_lot::Mutex;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// Remembers the frozen cgroups, so that a thaw or a kill needs neither systemd nor Docker.
#[derive(Default)]
pub(super) struct Freezer {
    frozen: Mutex<Vec<PathBuf>>,
}

/// Writes a control file of a cgroup. A cgroup that is gone is no error, because nothing is left to freeze, thaw or
/// kill.
#[expect(clippy::disallowed_methods, reason = "it is in the cgroup file system")]
fn write(cgroup: &Path, file: &str, value: &str) -> Result<()> {
    let is_gone = |error: &io::Error| error.kind() == ErrorKind::NotFound || error.raw_os_error() == Some(libc::ENODEV);
    match fs::write(cgroup.join(file), value) {
        Err(error) if is_gone(&error) => Ok(()),
        written => written.map_err(Error::io(format!("writing {}", cgroup.join(file).display()))),
    }
}

pub(super) fn thaw(cgroup: &Path) -> Result<()> {
    write(cgroup, "cgroup.freeze", "0")
}

/// Returns whether the cgroup is set to be frozen, or `None` if it is gone.
fn is_set(cgroup: &Path) -> Option<bool> {
    Some(fs::read(cgroup.join("cgroup.freeze")).ok()?.starts_with(b"1"))
}

impl Freezer {
    pub(super) fn freeze(&self, cgroups: Vec<PathBuf>) -> Result<()> {
        let mut frozen = self.frozen.lock();
        *frozen = cgroups;
        frozen.iter().try_for_each(|cgroup| write(cgroup, "cgroup.freeze", "1"))
    }

    /// Takes over a hold that an earlier agent has begun, and completes it.
    pub(super) fn adopt(&self, cgroups: Vec<PathBuf>) -> Result<()> {
        if cgroups.iter().any(|cgroup| is_set(cgroup) == Some(true)) {
            self.freeze(cgroups)?;
        }
        Ok(())
    }

    pub(super) fn is_frozen(&self) -> bool {
        !self.frozen.lock().is_empty()
    }

    /// Returns true if the unit should be frozen, but one of the remembered cgroups or of those in `more` is not.
    pub(super) fn has_thawed_cgroup(&self, more: &[PathBuf]) -> bool {
        let frozen = self.frozen.lock();
        !frozen.is_empty() && frozen.iter().chain(more).any(|cgroup| is_set(cgroup) == Some(false))
    }

    pub(super) fn thaw(&self) -> Result<()> {
        let mut frozen = self.frozen.lock();
        frozen.iter().try_for_each(|cgroup| thaw(cgroup))?;
        frozen.clear();
        Ok(())
    }

    /// Kills the frozen cgroups, and then thaws them. A task with SIGKILL pending never returns to its program, so the
    /// thaw only makes the cgroups usable again.
    pub(super) fn kill(&self) -> Result<()> {
        self.frozen
            .lock()
            .iter()
            .try_for_each(|cgroup| write(cgroup, "cgroup.kill", "1"))?;
        self.thaw()
    }
}
