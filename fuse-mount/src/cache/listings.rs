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

/// The size of `struct fuse_dirent`, which precedes each name.
pub(crate) const DIRENT: usize = 24;

/// What changes with a directory's entries, including `..`.
type Stamp = (Time, Ino);

#[derive(Default)]
struct State {
    opened: u64,
    /// Maps each handle to the cookie that the next new entry would have had when the listing began.
    ends: HashMap<u64, u64>,
    /// The open handle that may cache, for each directory.
    caching: HashMap<Ino, u64>,
    /// How far each such handle has listed without a gap: the last cookie, and the bytes in the kernel's cache.
    filled: HashMap<u64, (u64, usize)>,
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

    /// Follows how the kernel caches the entries after `offset`, each given as its cookie and the length of its name.
    /// Returns true if the listing is over, and may end exactly at the end of a page.
    ///
    /// In such a cache, the kernel takes a cookie that it does not find for the end of the directory. A `seekdir` to a
    /// removed name would then skip all later names.
    pub(crate) fn may_end_at_page(&self, dir: Ino, handle: FileHandle, offset: u64, entries: &[(u64, usize)]) -> bool {
        let state = &mut *self.state.lock();
        if state.caching.get(&dir) != Some(&handle.0) {
            return false;
        }
        let page = rustix::param::page_size();
        let (last, bytes) = state.filled.entry(handle.0).or_default();
        if offset == 0 {
            (*last, *bytes) = (0, 0);
        }
        let mut previous = offset;
        for &(cookie, name_length) in entries {
            if std::mem::replace(&mut previous, cookie) == *last {
                let length = (DIRENT + name_length).next_multiple_of(8);
                if *bytes % page + length > page {
                    *bytes = bytes.next_multiple_of(page);
                }
                *bytes += length;
                *last = cookie;
            }
        }
        entries.is_empty() && (*last != offset || bytes.is_multiple_of(page))
    }

    /// Returns the cookie at which the handle's listing stops.
    pub(crate) fn end(&self, handle: FileHandle) -> u64 {
        self.state.lock().ends.get(&handle.0).copied().unwrap_or(u64::MAX)
    }

    pub(crate) fn close(&self, dir: Ino, handle: FileHandle) {
        let mut state = self.state.lock();
        state.ends.remove(&handle.0);
        state.filled.remove(&handle.0);
        if state.caching.get(&dir) == Some(&handle.0) {
            state.caching.remove(&dir);
        }
    }

    /// Has every directory listed again. A listing brings the attributes of many files back in one request.
    pub(crate) fn drop_cached(&self) {
        self.state.lock().cached = HashMap::new();
    }
}
