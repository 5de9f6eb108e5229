//! Creates and ends a mount. This module calls mount(2) itself, because fuser up to 0.18 could unmount a newer mount on
//! the same path when an old daemon exited late.

use crate::backend::Backend;
use crate::cache::invalidation::Invalidator;
use crate::cache::kernel::Kernel;
use crate::cache::listings::Listings;
use crate::cache::open_files::OpenFiles;
use crate::cache::orphans::Orphans;
use crate::error::MountError;
use crate::lifecycle::connection;
use crate::lifecycle::guard::Guard;
use crate::lifecycle::loop_device::EmptyDevice;
use crate::lifecycle::mount_point;
use crate::lifecycle::mount_table::{self, ON_DEVICE, PLAIN, is_ours};
use crate::lifecycle::reach::{self, Reach};
use crate::lifecycle::session::{self, Ended};
use crate::lifecycle::standby::Standby;
use crate::linux::{self, Version};
use crate::options::Options;
use crate::read_pool::ReadPool;
use crate::readers::Readers;
use crate::recordings::{Keeping, Recordings};
use crate::requests::dispatcher::{self, Dispatcher};
use crate::requests::filesystem::ActiveFilesystem;
use crate::requests::seal::Seals;
use crate::requests::{reaper, stale_attributes};
use fuser::Filesystem;
use holdfast_storage::types::{BLOCK, MAX_WRITE};
use rustix::fs::{Mode, OFlags, open};
use rustix::mount::{MountFlags, mount};
use std::ffi::CString;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;
use tracing::{info, warn};

const SOURCE: &str = "holdfast";

/// The first Linux version that passes `sync` and `syncfs` to a FUSE mount on a block device. Older versions pass them
/// to no FUSE mount.
const PASSES_SYNC: Version = [6, 18, 0];

/// How long the FUSE threads may take to exit after the connection is aborted. One may be reading from a slow disk.
const THREADS_EXIT_WITHIN: Duration = Duration::from_secs(5);

/// The number of FUSE threads that stay free for changes while all the others read from the store.
const THREADS_FOR_CHANGES: usize = 2;

/// One thread is enough for a standby's mount, which serves only a short notice file.
const STANDBY_THREADS: usize = 1;

/// A running mount. Dropping it aborts and detaches the mount. `end` also waits for its threads.
pub struct Mounted {
    path: PathBuf,
    /// The connection's number in /sys/fs/fuse/connections.
    connection: u32,
    /// A descriptor of /dev/fuse for this connection. Polling it shows whether the connection is up.
    device: OwnedFd,
    /// Shows whether the FUSE threads have exited.
    ended: Arc<Ended>,
    /// Only the active node's mount has a read pool.
    read_pool: Option<Arc<ReadPool>>,
    recordings: Option<Arc<Recordings>>,
    guard: Option<Guard>,
    stopped: bool,
}

impl Mounted {
    /// Mounts the replicated file system on the active node.
    pub fn active<B: Backend>(path: &Path, backend: Arc<B>, options: Options) -> Result<Self, MountError> {
        // Build the state that the requests share first, because they can arrive as soon as the mount exists.
        let (invalidator, queues) = Invalidator::new();
        let (to_reaper, forgotten) = mpsc::channel();
        let (stale, changes) = mpsc::channel();
        let (alive, ended) = mpsc::channel();
        let session_failed = |source| MountError::Session {
            path: path.to_owned(),
            source,
        };
        let threads = options.readers + THREADS_FOR_CHANGES;
        let readers = Arc::new(Readers::new(threads));
        // Scans for orphans are one request deadline apart, so a later scan sees the outcome of a request that was
        // still unknown at the first one.
        let scan_interval = options.deadline;
        let open_files = Arc::new(OpenFiles::default());
        let read_pool = Arc::new(ReadPool::new(options.readers));
        let orphans = Arc::<Orphans>::default();
        let reaper = (Arc::clone(&orphans), to_reaper.clone());
        let recordings = Arc::new(Recordings::new(
            backend.clone(),
            Arc::clone(&open_files),
            reaper,
            &options,
        ));
        let backend = Arc::new(Keeping {
            inner: backend,
            recordings: Arc::clone(&recordings),
            read_pool: Arc::clone(&read_pool),
        });
        let seals =
            Seals::begin(Arc::clone(&backend), Arc::clone(&open_files), options.deadline).map_err(session_failed)?;
        let dispatcher = Arc::new(Dispatcher {
            backend,
            listings: Listings::new(),
            open_files,
            orphans,
            options,
            invalidator,
            punches: Arc::default(),
            forgotten: to_reaper,
            stale: stale_attributes::Pending::new(stale),
            last_written: Default::default(),
            kernel: Default::default(),
            seals,
            read_pool: Arc::clone(&read_pool),
            _alive: alive,
        });
        // The mount holds a PBX's data, which needs neither set-id programs nor device nodes.
        let flags = MountFlags::NOSUID | MountFlags::NODEV;
        let (mut mounted, kernel) = begin(
            path,
            ActiveFilesystem::new(Arc::clone(&dispatcher), Arc::clone(&readers)),
            flags,
            threads,
        )?;
        // From here on, an error drops `mounted`, which aborts and detaches the mount.
        mounted.read_pool = Some(read_pool);
        readers.mounted(mounted.device.try_clone().map_err(session_failed)?);
        // Start the guard before the threads that invalidate the kernel's cache. They can block in the kernel, and only
        // the guard releases them if the daemon is killed.
        mounted.guard = Some(Guard::of(mounted.connection).map_err(session_failed)?);
        let kernel = Arc::new(kernel);
        recordings.mounted(&kernel);
        dispatcher.kernel.get_or_init(|| Arc::downgrade(&kernel));
        mounted.recordings = Some(recordings);
        // These threads hold the dispatcher only weakly, so that it is dropped when the mount ends, which ends them
        // too.
        let weak = Arc::downgrade(&dispatcher);
        thread::Builder::new()
            .name("fuse-late".into())
            .spawn(move || dispatcher::watch_deadlines(&ended, &weak))
            .map_err(session_failed)?;
        queues.spawn_threads(&kernel).map_err(session_failed)?;
        let (weak, also) = (Arc::downgrade(&dispatcher), Arc::clone(&kernel));
        thread::Builder::new()
            .name("fuse-stale".into())
            .spawn(move || stale_attributes::serve(&changes, &also, &weak))
            .map_err(session_failed)?;
        let weak = Arc::downgrade(&dispatcher);
        thread::Builder::new()
            .name("fuse-orphans".into())
            .spawn(move || reaper::serve(&forgotten, &kernel, &weak, scan_interval))
            .map_err(session_failed)?;
        Ok(mounted)
    }

    /// Mounts the file system of a node that is not active. It refuses changes and has one file, which holds the text that
    /// `notice` returns. It reports the size and the free space of the volume that `store` is on.
    pub fn standby(
        path: &Path,
        store: &Path,
        notice: Arc<dyn Fn() -> String + Send + Sync>,
    ) -> Result<Self, MountError> {
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        Ok(begin(path, Standby::new(notice, store.to_owned()), flags, STANDBY_THREADS)?.0)
    }

    /// Releases all processes that are blocked on the mount, detaches it, and waits a few seconds for its threads.
    pub fn end(mut self) {
        self.stop();
        if !self.ended.wait(THREADS_EXIT_WITHIN) {
            warn!(path = %self.path.display(), "a FUSE thread is still busy {THREADS_EXIT_WITHIN:?} after the mount ended");
        }
    }

    /// Returns the interface to the recordings. Only the active node's mount has one.
    pub fn recordings(&self) -> Option<&Arc<Recordings>> {
        self.recordings.as_ref()
    }

    /// Returns the connection's number in /sys/fs/fuse/connections.
    pub fn connection(&self) -> u32 {
        self.connection
    }

    /// Returns false once any process has unmounted or aborted the mount, even if one of its threads is still busy.
    pub fn is_alive(&self) -> bool {
        !self.ended.get() && connection::is_up(&self.device)
    }

    /// Checks whether the mount path still leads to this mount. `is_alive` cannot tell, because a mount that was
    /// detached or covered by another stays alive while a file in it is open.
    pub fn reach(&self) -> Result<Reach, MountError> {
        let check = || Ok(reach::of(&mount_table::read()?, self.connection, &self.path));
        match check()? {
            // Check twice, because the table is not read atomically and a wrong result would end the active role.
            Reach::Lost => check(),
            reached @ Reach::Reached { .. } => Ok(reached),
        }
    }

    /// Aborts the connection and then detaches the mount. The abort comes first because it immediately releases
    /// processes in uninterruptible sleep, which detaching does not. It happens only once and only while the session is
    /// alive, because afterward the connection number may belong to another mount.
    fn stop(&mut self) {
        if std::mem::replace(&mut self.stopped, true) {
            return;
        }
        if self.is_alive()
            && let Err(error) = connection::abort(self.connection)
        {
            warn!(connection = self.connection, %error, "cannot abort the FUSE connection; forcing an unmount instead");
        }
        if let Some(read_pool) = &self.read_pool {
            read_pool.end();
        }
        // Another file system may have been mounted on the path in the meantime. That mount must stay.
        match mount_table::on(&self.path) {
            Ok(Some(entry)) if entry.device() == self.connection => {
                if let Err(error) = connection::detach(&self.path) {
                    warn!(path = %self.path.display(), %error, "cannot detach the mount");
                }
            }
            Ok(_) => {}
            Err(error) => {
                warn!(path = %self.path.display(), %error, "the aborted mount may remain; remove it with `umount -l`");
            }
        }
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Prepares the mount point and mounts `files` on it.
fn begin(
    path: &Path,
    files: impl Filesystem,
    flags: MountFlags,
    threads: usize,
) -> Result<(Mounted, Kernel), MountError> {
    begin_on(mount_point::prepare(path)?, files, flags, threads)
}

/// Mounts `files` on `path`, which must be an existing directory and contain no symbolic links.
pub(crate) fn begin_on(
    path: PathBuf,
    files: impl Filesystem,
    flags: MountFlags,
    threads: usize,
) -> Result<(Mounted, Kernel), MountError> {
    let device = open("/dev/fuse", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())
        .map_err(|source| MountError::Device { source: source.into() })?;
    mount_device(&device, &path, flags)?;
    // The mount's device number is the connection's number, which an abort needs.
    let Some(entry) = mount_table::on(&path)?.filter(is_ours) else {
        return Err(MountError::Vanished { path });
    };
    let connection = entry.device();
    connection::ensure_control(connection);
    // The session takes the descriptor, so `Mounted` and `Kernel` each get a duplicate first.
    let begun = device.try_clone().and_then(|for_kernel| {
        Ok((
            for_kernel.try_clone()?,
            for_kernel,
            session::serve(files, device, threads)?,
        ))
    });
    match begun {
        Ok((device, for_kernel, (ended, notifier))) => {
            connection::read_ahead(&entry);
            info!(path = %path.display(), connection, "mounted");
            Ok((
                Mounted {
                    path,
                    connection,
                    device,
                    ended,
                    read_pool: None,
                    recordings: None,
                    guard: None,
                    stopped: false,
                },
                Kernel::new(notifier, for_kernel),
            ))
        }
        Err(source) => {
            // No thread serves the mount, so it must be removed.
            let _ = connection::detach(&path);
            Err(MountError::Session { path, source })
        }
    }
}

/// Calls mount(2). Where the kernel supports it, a writable mount is put on an empty loop device, so that it receives
/// `sync` and `syncfs` (see `PASSES_SYNC`).
fn mount_device(device: &OwnedFd, path: &Path, flags: MountFlags) -> Result<(), MountError> {
    let data = format!(
        "fd={},rootmode=40000,user_id=0,group_id=0,default_permissions,allow_other,max_read={MAX_WRITE}",
        device.as_raw_fd()
    );
    let mount_as = |kind: &str, data: &str| {
        let data = CString::new(data).expect("no NUL in numbers and words");
        Ok(mount(SOURCE, path, kind, flags, data.as_c_str())?)
    };
    // A snapshot and a standby, whose mount is the one with `noexec`, have nothing to sync.
    if !flags.intersects(MountFlags::RDONLY | MountFlags::NOEXEC) && linux::running() >= PASSES_SYNC {
        let on_device = || mount_as(ON_DEVICE, &format!("{data},blksize={BLOCK}"));
        match EmptyDevice::new().and_then(|empty| empty.named(SOURCE, on_device)) {
            Ok(()) => return Ok(()),
            // Mount without the device, because this failure is no reason to leave the PBX without its files.
            Err(error) => warn!(
                %error,
                "mounting without a loop device, so `sync` and `syncfs` do not wait for the disks (`fsync` does); \
                 run `modprobe loop`, or give this container loop devices"
            ),
        }
    }
    mount_as(PLAIN, &data).map_err(|source| MountError::Mount {
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_storage::types::Ino;

    /// The reaper relies on this to decide when the data of a removed file may be freed.
    #[test]
    fn the_kernel_says_which_inodes_it_holds() {
        let path = std::env::temp_dir().join(format!("holdfast-holds-{}", std::process::id()));
        let standby = Standby::new(Arc::new(|| String::from("not active here\n")), "/".into());
        let (mounted, kernel) = begin(&path, standby, MountFlags::RDONLY, STANDBY_THREADS).unwrap();
        assert!(kernel.holds(Ino(1)).unwrap(), "the root of the mount");
        assert!(!kernel.holds(Ino(4711)).unwrap(), "what it was never told of");
        mounted.end();
        mount_point::unseal(&path).unwrap();
        std::fs::remove_dir(&path).unwrap();
    }
}
