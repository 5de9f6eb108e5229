//! Answers the kernel's requests from a snapshot. The kernel checks permissions and refuses all changes.

use super::Repair;
use crate::protocol::attr::{self, GENERATION, TTL};
use crate::protocol::reply::with_space;
use crate::protocol::translate::{ino, sized, uid};
use crate::protocol::{class, errno, xattr};
use bytes::Bytes;
use fuser::{
    Errno, FileAttr, FileHandle, Filesystem, FopenFlags, INodeNo, InitFlags, KernelConfig, LockOwner, OpenFlags,
    ReplyAttr, ReplyData, ReplyDirectory, ReplyEntry, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyXattr, Request, Whence,
};
use holdfast_replicator::write::request::Failure;
use holdfast_storage::error::{StoreError, chain};
use holdfast_storage::meta::record::Inode;
use holdfast_storage::snapshot::RealSnapshot;
use holdfast_storage::store::ReadError;
use holdfast_storage::types::Ino;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

/// The number of directory entries to read for one request.
const PAGE: usize = 256;

pub(super) struct View {
    pub(super) snapshot: Arc<RealSnapshot>,
    pub(super) repair: Repair,
}

fn failure(error: ReadError) -> Failure {
    match error {
        ReadError::Refused(refusal) => refusal.into(),
        // Nothing is logged here, because the daemon reports the end of the snapshot once.
        ReadError::Store(StoreError::SnapshotEnded { .. }) => Failure::Lost,
        ReadError::Store(error) => {
            tracing::error!(error = chain(&error), "reading a snapshot failed");
            Failure::Unreadable
        }
    }
}

impl View {
    fn inode(&self, number: INodeNo) -> Result<Inode, Failure> {
        self.snapshot.inode(ino(number)).map_err(failure)
    }

    fn describe(&self, ino: Ino, inode: &Inode) -> Result<FileAttr, Failure> {
        let mut attr = attr::of(ino, inode)?;
        if attr::may_have_holes(inode)
            && let Ok(taken) = self.snapshot.taken(ino, inode.size)
        {
            attr.blocks = taken / 512;
        }
        Ok(attr)
    }

    fn data(&self, ino: Ino, offset: u64, len: usize) -> Result<Bytes, Failure> {
        let mut read = self.snapshot.read(ino, offset, len);
        if matches!(read, Err(ReadError::Store(StoreError::Corrupt { .. }))) {
            // Repairing the live file helps if the snapshot still shares the corrupt block with it.
            (self.repair)(ino, offset, len);
            read = self.snapshot.read(ino, offset, len);
        }
        read.map_err(failure)
    }

    fn list(&self, dir: INodeNo, offset: u64, reply: &mut ReplyDirectory) -> Result<(), Failure> {
        let parent = INodeNo(self.inode(dir)?.parent.0);
        for (at, number, name) in [(1, dir, "."), (2, parent, "..")] {
            if offset < at && reply.add(number, at, fuser::FileType::Directory, name) {
                return Ok(());
            }
        }
        for (cookie, child) in self.snapshot.readdir(ino(dir), offset, PAGE).map_err(failure)? {
            let (kind, name) = (attr::kind(child.kind)?, OsStr::from_bytes(&child.name));
            if reply.add(INodeNo(child.ino.0), cookie, kind, name) {
                break;
            }
        }
        Ok(())
    }

    fn xattr(&self, number: INodeNo, name: &[u8]) -> Result<Bytes, Failure> {
        if let Some(own) = class::Attribute::named(name) {
            return Ok(own.value(&self.inode(number)?)?.into());
        }
        xattr::supported(name)?;
        xattr::get(&self.snapshot.xattrs(ino(number)).map_err(failure)?, name)
    }

    fn seek(&self, number: INodeNo, offset: u64, whence: Whence) -> Result<u64, Errno> {
        if offset >= self.inode(number).map_err(errno::of)?.size {
            return Err(errno::NOTHING_FURTHER);
        }
        let found = match whence {
            Whence::Data => self.snapshot.seek_data(ino(number), offset),
            Whence::Hole => self.snapshot.seek_hole(ino(number), offset).map(Some),
        };
        found.map_err(failure).map_err(errno::of)?.ok_or(errno::NOTHING_FURTHER)
    }
}

impl Filesystem for View {
    fn init(&mut self, _req: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let _ = config.add_capabilities(InitFlags::FUSE_PARALLEL_DIROPS);
        // Without ACLs, a user could read a file here that is closed to that user in the live file system.
        config
            .add_capabilities(InitFlags::FUSE_POSIX_ACL)
            .map_err(|_| io::Error::other("this kernel does not enforce POSIX ACLs on FUSE mounts"))
    }

    fn lookup(&self, _req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let found = self.snapshot.lookup(ino(parent), name.as_bytes()).map_err(failure);
        match found.and_then(|(ino, inode)| self.describe(ino, &inode)) {
            Ok(attr) => reply.entry(&TTL, &attr, GENERATION),
            Err(failure) => reply.error(errno::of(failure)),
        }
    }

    fn getattr(&self, _req: &Request, number: INodeNo, _fh: Option<FileHandle>, reply: ReplyAttr) {
        match self.inode(number).and_then(|inode| self.describe(ino(number), &inode)) {
            Ok(attr) => reply.attr(&TTL, &attr),
            Err(failure) => reply.error(errno::of(failure)),
        }
    }

    fn readlink(&self, _req: &Request, number: INodeNo, reply: ReplyData) {
        match self.inode(number) {
            Ok(inode) => reply.data(&inode.target),
            Err(failure) => reply.error(errno::of(failure)),
        }
    }

    fn open(&self, _req: &Request, number: INodeNo, _flags: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        match self.inode(number) {
            Ok(_) => reply.opened(FileHandle(0), FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_NOFLUSH),
            Err(failure) => reply.error(errno::of(failure)),
        }
    }

    fn read(
        &self,
        _req: &Request,
        number: INodeNo,
        _fh: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.data(ino(number), offset, size as usize) {
            Ok(data) => reply.data(&data),
            Err(failure) => reply.error(errno::of(failure)),
        }
    }

    fn readdir(&self, _req: &Request, dir: INodeNo, _fh: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        match self.list(dir, offset, &mut reply) {
            Ok(()) => reply.ok(),
            Err(failure) => reply.error(errno::of(failure)),
        }
    }

    fn statfs(&self, _req: &Request, _ino: INodeNo, reply: ReplyStatfs) {
        match self.snapshot.space() {
            Ok(space) => with_space(reply, space),
            Err(error) => reply.error(errno::of(failure(error.into()))),
        }
    }

    fn getxattr(&self, _req: &Request, number: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        match self.xattr(number, name.as_bytes()) {
            Ok(value) => sized(reply, &value, size),
            Err(failure) => reply.error(errno::of(failure)),
        }
    }

    fn listxattr(&self, req: &Request, number: INodeNo, size: u32, reply: ReplyXattr) {
        match self.snapshot.xattrs(ino(number)) {
            Ok(all) => sized(reply, &xattr::list(&all, uid(req) == 0), size),
            Err(error) => reply.error(errno::of(failure(error))),
        }
    }

    fn lseek(&self, _req: &Request, number: INodeNo, _fh: FileHandle, offset: u64, whence: Whence, reply: ReplyLseek) {
        match self.seek(number, offset, whence) {
            Ok(at) => reply.offset(at),
            Err(errno) => reply.error(errno),
        }
    }
}
