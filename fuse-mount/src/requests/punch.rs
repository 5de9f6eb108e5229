//! Punches holes and zeroes ranges, in step with the page cache.

use crate::backend::Backend;
use crate::cache::holes::PunchReply;
use crate::protocol::reply::Refuse;
use crate::read_pool::PendingReply;
use crate::requests::dispatcher::Dispatcher;
use fuser::ReplyEmpty;
use holdfast_replicator::write::request::Wait;
use holdfast_storage::plan::op::Op;
use holdfast_storage::types::Ino;
use std::ops::Range;
use std::sync::Arc;

impl<B: Backend> Dispatcher<B> {
    /// Punches or zeroes a range, including what the kernel writes back from mappings before it gets the reply.
    ///
    /// The operation runs twice. Once the pages are invalidated, every write-back that was in flight has arrived, and
    /// some may have overwritten the first hole.
    pub(crate) fn punch(self: &Arc<Self>, reply: ReplyEmpty, op: Op, ino: Ino, range: Range<u64>) {
        let deadline_ms = self.deadline_ms();
        let guard = self.punches.begin(ino, range.clone());
        let dispatcher = Arc::clone(self);
        self.change_with_deadline(
            deadline_ms,
            Wait::Sequenced,
            reply,
            op.clone(),
            move |also, _, reply| {
                guard.mark_stored();
                let pages = range.clone();
                also.after_invalidation(deadline_ms, PunchReply(reply, guard), ino, pages, move |reply| {
                    dispatcher.change_with_deadline(deadline_ms, Wait::Sequenced, reply, op, move |also, _, reply| {
                        also.after_invalidation(deadline_ms, reply, ino, range, |PunchReply(reply, guard)| {
                            drop(guard);
                            reply.ok();
                        });
                    });
                });
            },
        );
    }

    /// Passes the reply to `then` once the kernel has written back and dropped these pages, unless the deadline comes
    /// first.
    fn after_invalidation<R: Refuse>(
        &self,
        deadline_ms: u64,
        reply: R,
        ino: Ino,
        range: Range<u64>,
        then: impl FnOnce(R) + Send + 'static,
    ) {
        let pending = Arc::new(PendingReply::new(reply));
        self.read_pool.watch(deadline_ms, pending.clone());
        self.invalidator.invalidate_pages(ino, range, move || {
            if let Some(reply) = pending.take() {
                then(reply);
            }
        });
    }
}
