//! Punches holes and zeroes ranges, in step with the page cache.

use crate::backend::Backend;
use crate::cache::holes::Punching;
use crate::protocol::reply::Refuse;
use crate::read_pool::Asked;
use crate::requests::dispatcher::Desk;
use fuser::ReplyEmpty;
use holdfast_replicator::write::request::Wait;
use holdfast_storage::plan::op::Op;
use holdfast_storage::types::Ino;
use std::ops::Range;
use std::sync::Arc;

impl<B: Backend> Desk<B> {
    /// Makes a hole or zeros, also of what the kernel writes back from mappings before it hears that they are there. Twice: once the
    /// kernel has forgotten its pages, whatever was on its way has arrived, some of it over the first hole perhaps.
    pub(crate) fn punch(self: &Arc<Self>, reply: ReplyEmpty, op: Op, ino: Ino, range: Range<u64>) {
        let deadline_ms = self.deadline_ms();
        let under_way = self.punched.begin(ino, range.clone());
        let desk = Arc::clone(self);
        self.change_by(
            deadline_ms,
            Wait::Sequenced,
            reply,
            op.clone(),
            move |also, _, reply| {
                under_way.is_there();
                let pages = range.clone();
                also.without_pages(deadline_ms, Punching(reply, under_way), ino, pages, move |reply| {
                    desk.change_by(deadline_ms, Wait::Sequenced, reply, op, move |also, _, reply| {
                        also.without_pages(deadline_ms, reply, ino, range, |Punching(reply, under_way)| {
                            drop(under_way);
                            reply.ok();
                        });
                    });
                });
            },
        );
    }

    /// Goes on with the reply once the kernel has written back and dropped those pages, unless the deadline comes first.
    fn without_pages<R: Refuse>(
        &self,
        deadline_ms: u64,
        reply: R,
        ino: Ino,
        range: Range<u64>,
        then: impl FnOnce(R) + Send + 'static,
    ) {
        let asked = Arc::new(Asked::new(reply));
        self.reads.keep(deadline_ms, asked.clone());
        self.doubts.forget_pages(ino, range, move || {
            if let Some(reply) = asked.take() {
                then(reply);
            }
        });
    }
}
