//! A test mount in its own temporary directory. Both are removed when the fixture is dropped, even if the test fails.

use crate::memory::{Memory, now_ms};
use holdfast_fuse_mount::{Mounted, Options, unseal};
use rustix::mm::{MapFlags, ProtFlags, mmap};
use std::ffi::c_void;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tempfile::TempDir;

pub(crate) struct Fixture {
    pub(crate) backend: Memory,
    pub(crate) mounted: Option<Mounted>,
    pub(crate) directory: TempDir,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        Self::with_deadline_ms(20_000)
    }

    pub(crate) fn with_deadline_ms(deadline_ms: u64) -> Self {
        Self::with(Options {
            deadline: Duration::from_millis(deadline_ms),
            ..Options::default()
        })
    }

    pub(crate) fn with(options: Options) -> Self {
        let mut fixture = Self {
            backend: Memory::new(),
            mounted: None,
            directory: directory(),
        };
        fixture.mount(options);
        fixture
    }

    fn mount(&mut self, options: Options) {
        let mounted = Mounted::active(&self.path("."), Arc::new(self.backend.clone()), options);
        self.mounted = Some(mounted.expect("these tests need root and /dev/fuse"));
    }

    /// Mounts the same store anew, with empty caches.
    pub(crate) fn fail_over(&mut self) {
        self.mounted.take().unwrap().end();
        self.mount(Options::default());
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        let point = self.directory.path().join("mnt");
        if name == "." { point } else { point.join(name) }
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.backend.resume();
        self.backend.set_mute(false);
        drop(self.mounted.take());
        open_directory(&self.path("."));
    }
}

pub(crate) fn directory() -> TempDir {
    tempfile::Builder::new().prefix("holdfast-mount-").tempdir().unwrap()
}

/// Clears the mount point's immutable flag, which would prevent its removal.
pub(crate) fn open_directory(path: &Path) {
    if let Err(error) = unseal(path) {
        eprintln!("{} stays behind: {error}", path.display());
    }
}

/// Waits until a condition holds that comes about in the background, such as the kernel forgetting an inode.
pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    // User-mode Linux can need more than the five seconds of one attempt.
    assert!((0..6).any(|_| comes_true(&mut holds)), "not within 30 s: {what}");
}

pub(crate) fn comes_true(mut holds: impl FnMut() -> bool) -> bool {
    let (_keep, never) = mpsc::channel::<()>();
    let end = now_ms() + 5000;
    while !holds() {
        if now_ms() >= end {
            return false;
        }
        let _ = never.recv_timeout(Duration::from_millis(5));
    }
    true
}

/// Maps a range of a file, shared and writable. The caller unmaps it.
pub(crate) fn map_shared(file: &File, offset: u64, len: usize) -> *mut c_void {
    let access = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: This is a new mapping at an address that the kernel chooses.
    unsafe { mmap(std::ptr::null_mut(), len, access, MapFlags::SHARED, file, offset) }.unwrap()
}

/// Returns the errno of a call that must have failed.
pub(crate) fn errno<T>(result: Result<T, impl Into<std::io::Error>>) -> i32 {
    match result {
        Ok(_) => panic!("this must fail"),
        Err(error) => error.into().raw_os_error().expect("an error of the kernel"),
    }
}
