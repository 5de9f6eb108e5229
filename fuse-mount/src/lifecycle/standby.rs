//! The file system that a node mounts while it is not active. Its only file says which node has the data. Looking up
//! any other name fails with `EAGAIN`, and a change with `EROFS`, so nothing can be written to the underlying directory.
//! The mount is not flagged read-only, because monitoring takes that for a broken disk.

use crate::protocol::{attr, errno};
use fuser::{
    FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner, OpenAccMode, OpenFlags,
    ReplyAttr, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyXattr, Request, SetAttr,
    XattrFlags,
};
use std::ffi::OsStr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const NOTICE: &str = "NOT-ACTIVE-HERE";

const NOTICE_INO: INodeNo = INodeNo(2);

/// The kernel must cache nothing, because the notice changes with the state of the cluster.
const TTL: Duration = Duration::ZERO;

pub(crate) struct Standby {
    notice: Arc<dyn Fn() -> String + Send + Sync>,
    /// The mount reports the space of this directory's volume.
    store: PathBuf,
}

impl Standby {
    pub(crate) fn new(notice: Arc<dyn Fn() -> String + Send + Sync>, store: PathBuf) -> Self {
        Self { notice, store }
    }

    fn text(&self) -> String {
        let mut text = (self.notice)();
        if !text.ends_with('\n') {
            text.push('\n');
        }
        text
    }

    fn attr(&self, ino: INodeNo) -> Option<FileAttr> {
        let (kind, perm, nlink, size) = match ino {
            INodeNo::ROOT => (FileType::Directory, 0o555, 2, 4096),
            NOTICE_INO => (FileType::RegularFile, 0o444, 1, self.text().len() as u64),
            _ => return None,
        };
        Some(FileAttr {
            ino,
            size,
            kind,
            perm,
            nlink,
            blksize: 4096,
            ..attr::absent()
        })
    }
}

impl Filesystem for Standby {
    fn lookup(&self, _req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match self
            .attr(NOTICE_INO)
            .filter(|_| parent == INodeNo::ROOT && name == NOTICE)
        {
            Some(attr) => reply.entry(&TTL, &attr, Generation(0)),
            None => reply.error(errno::NOT_ACTIVE_HERE),
        }
    }

    fn getattr(&self, _req: &Request, ino: INodeNo, _fh: Option<FileHandle>, reply: ReplyAttr) {
        match self.attr(ino) {
            Some(attr) => reply.attr(&TTL, &attr),
            None => reply.error(errno::NO_SUCH_NAME),
        }
    }

    fn setattr(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _changes: SetAttr,
        _fh: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        reply.error(errno::READ_ONLY);
    }

    fn unlink(&self, _req: &Request, _parent: INodeNo, _name: &OsStr, reply: ReplyEmpty) {
        reply.error(errno::READ_ONLY);
    }

    fn setxattr(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _name: &OsStr,
        _value: &[u8],
        _flags: XattrFlags,
        _position: u32,
        _kill_sgid: bool,
        reply: ReplyEmpty,
    ) {
        reply.error(errno::READ_ONLY);
    }

    fn removexattr(&self, _req: &Request, _ino: INodeNo, _name: &OsStr, reply: ReplyEmpty) {
        reply.error(errno::READ_ONLY);
    }

    fn open(&self, _req: &Request, _ino: INodeNo, flags: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        if !matches!(flags.acc_mode(), OpenAccMode::O_RDONLY) {
            return reply.error(errno::READ_ONLY);
        }
        // Bypass the page cache, because the length of the notice is known only when it is read.
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let text = self.text();
        let from = usize::try_from(offset).unwrap_or(usize::MAX).min(text.len());
        let to = from.saturating_add(size as usize).min(text.len());
        reply.data(&text.as_bytes()[from..to]);
    }

    fn readdir(&self, _req: &Request, _ino: INodeNo, _fh: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let entries = [
            (INodeNo::ROOT, FileType::Directory, "."),
            (INodeNo::ROOT, FileType::Directory, ".."),
            (NOTICE_INO, FileType::RegularFile, NOTICE),
        ];
        for (at, (ino, kind, name)) in (1..).zip(entries) {
            if at > offset && reply.add(ino, at, kind, name) {
                break;
            }
        }
        reply.ok();
    }

    /// Reports the store's volume, as the active node's mount does. A size of 0 looks like a full disk to monitoring.
    fn statfs(&self, _req: &Request, _ino: INodeNo, reply: ReplyStatfs) {
        // The store's directory may not have been created yet.
        let Some(volume) = self.store.ancestors().find_map(|path| rustix::fs::statvfs(path).ok()) else {
            return reply.error(errno::NOT_ACTIVE_HERE);
        };
        reply.statfs(
            volume.f_blocks,
            volume.f_bfree,
            volume.f_bavail,
            volume.f_files,
            volume.f_ffree,
            volume.f_bsize as u32,
            volume.f_namemax as u32,
            volume.f_frsize as u32,
        );
    }

    fn flush(&self, _req: &Request, _ino: INodeNo, _fh: FileHandle, _lock_owner: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn getxattr(&self, _req: &Request, _ino: INodeNo, _name: &OsStr, _size: u32, reply: ReplyXattr) {
        reply.error(errno::LEFT_TO_KERNEL);
    }

    fn listxattr(&self, _req: &Request, _ino: INodeNo, _size: u32, reply: ReplyXattr) {
        reply.error(errno::LEFT_TO_KERNEL);
    }
}
