//! The one call that opens files, which follows no link.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

pub(crate) fn open_at(
    directory: impl AsFd,
    path: &Path,
    flags: OFlags,
    mode: u32,
    how: ResolveFlags,
) -> io::Result<File> {
    let (flags, mode) = (flags | OFlags::CLOEXEC, Mode::from_raw_mode(mode));
    match rustix::fs::openat2(directory, path, flags, mode, how | ResolveFlags::NO_SYMLINKS) {
        Err(Errno::LOOP) => Err(io::Error::new(
            ErrorKind::InvalidInput,
            "a symbolic link is in the way, and Holdfast does not follow it; replace it with what it points to",
        )),
        opened => Ok(opened?.into()),
    }
}

/// Opens a directory by an absolute path that has no links.
pub(crate) fn open_resolved(path: &Path) -> io::Result<File> {
    open_at(CWD, path, OFlags::PATH | OFlags::DIRECTORY, 0, ResolveFlags::empty())
}
