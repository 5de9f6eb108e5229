//! Handles the write-back of mapped pages, and appends to a file whose cached size may be stale.

use crate::backend::Backend;
use crate::protocol::reply::{Refuse, written};
use crate::requests::dispatcher::Dispatcher;
use crate::requests::stale_attributes::Stale;
use crate::traffic::TimedWrite;
use bytes::Bytes;
use holdfast_replicator::write::request::{Failure, Wait};
use holdfast_storage::plan::op::{Op, Reply};
use holdfast_storage::types::Ino;
use std::sync::Arc;

impl<B: Backend> Dispatcher<B> {
    /// Submits the write-back of mapped pages, whose reply no program waits for. After any failure the next
    /// `fsync` fails. Unless the failure is `Failure::Refused`, the kernel's cache of the file is also invalidated.
    pub(crate) fn write_back<R: Refuse>(
        self: &Arc<Self>,
        wait: Wait,
        reply: R,
        op: Op,
        ino: Ino,
        respond: impl FnOnce(&Self, Reply, R) + Send + 'static,
    ) {
        self.change_with_failure_callback(
            self.deadline_ms(),
            wait,
            reply,
            op,
            move |dispatcher, outcome, reply| {
                dispatcher.note_stale(Stale::Inode(ino));
                respond(dispatcher, outcome, reply);
            },
            move |dispatcher, failure, invalidation, reply| {
                // Record the loss before replying, so that the next `fsync` fails.
                dispatcher.open_files.record_loss(ino);
                // A refusal is a known outcome. The pages then stay as they are in memory, because a shared mapping
                // must not revert to older content.
                if !matches!(failure, Failure::Refused(_)) {
                    dispatcher.invalidate(invalidation);
                }
                reply.refuse(failure);
            },
        );
    }

    /// Appends to a file for which the kernel may have the wrong size. The kernel appends at the last size that it saw,
    /// which is stale if it has missed the outcome of a change. `kernel_offset` is the offset that the kernel asked
    /// for; the data goes to the file's real end.
    pub(crate) fn append(
        self: &Arc<Self>,
        reply: TimedWrite,
        wait: Wait,
        (ino, kernel_offset): (Ino, u64),
        data: Bytes,
        clear_setid: bool,
    ) {
        // First read the real size, then write there. Both steps share one deadline.
        let deadline_ms = self.deadline_ms();
        let find = move |dispatcher: &Arc<Self>| Ok(dispatcher.backend.getattr(ino)?.size);
        self.query_with_deadline(deadline_ms, reply, find, move |dispatcher, offset, reply| {
            if offset == kernel_offset {
                dispatcher.open_files.confirm_size(ino);
            }
            let op = Op::Write {
                ino,
                offset,
                data,
                clear_setid,
            };
            dispatcher.change_with_deadline(deadline_ms, wait, reply, op, move |dispatcher, outcome, reply| {
                reply.written(written(&outcome));
                if offset != kernel_offset {
                    // The kernel caches the bytes at its own, wrong offset. The invalidation comes after the reply,
                    // because the kernel keeps those pages locked until then.
                    dispatcher.invalidate_size(ino);
                }
            });
        });
    }
}
