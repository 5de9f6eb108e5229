//! The answer to a write that failed: the kernel has to forget its pages first.
//!
//! Before Linux 7.3 it takes them for never read, with all that a program has stored into them through a mapping: that has to be written
//! back, or an `fsync` would say yes to what is gone. Since then it keeps them, and readers would get bytes that no disk has.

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

/// The kernel holds the last page of some writes until they are answered, and waits for that itself here; no mapping has stored into such a
/// one. The answer comes so long after that, and up to a look of `reads::watch` later.
const LAST_PAGE_WAIT_MS: u64 = 50;
/// Where many fail at once, or a disk stalls, none waits for longer than this for the pages before the last one, and each `fsync` of the
/// file fails then.
const WRITE_BACK_WAIT_MS: u64 = 500;

/// Says what went wrong with the write, whatever becomes of the pages.
struct FailedWrite<R>(R, Failure);

impl<R: Refuse> Refuse for FailedWrite<R> {
    fn errno(self, _: Errno) {
        let Self(reply, failure) = self;
        reply.refuse(failure);
    }
}

/// The answer that comes although what mappings have stored isn't written back.
struct WriteBackTimeout<R, L> {
    pending: Arc<PendingReply<FailedWrite<R>>>,
    /// But for the last page, whose writing back has an end of its own.
    is_written_back: Arc<AtomicBool>,
    /// So that `fsync` knows.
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
    /// A write through the kernel's page cache.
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
            // After these two the whole file is forgotten, or the whole mount.
            let is_kept = linux::running() >= KEEPS_REFUSED && !matches!(failure, Failure::Deadline | Failure::Lost);
            // What a mapping for reading shows of the refused bytes stays until the page is read: to forget it after the answer would
            // take it from the next write.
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
                // What lies behind the end nobody reads, and the kernel drops it when the file grows. A mapping has the last page whole.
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
        self.change_or(self.deadline_ms(), wait, reply, op, respond, failed);
    }
}
