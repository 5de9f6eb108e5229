//! Keeps programs from opening a file for writing while the daemon deletes it, because their bytes would be lost.
//!
//! Either the open comes first and the deletion is refused, or the open waits for the outcome and then gets `ESTALE`.
//! The kernel answers that by looking the path up again, so the program sees what it would have seen a moment later.
//!
//! The kernel does not cache the name during the deletion, or `stat` would find a file that listings no longer show.

use crate::protocol::errno;
use fuser::ReplyOpen;
use holdfast_storage::types::Ino;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;

enum Deletion {
    Running(Vec<ReplyOpen>),
    /// The file is deleted. An open may have looked the name up before the deletion, so this entry stays until the
    /// kernel has forgotten the inode.
    Done,
}

/// The daemon's deletions, indexed by the kernel's inode numbers.
#[derive(Default)]
pub(crate) struct Deletions(Mutex<HashMap<Ino, Deletion>>);

impl Deletions {
    /// If the file may be opened, calls `count`, which registers the file as open, and returns the reply. No deletion
    /// can begin during that call. Otherwise the open fails with `ESTALE`, at once or when the running deletion ends.
    pub(crate) fn admit(&self, ino: Ino, reply: ReplyOpen, count: impl FnOnce()) -> Option<ReplyOpen> {
        match self.0.lock().get_mut(&ino) {
            None => {
                count();
                return Some(reply);
            }
            Some(Deletion::Running(waiting)) => waiting.push(reply),
            Some(Deletion::Done) => reply.error(errno::LOOK_UP_AGAIN),
        }
        None
    }

    /// Returns how long the kernel may cache a name of this inode.
    pub(crate) fn name_ttl(&self, ino: Ino, usual: Duration) -> Duration {
        match self.0.lock().contains_key(&ino) {
            true => Duration::ZERO,
            false => usual,
        }
    }

    /// Begins a deletion. Returns false if the file is open for writing or already has a deletion.
    pub(crate) fn begin(&self, ino: Ino, is_written: impl FnOnce() -> bool) -> bool {
        let mut all = self.0.lock();
        let may_begin = !all.contains_key(&ino) && !is_written();
        all.extend(may_begin.then(|| (ino, Deletion::Running(Vec::new()))));
        may_begin
    }

    pub(crate) fn end(&self, ino: Ino, is_deleted: bool) {
        let before = match is_deleted {
            true => self.0.lock().insert(ino, Deletion::Done),
            false => self.0.lock().remove(&ino),
        };
        if let Some(Deletion::Running(waiting)) = before {
            waiting.into_iter().for_each(|reply| reply.error(errno::LOOK_UP_AGAIN));
        }
    }

    /// Call this when the kernel has forgotten the inode.
    pub(crate) fn forget(&self, ino: Ino) {
        self.0.lock().remove(&ino);
    }
}
