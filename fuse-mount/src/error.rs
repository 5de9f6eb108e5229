//! The errors that prevent mounting.

use std::io;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum MountError {
    #[error("{attempt} the mount point {}", path.display())]
    Point {
        attempt: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },

    #[error("the mount point {} is not a directory; move it away or change `mount.path`", path.display())]
    NotDirectory { path: PathBuf },

    #[error(
        "the mount point {} is not empty (it contains {entry}), and the mount would hide its contents; move them \
         away or change `mount.path`",
        path.display()
    )]
    NotEmpty { path: PathBuf, entry: String },

    #[error("{} is in use: {by}; unmount it or change `mount.path`", path.display())]
    InUse { path: PathBuf, by: String },

    #[error("cannot remove the stale mount at {}; try `umount -l {}`", path.display(), path.display())]
    Dead {
        path: PathBuf,
        #[source]
        source: io::Error,
    },

    #[error("reading /proc/self/mountinfo")]
    Table {
        #[source]
        source: io::Error,
    },

    #[error("cannot open /dev/fuse; load the kernel module with `modprobe fuse` and run as root")]
    Device {
        #[source]
        source: io::Error,
    },

    #[error("cannot mount {}; see `dmesg` (in a container, mounting requires CAP_SYS_ADMIN)", path.display())]
    Mount {
        path: PathBuf,
        #[source]
        source: io::Error,
    },

    #[error("{} was mounted but is not in /proc/self/mountinfo; check whether another program unmounts it", path.display())]
    Vanished { path: PathBuf },

    #[error("starting the FUSE session for {}", path.display())]
    Session {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}
