//! Controls the kernel's FUSE connection of a mount. Aborting the connection immediately releases all processes that
//! are blocked on the mount. Unmounting alone does not.

use crate::lifecycle::mount_table::{self, Entry};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::Path;
use tracing::{debug, warn};

const CONTROL: &str = "/sys/fs/fuse/connections";

/// Mounts the FUSE control file system if it is missing, so that connections can be aborted by number. systemd mounts
/// it, but small systems and containers may not.
pub(crate) fn ensure_control(number: u32) {
    let ours = Path::new(CONTROL).join(number.to_string());
    if ours.exists() {
        return;
    }
    if let Err(error) = mount("fusectl", CONTROL, "fusectl", MountFlags::empty(), None) {
        warn!(%error, "cannot mount {CONTROL}; programs that hang on the mount can only be released with `umount -f`");
    }
}

/// The kernel reads ahead 128 KiB by default; at that size the FUSE round trip dominates. With several requests of 1
/// MiB in flight, one thread verifies checksums while others wait for the disk.
const READ_AHEAD_KIB: u32 = 4096;

/// Raises the mount's read-ahead size. In a container the setting may be read-only, which only makes reads slower.
pub(crate) fn read_ahead(Entry { major, minor, .. }: &Entry) {
    let suffix = if *major == 0 { "" } else { "-fuseblk" };
    let path = format!("/sys/class/bdi/{major}:{minor}{suffix}/read_ahead_kb");
    if let Err(error) = fs::write(&path, READ_AHEAD_KIB.to_string()) {
        debug!(path, %error, "cannot raise the read-ahead size; the kernel's default stays in effect");
    }
}

/// Returns false once the connection has been aborted or the mount is completely gone. Polling the device shows this
/// even while a thread is still reading from it.
pub(crate) fn is_up(device: &OwnedFd) -> bool {
    let mut polled = [PollFd::new(device, PollFlags::empty())];
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    match poll(&mut polled, Some(&at_once)) {
        Ok(_) => !polled[0].revents().contains(PollFlags::ERR),
        // Only a signal makes this call fail. The next check gives the answer.
        Err(_) => true,
    }
}

/// Aborts the connection. All pending requests fail immediately, and so do all later ones.
pub(crate) fn abort(number: u32) -> io::Result<()> {
    abort_file(number)?.write_all(b"1")
}

/// Opens the connection's `abort` file. A write to it aborts this connection, and never a later one that reuses the
/// number.
pub(crate) fn abort_file(number: u32) -> io::Result<File> {
    File::options().write(true).open(format!("{CONTROL}/{number}/abort"))
}

/// Detaches the mount from its path. `MNT_FORCE` also aborts the connection, in case the FUSE control file system is
/// missing. The mount's jobs of `holdfast if-active` are killed first, because they would go on with an empty directory.
pub(crate) fn detach(path: &Path) -> io::Result<()> {
    if let Ok(Some(entry)) = mount_table::on(path)
        && let processes @ 1.. = holdfast_system::jobs::end(entry.device())
    {
        warn!(
            processes,
            "killed the jobs of `holdfast if-active`, because the mount has ended"
        );
    }
    Ok(unmount(
        path,
        UnmountFlags::FORCE | UnmountFlags::DETACH | UnmountFlags::NOFOLLOW,
    )?)
}
