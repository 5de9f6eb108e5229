//! The way of a request through the mount: a deadline, the backend, the answer.

use crate::attr;
use crate::backend::Backend;
use crate::doubt::{Doubt, Doubts, WHOLE};
use crate::errno;
use crate::listings::Listings;
use crate::mount::Options;
use crate::opening::Handle;
use crate::opens::Opens;
use crate::orphans::Orphans;
use crate::punched::Punched;
use crate::reads::{Asked, Nobody, Reads};
use crate::seal::{Seals, is_to_be_sealed};
use crate::traffic::{self, TimedWrite};
use bytes::Bytes;
use fuser::{
    Errno, FileAttr, FileHandle, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty,
    ReplyEntry, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr,
};
use holdfast_replicator::runtime::clock::boottime;
use holdfast_replicator::write::request::{Failure, Request, Scope, Wait};
use holdfast_storage::meta::class::Close;
use holdfast_storage::meta::record::Inode;
use holdfast_storage::plan::op::{Op, Reply};
use holdfast_storage::types::Ino;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use tracing::debug;

/// All replies of fuser can carry an error.
pub(crate) trait Refuse: Send + 'static {
    fn errno(self, errno: Errno);

    fn refuse(self, failure: Failure)
    where
        Self: Sized,
    {
        self.errno(errno::of(failure));
    }
}

macro_rules! refuse {
    ($($reply:ty),* $(,)?) => {$(
        impl Refuse for $reply {
            fn errno(self, errno: Errno) {
                self.error(errno);
            }
        }
    )*};
}

refuse!(
    ReplyAttr,
    ReplyCreate,
    ReplyData,
    ReplyDirectory,
    ReplyDirectoryPlus,
    ReplyEmpty,
    ReplyEntry,
    ReplyLseek,
    ReplyOpen,
    ReplyStatfs,
    ReplyStatx,
    ReplyWrite,
    ReplyXattr,
);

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

    /// Bytes of a file. What has rotted here is mended from a peer first.
    pub(crate) fn read(self: &Arc<Self>, reply: ReplyData, ino: Ino, offset: u64, len: usize) {
        self.read_by(
            self.deadline_ms(),
            Arc::new(Asked::new(reply)),
            (ino, offset, len),
            true,
        );
    }

    fn read_by(
        self: &Arc<Self>,
        deadline_ms: u64,
        asked: Arc<Asked<ReplyData>>,
        (ino, offset, len): (Ino, u64, usize),
        may_mend: bool,
    ) {
        let (desk, also) = (Arc::clone(self), Arc::clone(&asked));
        self.reads.run(deadline_ms, asked, move || {
            let data = desk.backend.read(ino, offset, len);
            if may_mend && matches!(data, Err(Failure::Rotten)) {
                let then = Arc::clone(&desk);
                let kept = Arc::clone(&also);
                desk.reads.keep(deadline_ms, kept);
                let again = move || then.read_by(deadline_ms, also, (ino, offset, len), false);
                desk.backend.mend(ino, offset, len, Box::new(again));
            } else if let Some(reply) = also.take() {
                desk.answer(deadline_ms, reply, data, |data, reply| {
                    traffic::count_read(data.len());
                    reply.data(&data);
                });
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
    fn doubt_end(&self, ino: Ino) {
        self.opens.doubt(ino);
        let opens = Arc::clone(&self.opens);
        self.doubts.forget_pages(ino, WHOLE, move || opens.forgotten(ino));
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

    pub(crate) fn attr(&self, ino: Ino) -> Result<FileAttr, Failure> {
        let inode = self.backend.getattr(ino)?;
        if inode.nlink == 0 {
            // The answer to the removal may have been lost.
            self.orphans.add(ino);
        }
        self.describe(ino, &inode)
    }

    /// With what it takes on the disk, which has to be asked; if that can't say, as if it had no holes. So it is while somebody may write:
    /// the kernel may have what was stored into one through a mapping, and `SEEK_DATA` doesn't know of that.
    pub(crate) fn describe(&self, ino: Ino, inode: &Inode) -> Result<FileAttr, Failure> {
        let mut attr = attr::of(ino, inode)?;
        if attr::may_have_holes(inode)
            && self.opens.writers_of(ino) == 0
            && let Ok(taken) = self.backend.taken(ino, inode.size)
        {
            attr.blocks = taken / 512;
        }
        Ok(attr)
    }

    /// Where this reading of a directory stops.
    pub(crate) fn listing_end(&self, dir: Ino, handle: FileHandle, offset: u64) -> Result<u64, Failure> {
        if offset == 0 {
            self.listings.begin(handle, self.backend.getattr(dir)?.next_cookie);
        }
        Ok(self.listings.end(handle))
    }

    pub(crate) fn sync(&self, deadline_ms: u64, reply: ReplyEmpty, ino: Ino) {
        if self.opens.has_lost(ino) {
            self.forgive(ino);
            traffic::FSYNCS.finish(boottime(), false);
            return reply.errno(Errno::EIO);
        }
        self.when_committed(Scope::File(ino), deadline_ms, reply);
    }

    pub(crate) fn when_committed(&self, scope: Scope, deadline_ms: u64, reply: ReplyEmpty) {
        let began = boottime();
        let done = move |synced: Result<(), Failure>| {
            traffic::FSYNCS.finish(began, synced.is_ok());
            match synced {
                Ok(()) => reply.ok(),
                Err(failure) => reply.refuse(failure),
            }
        };
        self.backend.sync(scope, deadline_ms, Box::new(done));
    }

    /// Once nobody relies any longer on what was lost, the kernel shows what is stored; only then is the loss forgotten.
    fn forgive(&self, ino: Ino) {
        if self.opens.may_forgive(ino) {
            let opens = Arc::clone(&self.opens);
            self.doubts.forget_pages(ino, WHOLE, move || opens.forgive(ino));
        }
    }

    /// A descriptor of this file is being closed that may write.
    pub(crate) fn flush(self: &Arc<Self>, reply: ReplyEmpty, ino: Ino) {
        let find = move |desk: &Arc<Self>| Ok(desk.backend.getattr(ino)?.class.profile().close);
        let deadline_ms = self.deadline_ms();
        self.ask_by(deadline_ms, reply, find, move |desk, close, reply| match close {
            Close::Nothing => reply.ok(),
            Close::Durable | Close::Sealed => desk.sync(deadline_ms, reply, ino),
        });
    }

    /// Nothing refers any more to an open file, nor to a mapping of it.
    pub(crate) fn released(self: &Arc<Self>, ino: Ino, handle: Handle) {
        if self.opens.closed(ino, handle) > 0 || !handle.access.writes() {
            return;
        }
        self.forgive(ino);
        let desk = Arc::clone(self);
        // From here on, whatever readers are busy with.
        let counted = self.seals.count();
        self.reads.run(u64::MAX, Arc::new(Nobody), move || {
            let Ok(inode) = desk.backend.getattr(ino) else { return };
            if is_to_be_sealed(&inode) {
                desk.seals.seal(ino, counted);
            }
            // While there was a writer it was told that there are none.
            if attr::may_have_holes(&inode) {
                desk.doubts.forget_attributes(ino);
            }
        });
    }

    /// The kernel says that it has forgotten an inode.
    pub(crate) fn forget(&self, ino: Ino) {
        if self.orphans.has(ino) {
            // Fails only when the mount has ended.
            let _ = self.forgotten.send(ino);
        }
    }

    /// The log carries it out after the removal of the last name, or neither.
    pub(crate) fn reap(&self, ino: Ino) {
        let orphans = Arc::clone(&self.orphans);
        let done = move |outcome: Result<Reply, Failure>| match outcome {
            // Refused: it is gone already.
            Ok(_) | Err(Failure::Refused(_)) => {}
            Err(failure) => {
                debug!(%ino, %failure, "cannot free a deleted file");
                orphans.doubt();
            }
        };
        let deadline_ms = self.deadline_ms();
        self.backend.submit(Request {
            op: Op::Reap { ino },
            wait: Wait::Sequenced,
            deadline_ms,
            done: Box::new(done),
        });
    }
}

/// The planner answers create, link and setattr with the inode.
pub(crate) fn inode(outcome: Reply) -> (Ino, Inode) {
    match outcome {
        Reply::Inode(ino, inode) => (ino, inode),
        other => unreachable!("internal error: expected an inode as the result, got {other:?}"),
    }
}

/// The planner answers a write with its length.
pub(crate) fn written(outcome: &Reply) -> u32 {
    match outcome {
        Reply::Written(len) => *len,
        other => unreachable!("internal error: expected the length of a write as the result, got {other:?}"),
    }
}
