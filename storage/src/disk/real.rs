//! The real disk: a directory of ordinary files, accessed through system calls.
//!
//! A call that fails for lack of descriptors or memory waits and is retried. Other errors are returned unchanged. A
//! failed sync is never retried: the page cache may then hold data that is not on the disk, so the caller stops
//! writing.

use super::io::{Completed, Io};
use super::resources::{self, retry};
use super::ring::Queue;
use super::{Disk, DiskFile, OpenHow, Space};
use crate::types::BLOCK;
use rustix::fs::{AtFlags, FallocateFlags};
use rustix::io::{Errno, ReadWriteFlags};
use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A store's directory on the real disk. Clones refer to the same directory.
#[derive(Clone, Debug)]
pub struct RealDisk {
    root: Arc<Root>,
}

#[derive(Debug)]
struct Root {
    path: PathBuf,
    directory: File,
    is_writable: bool,
}

#[derive(Debug)]
pub struct RealFile {
    file: File,
    is_direct: bool,
}

impl RealDisk {
    /// Opens the directory `root`, which must exist.
    pub fn open(root: &Path) -> io::Result<Self> {
        let is_writable = true;
        Self::open_as(root, is_writable)
    }

    /// Works like `open`, but files are opened only for reading, so the volume may be mounted read-only.
    pub fn open_read_only(root: &Path) -> io::Result<Self> {
        let is_writable = false;
        Self::open_as(root, is_writable)
    }

    fn open_as(root: &Path, is_writable: bool) -> io::Result<Self> {
        let directory = File::open(root)?;
        if !directory.metadata()?.is_dir() {
            return Err(io::Error::from(io::ErrorKind::NotADirectory));
        }
        Ok(Self {
            root: Arc::new(Root {
                path: root.to_owned(),
                directory,
                is_writable,
            }),
        })
    }

    fn at(&self, path: &str) -> PathBuf {
        self.root.path.join(path)
    }
}

impl Disk for RealDisk {
    type File = RealFile;

    fn run(
        &self,
        depth: usize,
        requests: impl Iterator<Item = Io<RealFile>>,
    ) -> impl Iterator<Item = Completed<RealFile>> {
        Queue::start(depth, requests)
    }

    fn open(&self, path: &str, how: OpenHow) -> io::Result<RealFile> {
        let flags = if how.direct { libc::O_DIRECT } else { 0 };
        let mut options = OpenOptions::new();
        options
            .read(true)
            .write(self.root.is_writable)
            .create(how.create)
            .truncate(false)
            .mode(0o600)
            .custom_flags(flags);
        Ok(RealFile {
            file: retry(|| options.open(self.at(path)))?,
            is_direct: how.direct,
        })
    }

    fn allocated(&self, path: &str) -> io::Result<u64> {
        match rustix::fs::statat(&self.root.directory, path, AtFlags::empty()) {
            Ok(stat) => Ok(stat.st_blocks as u64 * 512),
            Err(Errno::NOENT) => Ok(0),
            Err(error) => Err(error.into()),
        }
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        retry(|| std::fs::remove_file(self.at(path)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        retry(|| std::fs::rename(self.at(from), self.at(to)))
    }

    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        retry(|| std::fs::hard_link(self.at(from), self.at(to)))
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        let path = self.at(path);
        match retry(|| std::fs::DirBuilder::new().mode(0o700).create(&path)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
            made => made,
        }
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        let name = |entry: io::Result<std::fs::DirEntry>| {
            let name = entry?.file_name().into_string();
            name.map_err(|name| {
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("{name:?} is not a valid file name in a store"),
                )
            })
        };
        retry(|| std::fs::read_dir(self.at(path)))?.map(name).collect()
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        retry(|| File::open(self.at(path)))?.sync_all()
    }

    fn sync_all(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(&self.root.directory)?)
    }

    fn descriptor_limit(&self) -> u64 {
        resources::descriptor_limit()
    }

    fn space(&self) -> io::Result<Space> {
        let stat = rustix::fs::fstatvfs(&self.root.directory)?;
        // A file system that allocates inodes dynamically reports a total of 0.
        let no_limit = stat.f_files == 0;
        // Blocks that the file system reserves are neither used nor available, and `df` leaves them out of `Use%` too.
        let reserved = stat.f_bfree.saturating_sub(stat.f_bavail);
        Ok(Space {
            free: stat.f_bavail * stat.f_frsize,
            total: stat.f_blocks.saturating_sub(reserved) * stat.f_frsize,
            free_files: if no_limit { u64::MAX } else { stat.f_favail },
            files: if no_limit { u64::MAX } else { stat.f_files },
        })
    }
}

impl AsRawFd for RealFile {
    fn as_raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}

impl RealFile {
    /// Returns true if a read that returned `len` bytes has reached the end of the file. A direct read ends in the
    /// middle of a block only at the end of the file. Such a read must not be continued, because the file may have
    /// grown and the offset is no longer aligned.
    pub(super) fn is_end(&self, len: usize) -> bool {
        len == 0 || (self.is_direct && !(len as u64).is_multiple_of(BLOCK))
    }

    fn allocate(&self, mode: FallocateFlags, offset: u64, len: u64) -> io::Result<()> {
        // The kernel rejects an empty range, so treat it as nothing to do.
        if len == 0 {
            return Ok(());
        }
        retry(|| rustix::fs::fallocate(&self.file, mode, offset, len))
    }
}

impl DiskFile for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < buffer.len() {
            let len = retry(|| self.file.read_at(&mut buffer[done..], offset + done as u64))?;
            done += len;
            if self.is_end(len) {
                break;
            }
        }
        Ok(done)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        retry(|| self.file.write_all_at(data, offset))
    }

    fn write_synced(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let mut done = 0;
        while done < data.len() {
            let rest = [IoSlice::new(&data[done..])];
            // Unlike a bare sync, this may be repeated, because it writes the data again.
            match retry(|| rustix::io::pwritev2(&self.file, &rest, offset + done as u64, ReadWriteFlags::DSYNC)) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => done += count,
                // This file system cannot write and sync in one call.
                Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
                    self.write_at(&data[done..], offset + done as u64)?;
                    return self.sync_data();
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        retry(|| self.file.set_len(len))
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn punch(&self, offset: u64, len: u64) -> io::Result<()> {
        self.allocate(FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, len)?;
        // On Linux 6.1, ext4 reports success but punches no hole beyond roughly this offset. The remaining data would
        // fail its checksum on every node, so zero it here. Existing holes are skipped, because zeroing a hole
        // allocates it.
        const EXT4_PUNCH_LIMIT: u64 = 4 << 40;
        let (mut at, end) = (offset.max(EXT4_PUNCH_LIMIT), offset + len);
        while at < end
            && let Some(data) = self.next_data(at)?.filter(|data| *data < end)
        {
            at = rustix::fs::seek(&self.file, rustix::fs::SeekFrom::Hole(data))?.min(end);
            self.fill(data, at - data)?;
        }
        Ok(())
    }

    fn fill(&self, offset: u64, len: u64) -> io::Result<()> {
        match self.allocate(FallocateFlags::ZERO_RANGE, offset, len) {
            Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => Err(io::ErrorKind::Unsupported.into()),
            filled => filled,
        }
    }

    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        self.allocate(FallocateFlags::KEEP_SIZE, offset, len)
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        match rustix::fs::seek(&self.file, rustix::fs::SeekFrom::Data(offset)) {
            Ok(at) => Ok(Some(at)),
            Err(Errno::NXIO) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}
