//! The units' `binds`: local directories over which the active node mounts the replicated ones. vip-agent creates these
//! mounts. Both vip-agent and the daemon detach them, so that a crash of either leaves none behind.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use holdfast_system::mounts::{self, Mount};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};

/// The timeout for probing a mount. A mount whose FUSE connection was aborted fails at once, so one that takes longer
/// is alive.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);

/// The mounts of Holdfast's file system that no other mount covers at the same path. They are read from the kernel's
/// mount table, without accessing any mount.
pub struct Mounts(Vec<Mount>);

impl Mounts {
    pub fn read() -> io::Result<Self> {
        Ok(Self::of(mounts::own()?))
    }

    fn of(table: Vec<Mount>) -> Self {
        let mut mounts: Vec<Mount> = Vec::new();
        for mount in table {
            mounts.retain(|covered| covered.point != mount.point);
            mounts.extend(Some(mount).filter(Mount::is_holdfast));
        }
        Self(mounts)
    }

    fn at(&self, directory: &Path) -> Option<&Mount> {
        let point = resolve_parent(directory);
        self.0.iter().find(|it| it.point == point)
    }

    /// Returns the `Mount::device` of the mount at this directory.
    pub fn device_at(&self, directory: &Path) -> Option<u32> {
        self.at(directory).map(Mount::device)
    }

    /// Returns true if `directory` is a bind of the same path in the file system that is now mounted at `mount`.
    pub fn is_bound(&self, directory: &Path, mount: &Path) -> bool {
        self.at(directory)
            .zip(self.at(mount))
            .is_some_and(|(bind, whole)| bind.device() == whole.device() && bind.root == directory)
    }
}

/// Returns the path as it appears in the kernel's mount table. Symbolic links are resolved in the parent only, so the
/// last component is not accessed.
pub fn resolve_parent(path: &Path) -> PathBuf {
    let parent = path.parent().and_then(|parent| parent.canonicalize().ok());
    parent
        .zip(path.file_name())
        .map_or_else(|| path.to_owned(), |(parent, name)| parent.join(name))
}

/// Detaches each bind whose file system has ended, which makes the local directory visible again. A mount counts as a
/// bind if its mount point equals its path within the file system, or is one of `directories`.
pub fn detach_dead(directories: &[PathBuf]) -> io::Result<()> {
    for Mount { root, point, .. } in Mounts::read()?.0 {
        if directories.iter().chain([&root]).any(|it| resolve_parent(it) == point) && is_dead(&point) {
            detach(&point)?;
        }
    }
    Ok(())
}

/// Detaches all mounts of Holdfast's file system at this directory. Their jobs of `holdfast if-active` are killed first,
/// because they would go on with the local directory.
pub fn detach(directory: &Path) -> io::Result<()> {
    let point = resolve_parent(directory);
    let device = || io::Result::Ok(Mounts::read()?.device_at(&point));
    while let Some(bound) = device()? {
        holdfast_system::jobs::end(bound);
        // vip-agent and the daemon both detach binds, so an error counts only if the bind is still there.
        if let Err(error) = unmount(&point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)
            && device()?.is_some()
        {
            return Err(error.into());
        }
    }
    Ok(())
}

/// Returns the file next to the daemon's socket, or to vip-agent's directory, that lists the mount and the binds.
fn list_file(neighbour: &Path) -> PathBuf {
    neighbour.with_extension("directories")
}

/// Publishes the mount and the binds, so that a user who can read neither the configuration nor the status can tell
/// whether this node has the PBX's data. `None` means that the cluster has no PBX.
pub fn write_list(agent_directory: &Path, directories: Option<&[PathBuf]>) -> io::Result<()> {
    let lines = directories.into_iter().flatten();
    let text = String::from_iter(lines.map(|directory| format!("{}\n", directory.display())));
    let file = list_file(agent_directory);
    if std::fs::read_to_string(&file).unwrap_or_default() == text {
        return Ok(());
    }
    crate::atomic_file::write(&file, text.as_bytes(), 0o644)
}

/// Returns the mount and the binds of `write_list`, if there are any.
pub fn read_list(socket: &Path) -> Option<(PathBuf, Vec<PathBuf>)> {
    let text = std::fs::read_to_string(list_file(socket)).ok()?;
    let mut lines = text.lines().map(PathBuf::from);
    Some((lines.next()?, lines.collect()))
}

/// Returns true if the path is on a FUSE file system that has ended.
pub fn is_dead(point: &Path) -> bool {
    let ((answer, answered), point) = (mpsc::channel(), point.to_owned());
    std::thread::spawn(move || answer.send(rustix::fs::statfs(&point).map(drop)));
    matches!(
        answered.recv_timeout(ANSWER_WITHIN),
        Ok(Err(Errno::NOTCONN | Errno::CONNABORTED))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_uppermost_bind_of_the_present_mount_counts() {
        let is_bound = |binds: &str| {
            let table = format!("30 1 0:50 / /srv/my\\040data rw shared:7 - fuseblk.holdfast holdfast rw\n{binds}");
            Mounts::of(mounts::parse(table.as_bytes())).is_bound(Path::new("/etc/pbx"), Path::new("/srv/my data"))
        };
        let bind = "31 1 0:50 /etc/pbx /etc/pbx rw - fuseblk.holdfast holdfast rw\n";
        assert!(is_bound(bind));
        assert!(!is_bound(""));
        assert!(!is_bound(&bind.replace("0:50", "0:49")));
        assert!(!is_bound(&bind.replacen("/etc/pbx", "/other", 1)));
        assert!(!is_bound(&format!(
            "{bind}32 31 8:1 / /etc/pbx rw - ext4 /dev/sda1 rw\n"
        )));
    }
}
