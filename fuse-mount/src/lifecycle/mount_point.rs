//! Prepares and protects the mount point. The underlying directory is kept empty, with mode 0 and the immutable flag,
//! so that nothing can write to it while nothing is mounted. Where the file system lacks that flag, root still can.
//!
//! `unseal` removes this protection. It is unrelated to the seal of a recording.

use crate::error::MountError;
use crate::lifecycle::connection;
use crate::lifecycle::mount_table::{self, is_ours};
use rustix::fs::{IFlags, Mode, OFlags, fchmod, fstat, ioctl_getflags, ioctl_setflags, open, statfs};
use rustix::io::Errno;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;
use std::{fs, io};
use tracing::{info, warn};

/// How long an existing mount may take to answer a probe.
const PROBE: Duration = Duration::from_secs(2);

/// Prepares the directory for mounting. Returns its path without symbolic links, as the kernel's mount table shows it.
pub(crate) fn prepare(path: &Path) -> Result<PathBuf, MountError> {
    let path = resolve(path)?;
    remove_dead(&path)?;
    ensure_empty_directory(&path)?;
    protect(&path)?;
    Ok(path)
}

/// The file system that is mounted on a directory.
pub enum Occupant {
    Holdfast,
    Other { source: String, kind: String },
}

/// Returns the file system that is mounted on `path`, which must have no symbolic links. This reads only the kernel's
/// mount table, so it works even if the mount hangs.
pub fn occupant(path: &Path) -> Option<Occupant> {
    let entry = mount_table::on(path).ok()??;
    Some(if is_ours(&entry) {
        Occupant::Holdfast
    } else {
        Occupant::Other {
            source: entry.source,
            kind: entry.kind,
        }
    })
}

/// Removes the immutable flag from a former mount point and sets its mode to 755, so that it can be used or removed.
/// Nothing may be mounted on it.
pub fn unseal(path: &Path) -> io::Result<()> {
    let dir = open_dir(path)?;
    if let Ok(flags) = ioctl_getflags(&dir)
        && flags.contains(IFlags::IMMUTABLE)
    {
        ioctl_setflags(&dir, flags - IFlags::IMMUTABLE)?;
    }
    Ok(fchmod(&dir, Mode::from_raw_mode(0o755))?)
}

/// Makes the path absolute, and creates and resolves its parent directory. The mount point itself is not accessed,
/// because a stale mount on it would make every access fail.
fn resolve(path: &Path) -> Result<PathBuf, MountError> {
    let failed = |attempt| failed_at(path, attempt);
    let path = std::path::absolute(path).map_err(failed("finding"))?;
    let Some((parent, name)) = path.parent().zip(path.file_name()) else {
        return Err(MountError::NotDirectory { path });
    };
    fs::create_dir_all(parent).map_err(failed("creating the parent directory of"))?;
    let parent = fs::canonicalize(parent).map_err(failed("resolving the parent directory of"))?;
    Ok(parent.join(name))
}

/// Removes the stale mounts that crashed daemons left on `path`. Such a mount fails every request. Any other mount on
/// the path is an error.
pub(crate) fn remove_dead(path: &Path) -> Result<(), MountError> {
    while let Some(entry) = mount_table::on(path)? {
        let used = |by: String| MountError::InUse {
            path: path.to_owned(),
            by,
        };
        if !is_ours(&entry) {
            return Err(used(format!("{} ({}) is mounted there", entry.source, entry.kind)));
        }
        match probe(path) {
            Some(Err(Errno::NOTCONN | Errno::CONNABORTED)) => {}
            Some(_) => return Err(used("another Holdfast daemon serves a mount there".into())),
            None => {
                let text =
                    format!("the Holdfast mount there has not answered for {PROBE:?} (its daemon may be suspended)");
                return Err(used(text));
            }
        }
        info!(path = %path.display(), "removing the stale mount of an earlier daemon");
        // Ignore a failure. The connection may already be aborted, and only the detach must succeed.
        let _ = connection::abort(entry.device());
        connection::detach(path).map_err(|source| MountError::Dead {
            path: path.to_owned(),
            source,
        })?;
    }
    Ok(())
}

/// Calls `statfs` on the path, and returns `None` after a timeout. The call runs on its own thread, because it blocks
/// forever if the mount's daemon hangs.
fn probe(path: &Path) -> Option<Result<(), Errno>> {
    let (answer, answered) = mpsc::channel();
    let path = path.to_owned();
    thread::spawn(move || answer.send(statfs(&path).map(drop)));
    answered.recv_timeout(PROBE).ok()
}

/// Creates the directory if it is missing. Fails if the path is anything but an empty directory.
fn ensure_empty_directory(path: &Path) -> Result<(), MountError> {
    let failed = |attempt| failed_at(path, attempt);
    match fs::symlink_metadata(path) {
        Ok(found) if !found.is_dir() => return Err(MountError::NotDirectory { path: path.to_owned() }),
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => fs::create_dir(path).map_err(failed("creating"))?,
        Err(error) => return Err(failed("finding")(error)),
    }
    match fs::read_dir(path).map_err(failed("reading"))?.next() {
        None => Ok(()),
        Some(Ok(entry)) => Err(MountError::NotEmpty {
            path: path.to_owned(),
            entry: holdfast_system::escape::path(entry.file_name()),
        }),
        Some(Err(error)) => Err(failed("reading")(error)),
    }
}

fn failed_at(path: &Path, attempt: &'static str) -> impl FnOnce(io::Error) -> MountError + use<> {
    let path = path.to_owned();
    move |source| MountError::Point { attempt, path, source }
}

fn open_dir(path: &Path) -> rustix::io::Result<OwnedFd> {
    open(
        path,
        OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC,
        Mode::empty(),
    )
}

/// Protects the mount point. Mode 0 keeps users out, and the immutable flag keeps root from writing too.
fn protect(path: &Path) -> Result<(), MountError> {
    let failed = |source: Errno| failed_at(path, "closing")(source.into());
    let dir = open_dir(path).map_err(failed)?;
    let flags = ioctl_getflags(&dir);
    let has_permissions = fstat(&dir).map_err(failed)?.st_mode & 0o7777 != 0;
    if has_permissions {
        // An operator may have made the directory immutable. The mode cannot be changed until that flag is cleared.
        if let Ok(flags) = flags
            && flags.contains(IFlags::IMMUTABLE)
        {
            ioctl_setflags(&dir, flags - IFlags::IMMUTABLE).map_err(failed)?;
        }
        fchmod(&dir, Mode::empty()).map_err(failed)?;
    }
    if let Err(error) = flags.and_then(|flags| ioctl_setflags(&dir, flags | IFlags::IMMUTABLE)) {
        warn!(
            path = %path.display(), %error,
            "this file system cannot make the mount point immutable, so root can write into it while nothing is \
             mounted"
        );
    }
    Ok(())
}
