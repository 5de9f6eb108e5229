//! The interface for all I/O on log and data files. `real` implements it for the machine's disk. `sim` implements it
//! for a simulated disk that tears, loses and corrupts writes.
//!
//! Paths are relative to the store's directory and use `/` as the separator. The empty path is the directory itself.

use self::io::{Completed, Io};
use std::io::{ErrorKind, Result};

pub mod aligned;
pub mod buffer;
pub mod fit;
pub mod huge;
pub mod io;
pub mod lock;
pub mod real;
pub mod resources;
mod ring;
pub mod sim;
pub mod state_file;

pub use ring::io_uring_refusal;

/// How a file is opened. Nothing is ever truncated by opening.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenHow {
    /// Create the file if it does not exist.
    pub create: bool,
    /// Bypass the page cache (`O_DIRECT`). Offsets, lengths and buffers must be aligned to `types::BLOCK`.
    pub direct: bool,
}

impl OpenHow {
    pub const CREATE: Self = Self {
        create: true,
        direct: false,
    };
    pub const CREATE_DIRECT: Self = Self {
        create: true,
        direct: true,
    };
    /// Opens an existing file for direct I/O.
    pub const DIRECT: Self = Self {
        create: false,
        direct: true,
    };
}

/// The size and free space of the file system that holds the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// The free space in bytes. `total` is in bytes too.
    pub free: u64,
    pub total: u64,
    /// The number of free inodes; `files` is the total number. Both are `u64::MAX` if the file system has no such
    /// limit.
    pub free_files: u64,
    pub files: u64,
}

/// A reserve of free space also reserves one inode per `BYTES_A_FILE` bytes. Some volumes have few inodes, so the inode
/// reserve is capped at one in `SHARE_OF_FILES` of all inodes. The cap is at least `LEAST_FILES`, to cover the files
/// that are created between two measurements of the free space.
const BYTES_A_FILE: u64 = 4096;
const SHARE_OF_FILES: u64 = 16;
const LEAST_FILES: u64 = 2048;
/// Applying entries pauses when only this many inodes are free, because the metadata database also creates files.
const LAST_FILES: u64 = 16;

impl Space {
    /// Returns the free bytes above a reserve of `kept` bytes, or 0 if only reserved inodes are left.
    pub fn above(&self, kept: u64) -> u64 {
        if self.files_above(kept) == 0 {
            return 0;
        }
        self.free.saturating_sub(kept)
    }

    /// Returns the number of free inodes above the inode reserve that corresponds to `kept` bytes.
    pub fn files_above(&self, kept: u64) -> u64 {
        let files = (kept / BYTES_A_FILE).min((self.files / SHARE_OF_FILES).max(LEAST_FILES));
        self.free_files.saturating_sub(files)
    }

    /// Returns how many entries can safely be applied, given that each may create one file. Returns 0 if fewer than
    /// `kept` bytes are free.
    pub fn entries_to_apply(&self, kept: u64) -> u64 {
        if self.free < kept {
            return 0;
        }
        self.free_files.saturating_sub(LAST_FILES)
    }
}

pub trait Disk: Clone + Send + Sync + 'static {
    type File: DiskFile;

    fn open(&self, path: &str, how: OpenHow) -> Result<Self::File>;
    /// Returns the disk space that a file uses, in bytes, or 0 if the file does not exist. The default implementation
    /// cannot see holes and returns the file's length.
    fn allocated(&self, path: &str) -> Result<u64> {
        match self.open(path, OpenHow::default()) {
            Ok(file) => file.len(),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
            Err(error) => Err(error),
        }
    }
    /// Removes a file. Fails with `NotFound` if it does not exist.
    fn remove(&self, path: &str) -> Result<()>;
    /// Replaces `to` atomically.
    fn rename(&self, from: &str, to: &str) -> Result<()>;
    /// Gives a file a second name. Fails with `Unsupported` on a disk without hard links.
    fn link(&self, _from: &str, _to: &str) -> Result<()> {
        Err(ErrorKind::Unsupported.into())
    }
    /// Creates a directory if it does not exist. Does not create its parents.
    fn create_dir(&self, path: &str) -> Result<()>;
    /// Returns the names in a directory, in no particular order.
    fn list(&self, path: &str) -> Result<Vec<String>>;
    /// Makes all creations, removals and renames in this directory durable.
    fn sync_dir(&self, path: &str) -> Result<()>;
    /// Makes everything that was written to the store's file system durable, including directory entries.
    fn sync_all(&self) -> Result<()>;
    fn space(&self) -> Result<Space>;
    /// Returns how many files the process may have open.
    fn descriptor_limit(&self) -> u64 {
        u64::MAX
    }
    /// Carries out requests with up to `depth` of them in flight, and yields the outcomes in the order of the requests.
    ///
    /// Requests in flight may complete in any order. A sync therefore covers only the writes whose outcomes were
    /// yielded before the sync was taken from `requests`. Some requests may start immediately, but all are certain to
    /// be complete only when the iterator has ended.
    fn run(
        &self,
        _depth: usize,
        requests: impl Iterator<Item = Io<Self::File>>,
    ) -> impl Iterator<Item = Completed<Self::File>> {
        requests.map(Io::perform)
    }
}

#[expect(clippy::len_without_is_empty, reason = "a file's length, not a collection's")]
pub trait DiskFile: Send + Sync + 'static {
    /// Fills the buffer, stopping early only at the end of the file. Returns the number of bytes read.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize>;
    /// Writes all of `data`, and extends the file if needed.
    fn write_at(&self, data: &[u8], offset: u64) -> Result<()>;
    /// Writes all of `data` and returns when it is durable, with a single system call where possible. If the file was
    /// opened with `OpenHow::direct`, `data` must be aligned accordingly.
    fn write_synced(&self, data: &[u8], offset: u64) -> Result<()>;
    fn set_len(&self, len: u64) -> Result<()>;
    fn len(&self) -> Result<u64>;
    /// Punches a hole: frees the range's disk space, after which it reads as zeros. The file's length does not change.
    fn punch(&self, offset: u64, len: u64) -> Result<()>;
    /// Has the same result as writing `len` zeros, but without transferring them: it allocates the range and extends
    /// the file if needed. Fails with `Unsupported` if the file system cannot do this.
    fn fill(&self, _offset: u64, _len: u64) -> Result<()> {
        Err(ErrorKind::Unsupported.into())
    }
    /// Allocates disk space for a range without changing the file's contents or length.
    fn reserve(&self, offset: u64, len: u64) -> Result<()>;
    /// Returns the first offset at or after `offset` that holds data, or `None` if only a hole or the end of the file
    /// follows.
    fn next_data(&self, offset: u64) -> Result<Option<u64>>;
    /// Makes the file's data and length durable, like `fdatasync`.
    fn sync_data(&self) -> Result<()>;
}
