//! The open descriptors of one data file.

use crate::disk::{Disk, OpenHow};
use crate::types::Ino;
use std::io;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};

pub(super) struct Handle<F> {
    /// The descriptor for I/O through the page cache.
    pub(super) cached: Arc<F>,
    direct: OnceLock<Arc<F>>,
    /// The bytes written through the page cache since the file was opened, minus the bytes written with direct I/O.
    cached_surplus: AtomicI64,
}

impl<F> Handle<F> {
    pub(super) fn new(file: F) -> Self {
        Self {
            cached: Arc::new(file),
            direct: OnceLock::new(),
            cached_surplus: AtomicI64::new(0),
        }
    }

    /// Returns the descriptor for direct I/O, which is opened on first use.
    pub(super) fn direct(&self, disk: &impl Disk<File = F>, ino: Ino) -> io::Result<Arc<F>> {
        if let Some(file) = self.direct.get() {
            return Ok(file.clone());
        }
        let file = disk.open(&super::path(ino), OpenHow::DIRECT)?;
        Ok(self.direct.get_or_init(|| Arc::new(file)).clone())
    }

    pub(super) fn count_cached(&self, bytes: usize) {
        self.cached_surplus.fetch_add(bytes as i64, Ordering::Relaxed);
    }

    pub(super) fn count_direct(&self, bytes: usize) {
        self.cached_surplus.fetch_sub(bytes as i64, Ordering::Relaxed);
    }

    /// Returns true if the file was recently written mostly in small pieces, through the page cache. A direct read
    /// would make the kernel write those pages back and then read them from disk again.
    pub(super) fn is_mostly_cached(&self) -> bool {
        self.cached_surplus.load(Ordering::Relaxed) > 0
    }
}
