//! Shared mappings and io_uring work in every class, with and without `O_DIRECT`.
//!
//! These tests fail if the mount replies to an open with `FOPEN_DIRECT_IO`.

use crate::fixture::Fixture;
use crate::skip::skip;
use holdfast_fuse_mount::Backend as _;
use holdfast_storage::meta::class::Class;
use holdfast_storage::types::Ino;
use io_uring::{IoUring, opcode, squeue, types};
use rustix::fs::{XattrFlags, setxattr};
use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const PAGE: usize = 4096;

/// Changes the first byte of a file through a shared mapping, and reads a byte of every page, until its standard input
/// is readable. It then stores 255 in the first byte.
///
/// The script runs in a separate process, because the mount runs in the test's process. A page fault there would hold
/// that process's memory lock, which the mount needs in order to answer the fault.
const MAPPER: &str = "
import mmap, os, select, sys
mapping = mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 0)
print(flush=True)
while not select.select([0], [], [], 0)[0]:
    mapping[0] = (mapping[0] + 1) % 255
    mapping[::4096]
    os.sched_yield()
mapping[0] = 255
mapping.flush()
";

/// Creates a directory of this class, and returns the path for a file in it.
fn path_in(fs: &Fixture, class: Class) -> PathBuf {
    let directory = fs.path(class.name());
    fs::create_dir(&directory).unwrap();
    setxattr(
        &directory,
        "holdfast.class",
        class.name().as_bytes(),
        XattrFlags::empty(),
    )
    .unwrap();
    directory.join("file")
}

fn create_write_only(path: &Path, flags: i32) -> File {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).custom_flags(flags);
    options.open(path).unwrap()
}

/// Returns bytes that are never zero and differ from one record to the next.
fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at % 251) as u8 + 1).collect()
}

/// Checks both what the backend has stored and what the kernel shows.
fn assert_content(fs: &Fixture, path: &Path, expected: &[u8]) {
    let ino = Ino(fs::metadata(path).unwrap().ino());
    let stored = fs.backend.read(ino, 0, expected.len() + 1).unwrap().to_vec();
    for (source, found) in [("the backend", stored), ("the kernel", fs::read(path).unwrap())] {
        assert_eq!(found.len(), expected.len(), "the length of {path:?} in {source}");
        let wrong = found
            .iter()
            .zip(expected)
            .position(|(found, expected)| found != expected);
        assert_eq!(wrong, None, "the first wrong byte of {path:?} in {source}");
    }
}

/// Writes every record of a file except the first, which another process keeps changing through a mapping.
fn write_while_mapped(flags: i32, record_len: usize, file_len: usize) {
    let fs = Fixture::new();
    for class in Class::ALL {
        let path = path_in(&fs, class);
        let writer = create_write_only(&path, flags);
        writer.write_all_at(&vec![0; file_len], 0).unwrap();
        let mut mapper = Command::new("python3")
            .args(["-c", MAPPER])
            .arg(&path)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        mapper.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();

        let mut expected = pattern(file_len);
        for at in (record_len..file_len).step_by(record_len) {
            writer.write_all_at(&expected[at..at + record_len], at as u64).unwrap();
        }
        mapper.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
        assert!(mapper.wait().unwrap().success());
        writer.sync_all().unwrap();

        expected[..record_len].fill(0);
        expected[0] = 255;
        assert_content(&fs, &path, &expected);
    }
}

#[test]
fn writes_to_a_page_that_a_mapping_changes_are_all_stored() {
    write_while_mapped(0, 8, PAGE);
}

/// No Linux file system orders a direct write with a concurrent store into the same page, so the direct writes avoid
/// the page that the mapping changes.
#[test]
fn direct_writes_to_a_file_that_a_mapping_changes_are_all_stored() {
    write_while_mapped(libc::O_DIRECT, PAGE, 32 * PAGE);
}

/// Reads and writes through io_uring at the file's current position, one request at a time.
struct Ring(IoUring);

impl Ring {
    /// The offset -1 selects the file's position and advances it.
    const CURRENT_POSITION: u64 = u64::MAX;

    fn write(&mut self, file: &File, data: &[u8]) -> usize {
        let request = opcode::Write::new(types::Fd(file.as_raw_fd()), data.as_ptr(), data.len() as u32);
        // SAFETY: The file and the buffer are borrowed until the request has completed.
        unsafe { self.run(&request.offset(Self::CURRENT_POSITION).build()) }
    }

    fn read(&mut self, file: &File, buffer: &mut [u8]) -> usize {
        let request = opcode::Read::new(types::Fd(file.as_raw_fd()), buffer.as_mut_ptr(), buffer.len() as u32);
        // SAFETY: The file and the buffer are borrowed until the request has completed.
        unsafe { self.run(&request.offset(Self::CURRENT_POSITION).build()) }
    }

    /// Waits for the request and returns the number of bytes that it transferred.
    ///
    /// # Safety
    ///
    /// The request's file and buffer must stay valid until this function returns.
    unsafe fn run(&mut self, request: &squeue::Entry) -> usize {
        // SAFETY: The caller keeps the file and the buffer valid.
        unsafe { self.0.submission().push(request) }.unwrap();
        loop {
            if let Err(error) = self.0.submit_and_wait(1) {
                assert_eq!(error.kind(), ErrorKind::Interrupted, "{error}");
            }
            if let Some(completion) = self.0.completion().next() {
                let result = completion.result();
                assert!(result >= 0, "the request failed with errno {}", -result);
                return result as usize;
            }
        }
    }
}

/// Writes records with io_uring, and reads them through another descriptor while the writer has the file open.
fn transfer_at_current_position(flags: i32, record_len: usize) {
    let mut ring = match IoUring::new(1) {
        Ok(ring) => Ring(ring),
        Err(error) => return skip(&format!("io_uring is unavailable: {error}")),
    };
    let fs = Fixture::new();
    let expected = pattern(50 * record_len);
    for class in Class::ALL {
        let path = path_in(&fs, class);
        let mut writer = create_write_only(&path, flags);
        for record in expected.chunks(record_len) {
            assert_eq!(ring.write(&writer, record), record_len, "{class:?}");
        }
        assert_eq!(writer.stream_position().unwrap(), expected.len() as u64, "{class:?}");
        writer.sync_all().unwrap();

        let reader = OpenOptions::new().read(true).custom_flags(flags).open(&path).unwrap();
        let mut buffer = vec![0; record_len];
        for (number, record) in expected.chunks(record_len).enumerate() {
            assert_eq!(ring.read(&reader, &mut buffer), record_len, "{class:?}");
            assert!(buffer == record, "record {number} in {class:?}");
        }
        assert_eq!(ring.read(&reader, &mut buffer), 0, "the end of the file in {class:?}");
        assert_content(&fs, &path, &expected);
    }
}

#[test]
fn io_uring_advances_the_file_position() {
    transfer_at_current_position(0, 100);
}

#[test]
fn io_uring_advances_the_file_position_with_o_direct() {
    transfer_at_current_position(libc::O_DIRECT, PAGE);
}
