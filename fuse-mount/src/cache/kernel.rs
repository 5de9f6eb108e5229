//! Sends the notifications that invalidate or probe the kernel's caches.
//!
//! The kernel may wait for locks that running requests hold. So a thread that serves requests may send one only where a
//! comment explains why it cannot wait.

use fuser::{INodeNo, Notifier};
use holdfast_storage::types::Ino;
use rustix::io::{Errno, write};
use std::ffi::OsStr;
use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;

/// `FUSE_NOTIFY_INVAL_INODE` from the kernel's `include/uapi/linux/fuse.h`.
const INVAL_INODE: i32 = 2;
const INVAL_INODE_LEN: usize = 40;
/// The offset that makes an invalidation leave all pages cached.
const NO_PAGES: i64 = -1;

/// The kernel's side of one mount.
pub(crate) struct Kernel {
    notifier: Notifier,
    device: OwnedFd,
}

impl Kernel {
    pub(crate) fn new(notifier: Notifier, device: OwnedFd) -> Self {
        Self { notifier, device }
    }

    /// Makes the kernel query this name and its directory again.
    pub(crate) fn invalidate_name(&self, parent: Ino, name: &OsStr) -> io::Result<()> {
        self.notifier.inval_entry(INodeNo(parent.0), name)
    }

    /// Makes the kernel write back what mappings changed in these pages, and then query the pages and the inode's
    /// attributes again. An empty range invalidates only the attributes.
    pub(crate) fn invalidate_pages(&self, ino: Ino, range: &Range<u64>) -> io::Result<()> {
        let [offset, len] =
            [range.start, range.end - range.start].map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
        let offset = if range.is_empty() { NO_PAGES } else { offset };
        self.notifier.inval_inode(INodeNo(ino.0), offset, len)
    }

    /// Makes the kernel query the attributes again, and ignore those in the replies to its earlier requests. This waits
    /// for no request, so any thread may call it for an inode that a running request keeps in memory.
    pub(crate) fn invalidate_attributes(&self, ino: Ino) -> io::Result<()> {
        self.holds(ino).map(drop)
    }

    /// Returns true if the kernel has this inode in memory. The probe invalidates the attributes, and is written
    /// directly to the device because fuser hides its result.
    pub(crate) fn holds(&self, ino: Ino) -> io::Result<bool> {
        match write(&self.device, &inval_attributes(ino)) {
            Ok(_) => Ok(true),
            Err(Errno::NOENT) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

/// Encodes `fuse_out_header` and `fuse_notify_inval_inode_out`. The negative offset leaves the pages cached.
fn inval_attributes(ino: Ino) -> [u8; INVAL_INODE_LEN] {
    let mut message = [0; INVAL_INODE_LEN];
    message[0..4].copy_from_slice(&(INVAL_INODE_LEN as u32).to_ne_bytes());
    message[4..8].copy_from_slice(&INVAL_INODE.to_ne_bytes());
    message[16..24].copy_from_slice(&ino.0.to_ne_bytes());
    message[24..32].copy_from_slice(&NO_PAGES.to_ne_bytes());
    message
}
