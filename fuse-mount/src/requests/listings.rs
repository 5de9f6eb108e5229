//! Ends each listing of a directory before the entries that were created after the listing began.
//!
//! New entries always come last. Without this limit, a program that removes and creates names while it reads, for
//! example to replace each file, would meet its own new entries forever.

use fuser::FileHandle;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Default)]
pub(crate) struct Listings {
    opened: AtomicU64,
    /// Maps each handle to the cookie that the next new entry would have had when the listing began.
    ends: Mutex<HashMap<u64, u64>>,
}

impl Listings {
    pub(crate) fn open(&self) -> FileHandle {
        FileHandle(self.opened.fetch_add(1, Ordering::Relaxed))
    }

    /// Starts a listing, or restarts it after `rewinddir`.
    pub(crate) fn begin(&self, handle: FileHandle, end: u64) {
        self.ends.lock().insert(handle.0, end);
    }

    /// Returns the cookie at which the handle's listing stops. There is no limit if the handle has never read from
    /// offset 0, as when a program seeks to a position that it saved from another handle.
    pub(crate) fn end(&self, handle: FileHandle) -> u64 {
        self.ends.lock().get(&handle.0).copied().unwrap_or(u64::MAX)
    }

    pub(crate) fn close(&self, handle: FileHandle) {
        self.ends.lock().remove(&handle.0);
    }
}
