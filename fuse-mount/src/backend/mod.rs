//! The interface between the mount and the rest of the daemon. `replica` implements it for the replicator, and the
//! tests implement it in memory.

mod replica;

use bytes::Bytes;
use holdfast_replicator::write::request::{Done, Failure, Request, Scope};
use holdfast_storage::disk::Space;
use holdfast_storage::meta::record::{Child, Inode, Xattrs};
use holdfast_storage::types::Ino;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

/// The store behind a mount. Changes and waits never block the caller; reads may wait for the disk.
pub trait Backend: Send + Sync + 'static {
    /// `request.done` is called by the request's deadline, on any thread. For a write, that may be before this returns.
    fn submit(&self, request: Request);

    /// Calls `done` once everything in `scope` is durable on a quorum, and at the latest by the deadline.
    fn sync(&self, scope: Scope, deadline_ms: u64, done: Done<()>);

    /// Calls `done` at once on this thread if the lease is valid. Otherwise `done` waits until the lease is valid
    /// again, or fails. Every reply to a read passes through here after the read, so a node with an expired lease
    /// serves nothing.
    fn answer(&self, deadline_ms: u64, done: Done<()>);

    fn getattr(&self, ino: Ino) -> Result<Inode, Failure>;

    /// Fails with `Refusal::NotFound` if there is no such name.
    fn lookup(&self, parent: Ino, name: &[u8]) -> Result<(Ino, Inode), Failure>;

    /// Returns `limit` entries with cookies above `after`, in cookie order, without `.` and `..`. It returns fewer only
    /// at the end of the directory.
    fn readdir(&self, dir: Ino, after: u64, limit: usize) -> Result<Vec<(u64, Child)>, Failure>;

    /// Returns `len` bytes, or fewer only at the end of the file.
    fn read(&self, ino: Ino, offset: u64, len: usize) -> Result<Bytes, Failure>;

    /// Repairs the corruption that made this read fail with `Failure::Corrupt`. Calls `then` within a few seconds, when
    /// the repair is done or is not possible now. The call comes either at once on this thread, or on a thread that may
    /// block.
    fn repair_range(&self, ino: Ino, offset: u64, len: usize, then: Box<dyn FnOnce() + Send>);

    fn xattrs(&self, ino: Ino) -> Result<Xattrs, Failure>;

    /// Returns the bytes that the file, which has this size, occupies on the disk.
    fn taken(&self, ino: Ino, size: u64) -> Result<u64, Failure>;

    /// Returns the size of the file system. The free space is the amount that may still be written.
    fn space(&self) -> Result<Space, Failure>;

    /// Returns the first byte at or after `offset` that is not in a hole, or `None` if only a hole follows. `offset`
    /// must lie inside the file.
    fn seek_data(&self, ino: Ino, offset: u64) -> Result<Option<u64>, Failure>;

    /// Returns the first byte at or after `offset` that is in a hole. The end of the file counts as a hole. `offset`
    /// must lie inside the file.
    fn seek_hole(&self, ino: Ino, offset: u64) -> Result<u64, Failure>;

    /// Returns the inodes that have no name. An inode that lost its last name before this mount began cannot still be
    /// open.
    fn orphans(&self) -> Result<Vec<Ino>, Failure>;

    /// Returns the first `limit` key-value records whose keys have this prefix. The store keeps such records about
    /// recordings. By default a backend has none.
    fn records(&self, _prefix: &[u8], _limit: usize) -> Result<Vec<(Bytes, Bytes)>, Failure> {
        Ok(Vec::new())
    }

    /// Reports that the last writer of a recording has ended without closing it. Returns true if the file will be
    /// repaired, and must not be sealed as it is.
    fn abandon(&self, _ino: Ino) -> bool {
        false
    }

    /// Returns the counter of closed files that wait for their seal (the hash of a recording). A switchover waits until
    /// they are sealed.
    fn unsealed(&self) -> Arc<AtomicUsize>;

    /// Returns the time in milliseconds on the clock that all deadlines use. That clock stops during a hold, the part
    /// of a suspension in which the PBX is frozen.
    fn now_ms(&self) -> u64;
}
