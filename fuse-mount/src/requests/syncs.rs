//! Handles `fsync`, `syncfs` and the closing of files.

use crate::backend::Backend;
use crate::cache::access::Access;
use crate::cache::invalidation::WHOLE_FILE;
use crate::protocol::attr;
use crate::protocol::reply::Refuse;
use crate::read_pool::NoReply;
use crate::recordings::interrupted::is_exiting;
use crate::requests::dispatcher::Dispatcher;
use crate::requests::seal::is_to_be_sealed;
use crate::traffic;
use fuser::{Errno, ReplyEmpty};
use holdfast_replicator::write::request::{Failure, Scope};
use holdfast_storage::meta::class::Close;
use holdfast_storage::types::Ino;
use holdfast_system::clock::boottime;
use std::sync::Arc;

impl<B: Backend> Dispatcher<B> {
    /// Handles `fsync`. It fails if mapped pages of the file could not be written back, and otherwise waits for the
    /// commit of the file's changes.
    pub(crate) fn sync(&self, deadline_ms: u64, reply: ReplyEmpty, ino: Ino) {
        if self.open_files.report_loss(ino) {
            self.clear_loss(ino);
            let succeeded = false;
            traffic::FSYNCS.finish(boottime(), succeeded);
            return reply.errno(Errno::EIO);
        }
        self.when_committed(Scope::File(ino), deadline_ms, reply);
    }

    /// Replies once all changes in the scope are durable on a quorum, and records how long that took.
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

    /// Clears the record of a failed write-back (a loss), once an `fsync` has reported it and the file has no writer.
    /// The pages are invalidated first, so that the kernel shows what is stored.
    fn clear_loss(&self, ino: Ino) {
        if self.open_files.begin_clearing_loss(ino) {
            let open_files = Arc::clone(&self.open_files);
            self.invalidator
                .invalidate_pages(ino, WHOLE_FILE, move || open_files.finish_clearing_loss(ino));
        }
    }

    /// Handles the close of a descriptor that may write to this file. The file's class decides whether `close` waits
    /// like `fsync`.
    pub(crate) fn flush(self: &Arc<Self>, reply: ReplyEmpty, ino: Ino, thread_id: u32) {
        let find = move |dispatcher: &Arc<Self>| {
            let close = dispatcher.backend.getattr(ino)?.class.profile().close;
            if close == Close::Sealed {
                dispatcher.open_files.set_abandoned(ino, is_exiting(thread_id));
            }
            Ok(close)
        };
        let deadline_ms = self.deadline_ms();
        self.query_with_deadline(deadline_ms, reply, find, move |dispatcher, close, reply| match close {
            Close::Nothing => reply.ok(),
            Close::Durable | Close::Sealed => dispatcher.sync(deadline_ms, reply, ino),
        });
    }

    /// Handles the release of an open file, to which no descriptor or mapping refers any more.
    pub(crate) fn released(self: &Arc<Self>, ino: Ino, access: Access) {
        let is_abandoned = access.writes() && self.open_files.is_abandoned(ino);
        // Only the release of the last writer leaves work to do.
        if self.open_files.closed(ino, access) > 0 || !access.writes() {
            return;
        }
        self.clear_loss(ino);
        let dispatcher = Arc::clone(self);
        // Count the file as unsealed before the work is queued, so that a switchover waits for its seal (the hash of a
        // recording) even if the read pool is busy.
        let unsealed = self.seals.count();
        self.read_pool.run(u64::MAX, Arc::new(NoReply), move || {
            let Ok(inode) = dispatcher.backend.getattr(ino) else {
                return;
            };
            if is_to_be_sealed(&inode) && !(is_abandoned && dispatcher.backend.abandon(ino)) {
                dispatcher.seals.seal(ino, unsealed);
            }
            // While the file had a writer, the attributes that the kernel received showed no holes, so they may be
            // wrong now.
            if attr::may_have_holes(&inode) {
                dispatcher.invalidator.invalidate_attributes(ino);
            }
        });
    }
}
