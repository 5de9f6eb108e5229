//! Helpers that turn a failure or the result of a change into a reply.

use crate::protocol::errno;
use fuser::{
    Errno, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyLseek,
    ReplyOpen, ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr,
};
use holdfast_replicator::write::request::Failure;
use holdfast_storage::disk::Space;
use holdfast_storage::meta::record::Inode;
use holdfast_storage::plan::op::Reply;
use holdfast_storage::types::{BLOCK, Ino, MAX_NAME};

/// A reply that can carry an error, as all of fuser's replies can.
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

/// Extracts the inode that the planner returns for a create, link or setattr.
pub(crate) fn inode(outcome: Reply) -> (Ino, Inode) {
    match outcome {
        Reply::Inode(ino, inode) => (ino, inode),
        other => unreachable!("internal error: expected an inode as the result, got {other:?}"),
    }
}

/// Extracts the length that the planner returns for a write.
pub(crate) fn written(outcome: &Reply) -> u32 {
    match outcome {
        Reply::Written(len) => *len,
        other => unreachable!("internal error: expected the length of a write as the result, got {other:?}"),
    }
}

/// Answers `statfs`. All free space is reported as available, also by a read-only mount, which would otherwise look like
/// a full disk to monitoring.
pub(crate) fn with_space(reply: ReplyStatfs, space: Space) {
    let (blocks, free) = (space.total / BLOCK, space.free / BLOCK);
    // If only the free space limits the number of inodes, report as many files as blocks.
    let (files, free_files) = if space.files == u64::MAX {
        (blocks, free)
    } else {
        (space.files, space.free_files)
    };
    let block = BLOCK as u32;
    reply.statfs(blocks, free, free, files, free_files, block, MAX_NAME as u32, block);
}
