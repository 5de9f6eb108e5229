//! Handles writes through the page cache. If one fails, its pages may have to be invalidated before the reply.
//!
//! Before Linux 7.3, the kernel marks those pages as not up to date, which discards what a program has stored in them
//! through a mapping. That data must be written back first, or an `fsync` would succeed for data that is gone. From 7.3
//! on, the kernel keeps the pages, and readers would get bytes that are on no disk.

use crate::backend::Backend;
use crate::linux::{self, Version};
use crate::protocol::reply::Refuse;
use crate::read_pool::{Expire, PendingReply};
use crate::requests::dispatcher::Dispatcher;
use crate::traffic::TimedWrite;
use fuser::Errno;
use holdfast_replicator::write::request::{Failure, Wait};
use holdfast_storage::plan::op::{Op, Reply};
use holdfast_storage::types::{BLOCK, Ino};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const KEEPS_REFUSED: Version = [7, 3, 0];

/// The kernel locks the last page of some writes until the reply, so the invalidation of that page waits for the reply
/// too. No mapping has changed such a page. The reply is sent after this time, or up to one interval of
/// `watch_deadlines` later.
const LAST_PAGE_WAIT_MS: u64 = 50;
/// The longest wait for the pages before the last one, when many writes fail at once or a disk stalls. If it expires,
/// each `fsync` of the file fails.
const WRITE_BACK_WAIT_MS: u64 = 500;

/// A reply that reports the write's own failure, whatever happens to the pages.
struct FailedWrite<R>(R, Failure);

impl<R: Refuse> Refuse for FailedWrite<R> {
    fn errno(self, _: Errno) {
        let Self(reply, failure) = self;
        reply.refuse(failure);
    }
}

/// Sends the reply if the changes made through mappings are not written back in time.
struct WriteBackTimeout<R, L> {
    pending: Arc<PendingReply<FailedWrite<R>>>,
    /// True once all pages are written back except the last, which has its own timeout.
    is_written_back: Arc<AtomicBool>,
    /// Records the loss, so that `fsync` reports it.
    record_loss: L,
}

impl<R: Refuse, L: Fn() + Send + Sync> Expire for WriteBackTimeout<R, L> {
    fn expire(&self) {
        if self.is_written_back.load(Ordering::Acquire) {
            return;
        }
        if let Some(failed) = self.pending.take() {
            (self.record_loss)();
            failed.errno(Errno::EIO);
        }
    }
}

impl<B: Backend> Dispatcher<B> {
    /// Submits a program's write, whose bytes the kernel may already have copied into the page cache.
    ///
    /// That includes writes to a file that was opened with `O_DIRECT`. The program can clear the flag with `fcntl`, and
    /// the kernel falls back to the cache if it cannot invalidate a page.
    pub(crate) fn write_cached(
        self: &Arc<Self>,
        wait: Wait,
        reply: TimedWrite,
        op: Op,
        (ino, pages): (Ino, Range<u64>),
        respond: impl FnOnce(&Self, Reply, TimedWrite) + Send + 'static,
    ) {
        let dispatcher = Arc::clone(self);
        let failed = move |now: &Self, failure, invalidation, reply: TimedWrite| {
            if failure == Failure::Deadline {
                now.invalidate(invalidation);
            }
            let may_be_mapped = now.open_files.may_be_mapped(ino);
            // True if the refused bytes would stay in the page cache. They do not after `Deadline`, which invalidates
            // the whole file, or after `Lost` (the loss of the active role), which ends the mount.
            let is_kept = linux::running() >= KEEPS_REFUSED && !matches!(failure, Failure::Deadline | Failure::Lost);
            // Without a writable mapping and without cached refused bytes, the reply needs no invalidation. A read-only
            // mapping may still show those bytes until the page is read again. That is accepted, because invalidating
            // the page after the reply would take it away from the next write.
            if !may_be_mapped && !is_kept {
                return reply.refuse(failure);
            }
            let (pending, is_written_back) = (Arc::new(PendingReply::new(FailedWrite(reply, failure))), Arc::default());
            let on_timeout = Arc::clone(&dispatcher);
            let timeout = WriteBackTimeout {
                pending: Arc::clone(&pending),
                is_written_back: Arc::clone(&is_written_back),
                record_loss: move || on_timeout.open_files.record_loss(ino),
            };
            let write_back_until_ms = now.backend.now_ms().saturating_add(WRITE_BACK_WAIT_MS);
            now.read_pool.watch(write_back_until_ms, Arc::new(timeout));
            now.invalidator.invalidate_failed_write(move |invalidate| {
                if dispatcher.backend.now_ms() > write_back_until_ms {
                    return;
                }
                // Nothing reads past the end of the file, and the kernel drops those bytes when the file grows. A
                // mapping, however, sees the whole last page.
                let size = dispatcher.backend.getattr(ino).map_or(pages.end, |inode| inode.size);
                let seen = if may_be_mapped {
                    size.next_multiple_of(BLOCK)
                } else {
                    size
                };
                let end = pages.end.min(seen);
                let last = (end.saturating_sub(1) / BLOCK * BLOCK).max(pages.start);
                invalidate(ino, pages.start..last);
                is_written_back.store(true, Ordering::Release);
                let held_until_ms = dispatcher.backend.now_ms().saturating_add(LAST_PAGE_WAIT_MS);
                dispatcher.read_pool.watch(held_until_ms, pending.clone());
                invalidate(ino, last..end);
                if let Some(failed) = pending.take() {
                    failed.errno(Errno::EIO);
                }
            });
        };
        self.change_with_failure_callback(self.deadline_ms(), wait, reply, op, respond, failed);
    }
}
