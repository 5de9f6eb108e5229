//! File mappings that are accessed only through system calls. An inaccessible page then causes an error instead of
//! `SIGBUS`.

use std::ptr::NonNull;

use rustix::fd::{AsFd, AsRawFd as _, BorrowedFd};
use rustix::io::Errno;
use rustix::mm::{MapFlags, MsyncFlags, ProtFlags, mmap, msync, munmap};

const PAGE: u64 = 4096;

pub(super) struct Mapping {
    address: NonNull<u8>,
    length: usize,
}

impl Mapping {
    /// Maps the pages that contain a range of the file. Returns the mapping and the offset of the range within it.
    pub(super) fn around(file: impl AsFd, at: u64, len: usize, how: ProtFlags) -> Result<(Self, usize), Errno> {
        let first = at / PAGE * PAGE;
        let from = usize::try_from(at - first).expect("less than a page");
        let length = from + len;
        // SAFETY: the kernel chooses the address of this new mapping, and that address is only passed to system calls.
        let mapped = unsafe { mmap(std::ptr::null_mut(), length, how, MapFlags::SHARED, file, first) };
        let address = NonNull::new(mapped?.cast()).expect("never at 0");
        Ok((Self { address, length }, from))
    }

    /// Copies `len` bytes at offset `from` of the mapping to the start of the file `to`.
    pub(super) fn save(&self, from: usize, len: usize, to: BorrowedFd<'_>) -> Result<usize, Errno> {
        assert!(from + len <= self.length);
        // SAFETY: the range is within the mapping, and an inaccessible page only makes the call fail.
        moved(unsafe { libc::pwrite(to.as_raw_fd(), self.address.as_ptr().add(from).cast(), len, 0) })
    }

    /// Copies `len` bytes from the start of the file `from` to offset `into` of the mapping.
    pub(super) fn load(&self, into: usize, len: usize, from: BorrowedFd<'_>) -> Result<usize, Errno> {
        assert!(into + len <= self.length);
        // SAFETY: the range is within the mapping, and an inaccessible page only makes the call fail.
        moved(unsafe { libc::pread(from.as_raw_fd(), self.address.as_ptr().add(into).cast(), len, 0) })
    }

    pub(super) fn sync(&self) -> Result<(), Errno> {
        // SAFETY: the address and the length are those of this mapping.
        unsafe { msync(self.address.as_ptr().cast(), self.length, MsyncFlags::SYNC) }
    }
}

fn moved(count: isize) -> Result<usize, Errno> {
    usize::try_from(count).map_err(|_| Errno::from_io_error(&std::io::Error::last_os_error()).unwrap_or(Errno::IO))
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: the mapping is unmapped only here, and nothing else holds its address.
        let _only_fails_on_a_bad_range = unsafe { munmap(self.address.as_ptr().cast(), self.length) };
    }
}
