//! Protects a store from a second process, and from the unfinished writes of a killed process.
//!
//! The kernel closes a killed process's descriptors without waiting for its io_uring requests, so such a write could
//! land after a successor has taken the file `lock`. The owner therefore also locks the store's directory and registers
//! that descriptor with each of its rings. The kernel keeps it open until their last request has completed.

use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{FlockOperation, flock};
use rustix::io::retry_on_intr;
use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The directories that this process has locked.
pub(super) struct Locked {
    /// The number of locks taken so far. A ring uses it to detect that a new directory must be registered.
    pub(super) generation: u64,
    pub(super) directories: Vec<Arc<File>>,
}

pub(super) fn locked() -> MutexGuard<'static, Locked> {
    static LOCKED: Mutex<Locked> = Mutex::new(Locked {
        generation: 0,
        directories: Vec::new(),
    });
    LOCKED.lock()
}

/// Exclusive use of a store. Drop it only after all I/O has ended.
#[derive(Debug)]
pub struct StoreLock {
    _file: File,
    directory: Arc<File>,
}

impl StoreLock {
    /// Locks the store. Fails with `WouldBlock` if a running process has the lock. If the previous owner has died,
    /// waits until its writes have completed.
    pub fn acquire(store: &Path) -> io::Result<Self> {
        let path = store.join("lock");
        let file = match OpenOptions::new().create(true).truncate(false).write(true).open(&path) {
            // An export may have to read a volume that the kernel has made read-only after an error.
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => File::open(&path)?,
            file => file?,
        };
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        let directory = Arc::new(File::open(store)?);
        if flock(&directory, FlockOperation::NonBlockingLockExclusive).is_err() {
            tracing::info!(store = %store.display(), "waiting for the disk to finish the previous process's writes");
            retry_on_intr(|| flock(&directory, FlockOperation::LockExclusive))?;
        }
        let mut locked = locked();
        locked.generation += 1;
        locked.directories.push(directory.clone());
        Ok(Self { _file: file, directory })
    }
}

impl Drop for StoreLock {
    fn drop(&mut self) {
        locked()
            .directories
            .retain(|other| !Arc::ptr_eq(other, &self.directory));
        // Closing would not be enough, because idle rings still refer to the descriptor.
        let _ = flock(&self.directory, FlockOperation::Unlock);
    }
}
