//! Handles the write-back of mapped pages, and appends to a file whose cached size may be stale.

use crate::backend::Backend;
use crate::protocol::reply::{Refuse, written};
use crate::requests::dispatcher::Desk;
use crate::traffic::TimedWrite;
use bytes::Bytes;
use holdfast_replicator::write::request::{Failure, Wait};
use holdfast_storage::plan::op::{Op, Reply};
use holdfast_storage::types::Ino;
use std::sync::Arc;

impl<B: Backend> Desk<B> {
    /// As `change_when`, for pages of a mapping: no program waits for the answer. If it isn't known what is stored, the kernel
    /// is told to look.
    pub(crate) fn write_back<R: Refuse>(
        self: &Arc<Self>,
        wait: Wait,
        reply: R,
        op: Op,
        ino: Ino,
        give: impl FnOnce(&Self, Reply, R) + Send + 'static,
    ) {
        self.change_or(
            self.deadline_ms(),
            wait,
            reply,
            op,
            give,
            move |desk, failure, doubt, reply| {
                desk.opens.lost(ino);
                // What was refused is known: the pages stay as they are in memory, for a mapping that processes share must not jump back.
                if !matches!(failure, Failure::Refused(_)) {
                    desk.doubt(doubt);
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
        (ino, believed): (Ino, u64),
        data: Bytes,
        clear_setid: bool,
    ) {
        let deadline_ms = self.deadline_ms();
        let find = move |desk: &Arc<Self>| Ok(desk.backend.getattr(ino)?.size);
        self.ask_by(deadline_ms, reply, find, move |desk, offset, reply| {
            if offset == believed {
                desk.opens.settle(ino);
            }
            let op = Op::Write {
                ino,
                offset,
                data,
                clear_setid,
            };
            desk.change_by(deadline_ms, wait, reply, op, move |desk, outcome, reply| {
                reply.written(written(&outcome));
                if offset != believed {
                    // It keeps the bytes where it believes that they are, and until it has the answer it holds those pages.
                    desk.doubt_end(ino);
                }
            });
        });
    }
}
