//! Invalidates the kernel's caches after a change whose outcome is unknown.
//!
//! The kernel caches names, listings and attributes indefinitely. It drops what a change made stale only if that
//! change succeeded.
//!
//! An invalidation may block on a directory that is being changed, on pages that are being written back, or on the
//! pages of a write that has no reply yet. Each of the three cases has its own thread, because the holder of a
//! directory's lock may wait for a file, and a change to that file may wait for the invalidation of its pages.

use crate::cache::kernel::Kernel;
use bytes::Bytes;
use holdfast_storage::plan::op::Op;
use holdfast_storage::types::Ino;
use std::ffi::OsStr;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use tracing::debug;

/// The names and the inode that a change affects. The directory of each name is invalidated too.
#[derive(Clone, Debug, Default)]
pub(crate) struct Invalidation {
    pub(crate) ino: Option<Ino>,
    names: [Option<(Ino, Bytes)>; 2],
}

impl Invalidation {
    pub(crate) fn directories(&self) -> impl Iterator<Item = Ino> {
        self.names.iter().flatten().map(|(parent, _)| *parent)
    }

    pub(crate) fn for_op(op: &Op) -> Self {
        let name = |parent: &Ino, name: &Bytes| [Some((*parent, name.clone())), None];
        match op {
            Op::Create { parent, name: at, .. }
            | Op::Unlink { parent, name: at, .. }
            | Op::Rmdir { parent, name: at, .. } => Self {
                ino: None,
                names: name(parent, at),
            },
            Op::Link { ino, parent, name: at } => Self {
                ino: Some(*ino),
                names: name(parent, at),
            },
            Op::Rename {
                from,
                from_name,
                to,
                to_name,
                ..
            } => Self {
                ino: None,
                names: [Some((*from, from_name.clone())), Some((*to, to_name.clone()))],
            },
            Op::SetAttr { ino, .. }
            | Op::Write { ino, .. }
            | Op::Fallocate { ino, .. }
            | Op::SetXattr { ino, .. }
            | Op::RemoveXattr { ino, .. }
            | Op::SetClass { ino, .. } => Self {
                ino: Some(*ino),
                names: [None, None],
            },
            // These operations change nothing that the kernel caches.
            Op::CreateUnnamed { .. } | Op::Seal { .. } | Op::Reap { .. } | Op::Steps(_) => Self::default(),
        }
    }
}

/// A range of a file to invalidate, and the function to call afterward.
struct PagesJob {
    ino: Ino,
    range: Range<u64>,
    then: Box<dyn FnOnce() + Send>,
}

/// A job that invalidates the pages of a failed write, using the function that it is given.
type FailedWriteJob = Box<dyn FnOnce(&InvalidatePages<'_>) + Send>;

/// Invalidates a range, and returns once the kernel has written back what mappings changed in it.
pub(crate) type InvalidatePages<'a> = dyn Fn(Ino, Range<u64>) + 'a;

/// Queues work for the invalidation threads. Sending fails only when the mount has ended.
pub(crate) struct Invalidator {
    names: Sender<(Ino, Bytes)>,
    pages: Sender<PagesJob>,
    failed: Sender<FailedWriteJob>,
}

pub(crate) struct InvalidationQueues {
    names: Receiver<(Ino, Bytes)>,
    pages: Receiver<PagesJob>,
    failed: Receiver<FailedWriteJob>,
}

pub(crate) const WHOLE_FILE: Range<u64> = 0..u64::MAX;

impl Invalidator {
    pub(crate) fn new() -> (Self, InvalidationQueues) {
        let (names, queued_names) = channel();
        let (pages, queued_pages) = channel();
        let (failed, queued_failed) = channel();
        let queues = InvalidationQueues {
            names: queued_names,
            pages: queued_pages,
            failed: queued_failed,
        };
        (Self { names, pages, failed }, queues)
    }

    pub(crate) fn invalidate_names(&self, invalidation: Invalidation) {
        for name in invalidation.names.into_iter().flatten() {
            let _ = self.names.send(name);
        }
    }

    pub(crate) fn invalidate_attributes(&self, ino: Ino) {
        self.invalidate_pages(ino, 0..0, || {});
    }

    /// Invalidates these pages and the file's attributes, and calls `then`. The kernel first writes back what mappings
    /// have changed.
    pub(crate) fn invalidate_pages(&self, ino: Ino, range: Range<u64>, then: impl FnOnce() + Send + 'static) {
        let then = Box::new(then);
        let _ = self.pages.send(PagesJob { ino, range, then });
    }

    /// Queues the invalidation for a failed write that has no reply yet. `job` runs when the earlier jobs are done.
    pub(crate) fn invalidate_failed_write(&self, job: impl FnOnce(&InvalidatePages<'_>) + Send + 'static) {
        let _ = self.failed.send(Box::new(job));
    }
}

impl InvalidationQueues {
    /// Starts the three invalidation threads, which run until the mount ends.
    pub(crate) fn spawn_threads(self, kernel: &Arc<Kernel>) -> io::Result<()> {
        let Self { names, pages, failed } = self;
        let also = Arc::clone(kernel);
        thread::Builder::new().name("fuse-names".into()).spawn(move || {
            for (parent, name) in names {
                log_failure(also.invalidate_name(parent, OsStr::from_bytes(&name)));
                log_failure(also.invalidate_pages(parent, &WHOLE_FILE));
            }
        })?;
        let also = Arc::clone(kernel);
        thread::Builder::new().name("fuse-pages".into()).spawn(move || {
            for PagesJob { ino, range, then } in pages {
                log_failure(also.invalidate_pages(ino, &range));
                then();
            }
        })?;
        let also = Arc::clone(kernel);
        thread::Builder::new().name("fuse-failed".into()).spawn(move || {
            for job in failed {
                job(&|ino, range| {
                    if !range.is_empty() {
                        log_failure(also.invalidate_pages(ino, &range));
                    }
                });
            }
        })?;
        Ok(())
    }
}

fn log_failure(result: io::Result<()>) {
    if let Err(error) = result {
        // The mount is most likely ending, and then the kernel caches nothing any more.
        debug!(%error, "cannot invalidate the kernel's cache");
    }
}
