//! Keeps two imports or restores out of one directory.
//!
//! The lock is on a file of root's, because any user who can read a directory can lock that.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;

use holdfast_beneath::RootedPath;
use rustix::fs::{FlockOperation, OFlags, flock};

const LOCKS: &str = "/run/holdfast-locks";

/// Returns `None` if another process has the lock. It lasts until the file is closed.
pub(crate) fn take(directory: &RootedPath) -> io::Result<Option<File>> {
    let (locks, found) = (RootedPath::anywhere(LOCKS.as_ref())?, directory.metadata()?);
    locks.create_directory()?;
    let file = locks
        .join(format!("{}-{}", found.dev(), found.ino()))
        .open_file(OFlags::RDWR | OFlags::CREATE)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
        locked => Ok(locked.map(|()| Some(file))?),
    }
}
