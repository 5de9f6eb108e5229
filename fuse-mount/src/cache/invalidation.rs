//! What the kernel may remember wrongly: after a change whose outcome isn't known it is told to forget.
//!
//! The kernel keeps names for ever, attributes for long, and drops what a change made stale only if that change succeeded.
//! The telling has threads of its own, for it may wait: for a directory in which a change is under way, for pages that are being
//! written back, and for those of a write that isn't answered yet. One for each: who holds a directory may wait for a file, and that file's
//! change for its pages to be forgotten.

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

/// Names and an inode that a change concerned. Forgetting a name makes the kernel ask for its directory again, too.
#[derive(Clone, Debug, Default)]
pub(crate) struct Invalidation {
    pub(crate) ino: Option<Ino>,
    names: [Option<(Ino, Bytes)>; 2],
}

impl Invalidation {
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
            // None of them shows in what the kernel remembers.
            Op::CreateUnnamed { .. } | Op::Seal { .. } | Op::Reap { .. } | Op::Steps(_) => Self::default(),
        }
    }
}

/// Pages of a file; then somebody goes on.
struct PagesJob {
    ino: Ino,
    range: Range<u64>,
    then: Box<dyn FnOnce() + Send>,
}

/// Forgets pages of a write that has failed, with what it is given for that.
type FailedWriteJob = Box<dyn FnOnce(&InvalidatePages<'_>) + Send>;

/// Returns when the kernel has written back what was changed there through mappings.
pub(crate) type InvalidatePages<'a> = dyn Fn(Ino, Range<u64>) + 'a;

/// What the kernel is to forget. Sending fails only when the mount has ended.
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

    /// Attributes, too. What was changed through mappings is written back first.
    pub(crate) fn invalidate_pages(&self, ino: Ino, range: Range<u64>, then: impl FnOnce() + Send + 'static) {
        let then = Box::new(then);
        let _ = self.pages.send(PagesJob { ino, range, then });
    }

    /// As `forget_pages`, of a write that isn't answered yet: `turn` is called when those before it are done.
    pub(crate) fn invalidate_failed_write(&self, job: impl FnOnce(&InvalidatePages<'_>) + Send + 'static) {
        let _ = self.failed.send(Box::new(job));
    }
}

impl InvalidationQueues {
    /// Three threads, until the mount ends.
    pub(crate) fn spawn_threads(self, kernel: &Arc<Kernel>) -> io::Result<()> {
        let Self { names, pages, failed } = self;
        let also = Arc::clone(kernel);
        thread::Builder::new().name("fuse-names".into()).spawn(move || {
            for (parent, name) in names {
                log_failure(also.invalidate_name(parent, OsStr::from_bytes(&name)));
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
        // Most likely the mount is ending: nothing is remembered any longer.
        debug!(%error, "cannot invalidate the kernel's cache");
    }
}
