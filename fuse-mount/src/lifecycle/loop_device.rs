//! Creates the empty loop device on which the active node's file system is mounted. The kernel passes `sync` and
//! `syncfs` only to a FUSE file system that has a block device (`docs/internals/adr/0019-sync.md`). The device is never
//! read or written.

use linux_raw_sys::loop_device::{LO_FLAGS_AUTOCLEAR, LOOP_CONFIGURE, LOOP_CTL_GET_FREE, loop_config};
use rustix::fs::{MemfdFlags, memfd_create, symlinkat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use rustix::process::fchdir;
use rustix::thread::{UnshareFlags, unshare_unsafe};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::thread;

/// The number of attempts to get a loop device. Another program may take or remove a free device after the kernel has
/// named it and before it is configured here.
const ATTEMPTS: usize = 16;

/// A loop device of length zero. The kernel frees it once this value and the mount on it are gone, even after a crash.
pub(crate) struct EmptyDevice {
    path: String,
    _open: File,
}

impl EmptyDevice {
    pub(crate) fn new() -> io::Result<Self> {
        let control = open("/dev/loop-control")?;
        let backing = memfd_create("holdfast", MemfdFlags::CLOEXEC)?;
        let attempt = || {
            // SAFETY: This ioctl takes no argument.
            let number = checked(unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE as libc::Ioctl) })?;
            let path = format!("/dev/loop{number}");
            let device = open(&path)?;
            configure(&device, &backing)?;
            Ok(Self { path, _open: device })
        };
        (1..ATTEMPTS).fold(attempt(), |made, _| made.or_else(|_| attempt()))
    }

    /// Calls `mount` in a working directory in which `name` is a symbolic link to this device. The mount table then
    /// shows `name` as the source. With a path in /dev, systemd would tie the mount's lifetime to that of the device.
    pub(crate) fn named(&self, name: &str, mount: impl FnOnce() -> io::Result<()> + Send) -> io::Result<()> {
        let tmpfs = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_create(&tmpfs)?;
        // This tmpfs is not attached to any path, so it disappears when its descriptor is closed.
        let directory = fsmount(&tmpfs, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
        symlinkat(&self.path, &directory, name)?;
        let in_directory = || {
            // SAFETY: `CLONE_FS` gives this thread its own working directory. The descriptor table stays shared.
            unsafe { unshare_unsafe(UnshareFlags::FS) }?;
            fchdir(&directory)?;
            mount()
        };
        thread::scope(|scope| {
            let thread = thread::Builder::new().spawn_scoped(scope, in_directory)?;
            thread.join().expect("system calls don't panic")
        })
    }
}

fn open(path: &str) -> io::Result<File> {
    let opened = File::options().read(true).write(true).open(path);
    opened.map_err(|error| io::Error::new(error.kind(), format!("opening {path}: {error}")))
}

fn configure(device: &File, backing: &OwnedFd) -> io::Result<()> {
    // SAFETY: `loop_config` consists of integers, and zero is the kernel's default for each.
    let mut config: loop_config = unsafe { std::mem::zeroed() };
    config.fd = backing.as_raw_fd().cast_unsigned();
    config.info.lo_flags = LO_FLAGS_AUTOCLEAR as u32;
    // SAFETY: This ioctl reads one `loop_config`, which outlives the call.
    checked(unsafe { libc::ioctl(device.as_raw_fd(), LOOP_CONFIGURE as libc::Ioctl, &raw const config) }).map(drop)
}

fn checked(returned: libc::c_int) -> io::Result<libc::c_int> {
    if returned < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(returned)
}
