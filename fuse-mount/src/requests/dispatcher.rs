//! The way of a request through the mount: a deadline, the backend, the answer.

use crate::backend::Backend;
use crate::cache::holes::Punched;
use crate::cache::invalidation::{Doubt, Doubts, WHOLE};
use crate::cache::open_files::Opens;
use crate::cache::orphans::Orphans;
use crate::options::Options;
use crate::protocol::attr;
use crate::protocol::reply::{Refuse, inode};
use crate::read_pool::{Asked, Reads};
use crate::requests::listings::Listings;
use crate::requests::seal::Seals;
use fuser::{FileAttr, ReplyEmpty, ReplyEntry};
use holdfast_replicator::write::request::{Failure, Request, Wait};
use holdfast_storage::meta::record::Inode;
use holdfast_storage::plan::op::{Op, Reply};
use holdfast_storage::types::Ino;
use std::convert::Infallible;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How late a question may be refused.
const LOOK: Duration = Duration::from_millis(250);

/// What the requests of one mount share, and what their answers need after the request's own thread has gone on.
pub(crate) struct Desk<B> {
    pub(crate) backend: Arc<B>,
    pub(crate) listings: Listings,
    pub(crate) opens: Arc<Opens>,
    pub(crate) orphans: Arc<Orphans>,
    pub(crate) options: Options,
    pub(crate) doubts: Doubts,
    pub(crate) punched: Arc<Punched>,
    /// Orphans that the kernel has let go of.
    pub(crate) forgotten: Sender<Ino>,
    pub(crate) seals: Seals,
    pub(crate) reads: Arc<Reads>,
    /// Tells who watches the reads that the mount has ended.
    pub(crate) _lives: Sender<Infallible>,
}

impl<B: Backend> Desk<B> {
    pub(crate) fn deadline_ms(&self) -> u64 {
        let wait_ms = u64::try_from(self.options.deadline.as_millis()).unwrap_or(u64::MAX);
        self.backend.now_ms().saturating_add(wait_ms)
    }

    /// Hands `found` and the reply to `give` when it may be answered. That a thing isn't there is an answer, too.
    pub(crate) fn answer<T, R>(
        &self,
        deadline_ms: u64,
        reply: R,
        found: Result<T, Failure>,
        give: impl FnOnce(T, R) + Send + 'static,
    ) where
        T: Send + 'static,
        R: Refuse,
    {
        let done = move |leased: Result<(), Failure>| match leased.and(found) {
            Ok(found) => give(found, reply),
            Err(failure) => reply.refuse(failure),
        };
        self.backend.answer(deadline_ms, Box::new(done));
    }

    /// Answers with what `find` reads from the store.
    pub(crate) fn ask<T, R>(
        self: &Arc<Self>,
        reply: R,
        find: impl FnOnce(&Arc<Self>) -> Result<T, Failure> + Send + 'static,
        give: impl FnOnce(&Arc<Self>, T, R) + Send + 'static,
    ) where
        T: Send + 'static,
        R: Refuse,
    {
        self.ask_by(self.deadline_ms(), reply, find, give);
    }

    /// For a request that has more to do than this: it has one deadline for all of it.
    pub(crate) fn ask_by<T, R>(
        self: &Arc<Self>,
        deadline_ms: u64,
        reply: R,
        find: impl FnOnce(&Arc<Self>) -> Result<T, Failure> + Send + 'static,
        give: impl FnOnce(&Arc<Self>, T, R) + Send + 'static,
    ) where
        T: Send + 'static,
        R: Refuse,
    {
        let asked = Arc::new(Asked::new(reply));
        let (desk, also) = (Arc::clone(self), Arc::clone(&asked));
        self.reads.run(deadline_ms, asked, move || {
            let found = find(&desk);
            if let Some(reply) = also.take() {
                let then = Arc::clone(&desk);
                desk.answer(deadline_ms, reply, found, move |found, reply| give(&then, found, reply));
            }
        });
    }

    /// A change that waits for what its class wants.
    pub(crate) fn change<R: Refuse>(
        self: &Arc<Self>,
        reply: R,
        op: Op,
        give: impl FnOnce(&Self, Reply, R) + Send + 'static,
    ) {
        self.change_when(Wait::Sequenced, reply, op, give);
    }

    pub(crate) fn change_when<R: Refuse>(
        self: &Arc<Self>,
        wait: Wait,
        reply: R,
        op: Op,
        give: impl FnOnce(&Self, Reply, R) + Send + 'static,
    ) {
        self.change_by(self.deadline_ms(), wait, reply, op, give);
    }

    pub(crate) fn change_by<R: Refuse>(
        self: &Arc<Self>,
        deadline_ms: u64,
        wait: Wait,
        reply: R,
        op: Op,
        give: impl FnOnce(&Self, Reply, R) + Send + 'static,
    ) {
        self.change_or(deadline_ms, wait, reply, op, give, |desk, failure, doubt, reply| {
            if failure == Failure::Deadline {
                desk.doubt(doubt);
            }
            reply.refuse(failure);
        });
    }

    /// `failed` answers then, once an `fsync` that follows the answer would know.
    pub(crate) fn change_or<R: Refuse>(
        self: &Arc<Self>,
        deadline_ms: u64,
        wait: Wait,
        reply: R,
        op: Op,
        give: impl FnOnce(&Self, Reply, R) + Send + 'static,
        failed: impl FnOnce(&Self, Failure, Doubt, R) + Send + 'static,
    ) {
        let desk = Arc::clone(self);
        let doubt = Doubt::about(&op);
        let may_orphan = matches!(
            op,
            Op::CreateUnnamed { .. } | Op::Unlink { .. } | Op::Rmdir { .. } | Op::Rename { .. }
        );
        let done = move |outcome: Result<Reply, Failure>| match outcome {
            Ok(outcome) => {
                if let Reply::Done { orphaned: Some(ino) } = outcome {
                    desk.orphans.add(ino);
                }
                give(&desk, outcome, reply);
            }
            Err(failure) => {
                if may_orphan && !matches!(failure, Failure::Refused(_)) {
                    desk.orphans.doubt();
                }
                failed(&desk, failure, doubt, reply);
            }
        };
        self.backend.submit(Request {
            op,
            wait,
            deadline_ms,
            done: Box::new(done),
        });
    }

    pub(crate) fn doubt(&self, doubt: Doubt) {
        let ino = doubt.ino;
        self.doubts.forget_names(doubt);
        if let Some(ino) = ino {
            self.doubt_end(ino);
        }
    }

    /// The kernel may be wrong about where a file ends.
    pub(crate) fn doubt_end(&self, ino: Ino) {
        self.opens.doubt(ino);
        let opens = Arc::clone(&self.opens);
        self.doubts.forget_pages(ino, WHOLE, move || opens.forgotten(ino));
    }

    /// A change that answers nothing but that it is done.
    pub(crate) fn change_only(self: &Arc<Self>, reply: ReplyEmpty, op: Op) {
        self.change(reply, op, |_, _, reply| reply.ok());
    }

    /// A change whose answer is the inode under a name.
    pub(crate) fn change_entry(self: &Arc<Self>, reply: ReplyEntry, op: Op) {
        self.change(reply, op, Self::give_entry);
    }

    pub(crate) fn give_entry(&self, outcome: Reply, reply: ReplyEntry) {
        self.entry(&inode(outcome), reply, |attr, reply| {
            reply.entry_with_ttls(&attr::changed_ttl(attr), &attr::TTL, attr, attr::GENERATION);
        });
    }

    pub(crate) fn entry<R: Refuse>(&self, (ino, inode): &(Ino, Inode), reply: R, give: impl FnOnce(&FileAttr, R)) {
        match attr::of(*ino, inode) {
            Ok(attr) => give(&attr, reply),
            Err(failure) => reply.refuse(failure),
        }
    }
}

/// Refuses what is late, until the mount ends.
pub(crate) fn watch<B: Backend>(ended: &Receiver<Infallible>, desk: &Weak<Desk<B>>) {
    while let Err(RecvTimeoutError::Timeout) = ended.recv_timeout(LOOK) {
        if let Some(desk) = desk.upgrade() {
            desk.reads.give_up_until(desk.backend.now_ms());
        }
    }
}
