//! Reads file data and attributes.

use crate::backend::Backend;
use crate::protocol::attr;
use crate::read_pool::PendingReply;
use crate::requests::dispatcher::Dispatcher;
use crate::traffic;
use fuser::{FileAttr, ReplyData};
use holdfast_replicator::write::request::Failure;
use holdfast_storage::meta::record::Inode;
use holdfast_storage::types::Ino;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

impl<B: Backend> Dispatcher<B> {
    /// Reads bytes of a file. Corrupt blocks are first repaired from a peer.
    pub(crate) fn read(self: &Arc<Self>, reply: ReplyData, ino: Ino, offset: u64, len: usize) {
        let may_repair = true;
        self.read_by(
            self.deadline_ms(),
            Arc::new(PendingReply::new(reply)),
            (ino, offset, len),
            may_repair,
        );
    }

    fn read_by(
        self: &Arc<Self>,
        deadline_ms: u64,
        pending: Arc<PendingReply<ReplyData>>,
        (ino, offset, len): (Ino, u64, usize),
        may_repair: bool,
    ) {
        let (dispatcher, also) = (Arc::clone(self), Arc::clone(&pending));
        self.read_pool.run(deadline_ms, pending, move || {
            let data = dispatcher.backend.read(ino, offset, len);
            if may_repair && matches!(data, Err(Failure::Corrupt)) {
                let then = Arc::clone(&dispatcher);
                let watched = Arc::clone(&also);
                dispatcher.read_pool.watch(deadline_ms, watched);
                // Repair only once, so that a block that stays corrupt fails the read.
                let may_repair = false;
                let again = move || then.read_by(deadline_ms, also, (ino, offset, len), may_repair);
                dispatcher.backend.repair_range(ino, offset, len, Box::new(again));
            } else if let Some(reply) = also.take() {
                dispatcher.answer(deadline_ms, reply, data, |data, reply| {
                    traffic::count_read(data.len());
                    reply.data(&data);
                });
            }
        });
    }

    /// Spares a request when a program extends a file page by page and asks for its size in between, as PostgreSQL does.
    ///
    /// Whenever the kernel stores attributes, it asks for `security.capability` again before the next write. It ignores
    /// those that follow an invalidation, and then uses the size that it knows from its own writes.
    pub(crate) fn keep_known_size(&self, ino: Ino) {
        let follows_write = self.last_written.compare_exchange(ino.0, 0, Relaxed, Relaxed).is_ok();
        if follows_write
            && !self.open_files.is_size_stale(ino)
            && let Some(kernel) = self.kernel.get().and_then(Weak::upgrade)
        {
            // After a failure, the kernel only asks once more.
            let _ = kernel.invalidate_attributes(ino);
        }
    }

    pub(crate) fn attr(&self, ino: Ino) -> Result<FileAttr, Failure> {
        let inode = self.backend.getattr(ino)?;
        if inode.nlink == 0 {
            // The orphan may not be tracked yet, if the removal of its last name had an unknown outcome.
            self.orphans.add(ino);
        }
        self.describe(ino, &inode)
    }

    /// Returns the attributes, including the space that the file occupies on the disk.
    ///
    /// The file is reported without holes if the disk cannot be queried. The same is true while the file is open for
    /// writing, because the kernel may hold bytes that were stored into a hole through a mapping. `SEEK_DATA` does not
    /// see those bytes until writeback.
    pub(crate) fn describe(&self, ino: Ino, inode: &Inode) -> Result<FileAttr, Failure> {
        let mut attr = attr::of(ino, inode)?;
        if attr::may_have_holes(inode)
            && self.open_files.writers_of(ino) == 0
            && let Ok(taken) = self.backend.taken(ino, inode.size)
        {
            attr.blocks = taken / 512;
        }
        Ok(attr)
    }
}
