//! Tracks the open directories, and decides when the kernel may cache a listing.
//!
//! A listing ends before the entries that were created after it began. New entries always come last. Without this
//! limit, a program that removes and creates names while it reads would meet its own new entries forever.
//!
//! The kernel fills a directory's cache from all handles that may cache, and checks it for changes only at offset 0. A
//! handle could thus be served the old names of another one, so only one handle of a directory may cache at a time. It
//! keeps the cached listing only if the directory is as it was when the previous such handle was opened.

use fuser::{FileHandle, FopenFlags};
use holdfast_storage::meta::record::Inode;
use holdfast_storage::types::{Ino, Time};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ops::Range;

use crate::linux::{self, Version};

/// These kernels keep a cached listing even if the reply to `opendir` says otherwise.
const KEEPS_EVERY_LISTING: Range<Version> = [6, 9, 0]..[6, 12, 10];
/// The limit on remembered directories, at which they take about 4 MiB. Beyond it, all are listed again.
const CACHED_MAX: usize = 50_000;

/// What changes with a directory's entries, including `..`.
type Stamp = (Time, Ino);

#[derive(Default)]
struct State {
    opened: u64,
    /// Maps each handle to the cookie that the next new entry would have had when the listing began.
    ends: HashMap<u64, u64>,
    /// The open handle that may cache, for each directory.
    caching: HashMap<Ino, u64>,
    /// How each directory was when its last such handle was opened.
    cached: HashMap<Ino, Stamp>,
}

pub(crate) struct Listings {
    may_cache: bool,
    state: Mutex<State>,
}

impl Listings {
    pub(crate) fn new() -> Self {
        Self {
            may_cache: !KEEPS_EVERY_LISTING.contains(&linux::running()),
            state: Mutex::default(),
        }
    }

    /// Returns a new handle of the directory, and the flags for the reply.
    pub(crate) fn open(&self, dir: Ino, inode: &Inode) -> (FileHandle, FopenFlags) {
        let state = &mut *self.state.lock();
        state.opened += 1;
        let handle = FileHandle(state.opened);
        // A listing that begins in the kernel's cache may have to be continued here.
        state.ends.insert(handle.0, inode.next_cookie);
        if !self.may_cache || state.caching.contains_key(&dir) {
            return (handle, FopenFlags::FOPEN_KEEP_CACHE);
        }
        state.caching.insert(dir, handle.0);
        if state.cached.len() >= CACHED_MAX {
            state.cached.clear();
        }
        let stamp = (inode.ctime, inode.parent);
        let mut flags = FopenFlags::FOPEN_CACHE_DIR;
        flags.set(
            FopenFlags::FOPEN_KEEP_CACHE,
            state.cached.insert(dir, stamp) == Some(stamp),
        );
        (handle, flags)
    }

    /// Returns true if an open handle could be served from the directory's cached listing.
    pub(crate) fn is_caching(&self, dir: Ino) -> bool {
        self.state.lock().caching.contains_key(&dir)
    }

    /// Starts a listing, or restarts it after `rewinddir`.
    pub(crate) fn begin(&self, handle: FileHandle, end: u64) {
        self.state.lock().ends.insert(handle.0, end);
    }

    /// Returns the cookie at which the handle's listing stops.
    pub(crate) fn end(&self, handle: FileHandle) -> u64 {
        self.state.lock().ends.get(&handle.0).copied().unwrap_or(u64::MAX)
    }

    pub(crate) fn close(&self, dir: Ino, handle: FileHandle) {
        let mut state = self.state.lock();
        state.ends.remove(&handle.0);
        if state.caching.get(&dir) == Some(&handle.0) {
            state.caching.remove(&dir);
        }
    }

    /// Has every directory listed again. A listing brings the attributes of many files back in one request.
    pub(crate) fn drop_cached(&self) {
        self.state.lock().cached = HashMap::new();
    }
}
