//! Gives each request a deadline, passes it to the backend and sends the reply.
//!
//! A *query* reads the store through the read pool, and replies once the lease allows it. A *change* is submitted to
//! the replicator, which calls back when the change is safe enough to be acknowledged.

use crate::backend::Backend;
use crate::cache::holes::Punches;
use crate::cache::invalidation::{Invalidation, Invalidator, WHOLE_FILE};
use crate::cache::kernel::Kernel;
use crate::cache::listings::Listings;
use crate::cache::open_files::OpenFiles;
use crate::cache::orphans::Orphans;
use crate::options::Options;
use crate::protocol::attr;
use crate::protocol::reply::{Refuse, inode};
use crate::read_pool::{PendingReply, ReadPool};
use crate::requests::seal::Seals;
use crate::requests::stale_attributes::{Pending, Stale};
use fuser::{FileAttr, ReplyEmpty, ReplyEntry};
use holdfast_replicator::write::request::{Failure, Request, Wait};
use holdfast_storage::meta::record::Inode;
use holdfast_storage::plan::op::{Op, Reply};
use holdfast_storage::types::Ino;
use std::convert::Infallible;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

/// A query may be failed up to this long after its deadline.
const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The state that the requests of one mount share. Their replies still need it after the receiving thread has moved on.
pub(crate) struct Dispatcher<B> {
    pub(crate) backend: Arc<B>,
    pub(crate) listings: Listings,
    pub(crate) open_files: Arc<OpenFiles>,
    pub(crate) orphans: Arc<Orphans>,
    pub(crate) options: Options,
    pub(crate) invalidator: Invalidator,
    pub(crate) punches: Arc<Punches>,
    /// Sends the orphans that the kernel has forgotten to the reaper.
    pub(crate) forgotten: Sender<Ino>,
    pub(crate) stale: Pending,
    /// The inode of the last write, until its size is queried.
    pub(crate) last_written: AtomicU64,
    pub(crate) kernel: OnceLock<Weak<Kernel>>,
    pub(crate) seals: Seals,
    pub(crate) read_pool: Arc<ReadPool>,
    /// Dropping this sender tells `watch_deadlines` that the mount has ended.
    pub(crate) _alive: Sender<Infallible>,
}

impl<B: Backend> Dispatcher<B> {
    pub(crate) fn deadline_ms(&self) -> u64 {
        let wait_ms = u64::try_from(self.options.deadline.as_millis()).unwrap_or(u64::MAX);
        self.backend.now_ms().saturating_add(wait_ms)
    }

    /// Passes `found` and the reply to `respond` once the lease allows a reply. An error waits for the lease too,
    /// because "not found" is also a statement about the data.
    pub(crate) fn answer<T, R>(
        &self,
        deadline_ms: u64,
        reply: R,
        found: Result<T, Failure>,
        respond: impl FnOnce(T, R) + Send + 'static,
    ) where
        T: Send + 'static,
        R: Refuse,
    {
        let done = move |leased: Result<(), Failure>| match leased.and(found) {
            Ok(found) => respond(found, reply),
            Err(failure) => reply.refuse(failure),
        };
        self.backend.answer(deadline_ms, Box::new(done));
    }

    /// Replies with what `find` reads from the store.
    pub(crate) fn query<T, R>(
        self: &Arc<Self>,
        reply: R,
        find: impl FnOnce(&Arc<Self>) -> Result<T, Failure> + Send + 'static,
        respond: impl FnOnce(&Arc<Self>, T, R) + Send + 'static,
    ) where
        T: Send + 'static,
        R: Refuse,
    {
        self.query_with_deadline(self.deadline_ms(), reply, find, respond);
    }

    /// Works like `query` with a given deadline, so that all steps of a request can share one.
    pub(crate) fn query_with_deadline<T, R>(
        self: &Arc<Self>,
        deadline_ms: u64,
        reply: R,
        find: impl FnOnce(&Arc<Self>) -> Result<T, Failure> + Send + 'static,
        respond: impl FnOnce(&Arc<Self>, T, R) + Send + 'static,
    ) where
        T: Send + 'static,
        R: Refuse,
    {
        // The read and the deadline compete for the reply. The first to take it answers, so a stalled disk cannot keep
        // the request waiting.
        let pending = Arc::new(PendingReply::new(reply));
        let dispatcher = Arc::clone(self);
        let pending_for_read = Arc::clone(&pending);
        self.read_pool.run(deadline_ms, pending, move || {
            let found = find(&dispatcher);
            // The lease is checked after the read. It may have expired during the read, and another node may have
            // changed the data since.
            if let Some(reply) = pending_for_read.take() {
                let for_reply = Arc::clone(&dispatcher);
                dispatcher.answer(deadline_ms, reply, found, move |found, reply| {
                    respond(&for_reply, found, reply);
                });
            }
        });
    }

    /// Submits a change that waits for as much durability as its class requires.
    pub(crate) fn change<R: Refuse>(
        self: &Arc<Self>,
        reply: R,
        op: Op,
        respond: impl FnOnce(&Self, Reply, R) + Send + 'static,
    ) {
        self.change_with_deadline(self.deadline_ms(), Wait::Sequenced, reply, op, respond);
    }

    /// Works like `change`, with a given deadline. The change waits at least for `wait`.
    pub(crate) fn change_with_deadline<R: Refuse>(
        self: &Arc<Self>,
        deadline_ms: u64,
        wait: Wait,
        reply: R,
        op: Op,
        respond: impl FnOnce(&Self, Reply, R) + Send + 'static,
    ) {
        self.change_with_failure_callback(
            deadline_ms,
            wait,
            reply,
            op,
            respond,
            |dispatcher, failure, invalidation, reply| {
                // The change may still take effect, so the kernel must not trust what it has cached.
                if failure == Failure::Deadline {
                    dispatcher.invalidate(invalidation);
                }
                reply.refuse(failure);
            },
        );
    }

    /// Submits a change, and calls `respond` if it succeeds and `failed` if not. `failed` must record the failure
    /// before it replies, so that an `fsync` after the reply knows of it.
    pub(crate) fn change_with_failure_callback<R: Refuse>(
        self: &Arc<Self>,
        deadline_ms: u64,
        wait: Wait,
        reply: R,
        op: Op,
        respond: impl FnOnce(&Self, Reply, R) + Send + 'static,
        failed: impl FnOnce(&Self, Failure, Invalidation, R) + Send + 'static,
    ) {
        let dispatcher = Arc::clone(self);
        // Take what the callback needs from the operation before it is moved into the request.
        let invalidation = Invalidation::for_op(&op);
        invalidation.directories().for_each(|dir| self.drop_open_listing(dir));
        let stale = Stale::after(&op);
        let may_orphan = matches!(
            op,
            Op::CreateUnnamed { .. } | Op::Unlink { .. } | Op::Rmdir { .. } | Op::Rename { .. }
        );
        let done = move |outcome: Result<Reply, Failure>| match outcome {
            Ok(outcome) => {
                stale
                    .into_iter()
                    .flatten()
                    .for_each(|stale| dispatcher.note_stale(stale));
                // Track the orphan before replying, because the kernel may forget the inode right after the reply.
                if let Reply::Done { orphaned: Some(ino) } = outcome {
                    dispatcher.orphans.add(ino);
                }
                respond(&dispatcher, outcome, reply);
            }
            Err(failure) => {
                let unknown = stale.into_iter().flatten().filter(|_| failure == Failure::Deadline);
                unknown.for_each(|stale| dispatcher.note_stale(stale));
                // The change may still take effect and leave an orphan that only a scan of the store finds.
                if may_orphan && !matches!(failure, Failure::Refused(_)) {
                    dispatcher.orphans.request_scans();
                }
                failed(&dispatcher, failure, invalidation, reply);
            }
        };
        self.backend.submit(Request {
            op,
            wait,
            deadline_ms,
            done: Box::new(done),
        });
    }

    pub(crate) fn note_stale(&self, stale: Stale) {
        let kernel = self.kernel.get().and_then(Weak::upgrade);
        self.stale.note(stale, kernel.as_deref());
    }

    /// Makes the kernel drop the names and the file that a change with an unknown outcome may have affected.
    pub(crate) fn invalidate(&self, invalidation: Invalidation) {
        let ino = invalidation.ino;
        self.invalidator.invalidate_names(invalidation);
        if let Some(ino) = ino {
            self.invalidate_size(ino);
        }
    }

    /// Invalidates a file for which the kernel may have the wrong size.
    pub(crate) fn invalidate_size(&self, ino: Ino) {
        self.open_files.begin_invalidation(ino);
        let open_files = Arc::clone(&self.open_files);
        self.invalidator
            .invalidate_pages(ino, WHOLE_FILE, move || open_files.end_invalidation(ino));
    }

    /// Submits a change whose reply carries no data.
    pub(crate) fn change_only(self: &Arc<Self>, reply: ReplyEmpty, op: Op) {
        self.change(reply, op, |_, _, reply| reply.ok());
    }

    /// Submits a change whose reply is a directory entry with its inode.
    pub(crate) fn change_entry(self: &Arc<Self>, reply: ReplyEntry, op: Op) {
        self.change(reply, op, Self::respond_with_entry);
    }

    pub(crate) fn respond_with_entry(&self, outcome: Reply, reply: ReplyEntry) {
        self.entry(&inode(outcome), reply, |attr, reply| {
            reply.entry_with_ttls(&attr::changed_ttl(attr), &attr::TTL, attr, attr::GENERATION);
        });
    }

    /// Converts an inode to FUSE attributes and passes them to `respond`, or refuses the request if that fails.
    pub(crate) fn entry<R: Refuse>(&self, (ino, inode): &(Ino, Inode), reply: R, respond: impl FnOnce(&FileAttr, R)) {
        match attr::of(*ino, inode) {
            Ok(attr) => respond(&attr, reply),
            Err(failure) => reply.refuse(failure),
        }
    }
}

/// Fails the queries that have passed their deadline, until the mount ends.
pub(crate) fn watch_deadlines<B: Backend>(ended: &Receiver<Infallible>, dispatcher: &Weak<Dispatcher<B>>) {
    while let Err(RecvTimeoutError::Timeout) = ended.recv_timeout(DEADLINE_CHECK_INTERVAL) {
        if let Some(dispatcher) = dispatcher.upgrade() {
            dispatcher.read_pool.expire_until(dispatcher.backend.now_ms());
        }
    }
}
