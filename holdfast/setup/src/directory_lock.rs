//! Keeps two imports or restores from working in the same directory at once.
//!
//! The lock is on a separate file that belongs to root. A lock on the directory itself could be taken by any user who
//! can read it.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;

use holdfast_system::safe_path::RootedPath;
use rustix::fs::{FlockOperation, OFlags, flock};

const LOCKS: &str = "/run/holdfast-locks";

/// Locks the directory until the returned file is closed. Returns `None` if another process has the lock.
pub fn take(directory: &RootedPath) -> io::Result<Option<File>> {
    let locks = RootedPath::anywhere(LOCKS.as_ref())?;
    let found = directory.metadata()?;
    locks.create_directory()?;
    let file = locks
        .join(format!("{}-{}", found.dev(), found.ino()))
        .open_file(OFlags::RDWR | OFlags::CREATE)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
        locked => Ok(locked.map(|()| Some(file))?),
    }
}
