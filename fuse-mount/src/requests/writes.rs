//! Handles the write-back of mapped pages, and appends to a file whose cached size may be stale.

use crate::backend::Backend;
use crate::protocol::reply::{Refuse, written};
use crate::requests::dispatcher::Dispatcher;
use crate::traffic::TimedWrite;
use bytes::Bytes;
use holdfast_replicator::write::request::{Failure, Wait};
use holdfast_storage::plan::op::{Op, Reply};
use holdfast_storage::types::Ino;
use std::sync::Arc;

impl<B: Backend> Dispatcher<B> {
    /// As `change_when`, for pages of a mapping: no program waits for the answer. If it isn't known what is stored, the kernel
    /// is told to look.
    pub(crate) fn write_back<R: Refuse>(
        self: &Arc<Self>,
        wait: Wait,
        reply: R,
        op: Op,
        ino: Ino,
        respond: impl FnOnce(&Self, Reply, R) + Send + 'static,
    ) {
        self.change_or(
            self.deadline_ms(),
            wait,
            reply,
            op,
            respond,
            move |dispatcher, failure, invalidation, reply| {
                dispatcher.open_files.record_loss(ino);
                // What was refused is known: the pages stay as they are in memory, for a mapping that processes share must not jump back.
                if !matches!(failure, Failure::Refused(_)) {
                    dispatcher.invalidate(invalidation);
                }
                reply.refuse(failure);
            },
        );
    }

    /// Adds to the end of a file of which the kernel may not know where it is: it goes by what it has heard last, and the outcome of a
    /// change wasn't heard. `believed`: where it wants the bytes.
    pub(crate) fn append(
        self: &Arc<Self>,
        reply: TimedWrite,
        wait: Wait,
        (ino, kernel_offset): (Ino, u64),
        data: Bytes,
        clear_setid: bool,
    ) {
        let deadline_ms = self.deadline_ms();
        let find = move |dispatcher: &Arc<Self>| Ok(dispatcher.backend.getattr(ino)?.size);
        self.query_by(deadline_ms, reply, find, move |dispatcher, offset, reply| {
            if offset == kernel_offset {
                dispatcher.open_files.confirm_size(ino);
            }
            let op = Op::Write {
                ino,
                offset,
                data,
                clear_setid,
            };
            dispatcher.change_by(deadline_ms, wait, reply, op, move |dispatcher, outcome, reply| {
                reply.written(written(&outcome));
                if offset != kernel_offset {
                    // It keeps the bytes where it believes that they are, and until it has the answer it holds those pages.
                    dispatcher.invalidate_size(ino);
                }
            });
        });
    }
}
