//! Handles `fsync`, `syncfs` and the closing of files.

use crate::backend::Backend;
use crate::cache::invalidation::WHOLE;
use crate::cache::mode::Handle;
use crate::protocol::attr;
use crate::protocol::reply::Refuse;
use crate::read_pool::Nobody;
use crate::requests::dispatcher::Desk;
use crate::requests::seal::is_to_be_sealed;
use crate::traffic;
use fuser::{Errno, ReplyEmpty};
use holdfast_replicator::runtime::clock::boottime;
use holdfast_replicator::write::request::{Failure, Scope};
use holdfast_storage::meta::class::Close;
use holdfast_storage::types::Ino;
use std::sync::Arc;

impl<B: Backend> Desk<B> {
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
}
