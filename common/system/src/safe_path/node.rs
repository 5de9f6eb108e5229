//! Reads and changes the attributes of one inode of any type.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::{AsFd, AsRawFd as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use rustix::fs::{AtFlags, CWD, Gid, Mode, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

/// This is the kernel's limit for a value, and for the list of names.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// An inode, held by an `O_PATH` descriptor. If it is a link, every call concerns the link itself.
pub struct Node(pub(crate) File);

/// Most calls refuse an `O_PATH` descriptor. This path leads to the descriptor's inode, and no further.
pub fn path_of(descriptor: &impl AsFd) -> PathBuf {
    format!("/proc/self/fd/{}", descriptor.as_fd().as_raw_fd()).into()
}

impl Node {
    pub fn metadata(&self) -> io::Result<Metadata> {
        self.0.metadata()
    }

    /// Opens the inode for reading. The caller must have checked that it is a regular file.
    pub fn open(&self) -> io::Result<File> {
        File::open(path_of(&self.0))
    }

    pub fn read_link(&self) -> io::Result<Vec<u8>> {
        Ok(rustix::fs::readlinkat(&self.0, "", Vec::new())?.into_bytes())
    }

    pub fn set_owner(&self, uid: u32, gid: u32) -> io::Result<()> {
        let (uid, gid) = (Uid::from_raw(uid), Gid::from_raw(gid));
        Ok(rustix::fs::chownat(
            &self.0,
            "",
            Some(uid),
            Some(gid),
            AtFlags::EMPTY_PATH,
        )?)
    }

    /// Ignores the bits of the file type. It fails for a link.
    pub fn set_mode(&self, mode: u32) -> io::Result<()> {
        Ok(rustix::fs::chmod(path_of(&self.0), Mode::from_raw_mode(mode & 0o7777))?)
    }

    pub fn set_times(&self, times: &Timestamps) -> io::Result<()> {
        Ok(rustix::fs::utimensat(CWD, path_of(&self.0), times, AtFlags::empty())?)
    }

    /// Returns `None` if the inode lacks this extended attribute.
    pub fn attribute(&self, name: impl AsRef<OsStr>) -> io::Result<Option<Vec<u8>>> {
        let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
        match rustix::fs::getxattr(path_of(&self.0), name.as_ref(), &mut value[..]) {
            Err(Errno::NODATA) => Ok(None),
            len => Ok(Some(value[..len?].to_vec())),
        }
    }

    /// Returns nothing on a file system without extended attributes.
    pub fn attribute_names(&self) -> io::Result<Vec<std::ffi::OsString>> {
        let mut names = vec![0; ATTRIBUTE_BYTES_MAX];
        let len = match rustix::fs::listxattr(path_of(&self.0), &mut names[..]) {
            Err(Errno::OPNOTSUPP) => 0,
            len => len?,
        };
        let names = names[..len].split(|byte| *byte == 0).filter(|name| !name.is_empty());
        Ok(names.map(|name| OsStr::from_bytes(name).to_owned()).collect())
    }

    pub fn set_attribute(&self, name: impl AsRef<OsStr>, value: &[u8]) -> io::Result<()> {
        Ok(rustix::fs::setxattr(
            path_of(&self.0),
            name.as_ref(),
            value,
            XattrFlags::empty(),
        )?)
    }

    pub fn remove_attribute(&self, name: impl AsRef<OsStr>) -> io::Result<()> {
        Ok(rustix::fs::removexattr(path_of(&self.0), name.as_ref())?)
    }
}
