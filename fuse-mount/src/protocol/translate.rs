//! Translates the kernel's numbers, names and flags into the planner's types.

use crate::backend::Backend;
use crate::protocol::errno;
use bytes::Bytes;
use fuser::{FallocateFlags, FileType, INodeNo, Mode, RenameFlags, ReplyXattr, Request, Whence, XattrFlags};
use holdfast_replicator::write::request::Failure;
use holdfast_storage::plan::op::{Caller, Fallocate, Op, Refusal, Rename, SetXattr};
use holdfast_storage::types::Ino;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

pub(crate) fn ino(number: INodeNo) -> Ino {
    Ino(number.0)
}

pub(crate) fn bytes(name: &OsStr) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

/// The kernel withholds ids only on id-mapped mounts, and this mount does not request `FUSE_ALLOW_IDMAP`.
const NO_ID: u32 = u32::MAX;

pub(crate) fn uid(req: &Request) -> u32 {
    req.uid().unwrap_or(NO_ID)
}

pub(crate) fn caller(req: &Request) -> Caller {
    creator(req, Mode::empty())
}

pub(crate) fn creator(req: &Request, umask: Mode) -> Caller {
    Caller {
        uid: uid(req),
        gid: req.gid().unwrap_or(NO_ID),
        umask: umask.bits().into(),
    }
}

/// Returns the bits of a mode that stand for this type of file.
pub(crate) fn type_bits(kind: FileType) -> u32 {
    match kind {
        FileType::RegularFile => libc::S_IFREG,
        FileType::Directory => libc::S_IFDIR,
        FileType::Symlink => libc::S_IFLNK,
        FileType::NamedPipe => libc::S_IFIFO,
        FileType::Socket => libc::S_IFSOCK,
        FileType::CharDevice => libc::S_IFCHR,
        FileType::BlockDevice => libc::S_IFBLK,
    }
}

/// Builds a create operation. The kernel leaves the umask to us (`FUSE_DONT_MASK`), because a default ACL overrides it.
pub(crate) fn create(caller: Caller, parent: INodeNo, name: &OsStr, mode: u32, rdev: u32, target: Bytes) -> Op {
    Op::Create {
        parent: ino(parent),
        name: bytes(name),
        mode,
        rdev,
        target,
        class: None,
        caller,
    }
}

pub(crate) fn rename_how(flags: RenameFlags) -> Result<Rename, Failure> {
    match flags.bits() {
        0 => Ok(Rename::Replace),
        libc::RENAME_NOREPLACE => Ok(Rename::NoReplace),
        libc::RENAME_EXCHANGE => Ok(Rename::Exchange),
        _ => Err(Refusal::Invalid.into()),
    }
}

pub(crate) fn fallocate_how(mode: FallocateFlags) -> Result<Fallocate, Failure> {
    const PUNCH: i32 = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    const ZERO_KEEPING: i32 = libc::FALLOC_FL_ZERO_RANGE | libc::FALLOC_FL_KEEP_SIZE;
    match mode.bits() {
        0 => Ok(Fallocate::Allocate),
        libc::FALLOC_FL_KEEP_SIZE => Ok(Fallocate::KeepSize),
        PUNCH => Ok(Fallocate::Punch),
        libc::FALLOC_FL_ZERO_RANGE => Ok(Fallocate::Zero { keep_size: false }),
        ZERO_KEEPING => Ok(Fallocate::Zero { keep_size: true }),
        _ => Err(Refusal::NotSupported.into()),
    }
}

pub(crate) fn set_xattr_how(flags: XattrFlags) -> Result<SetXattr, Failure> {
    match flags.bits() {
        0 => Ok(SetXattr::Any),
        libc::XATTR_CREATE => Ok(SetXattr::Create),
        libc::XATTR_REPLACE => Ok(SetXattr::Replace),
        _ => Err(Refusal::Invalid.into()),
    }
}

/// Finds the next data or hole. Returns `None` if there is none before the end of the file, or if `offset` lies outside
/// the file.
pub(crate) fn seek(backend: &impl Backend, ino: Ino, offset: u64, whence: Whence) -> Result<Option<u64>, Failure> {
    if offset >= backend.getattr(ino)?.size {
        return Ok(None);
    }
    match whence {
        Whence::Data => backend.seek_data(ino, offset),
        Whence::Hole => backend.seek_hole(ino, offset).map(Some),
    }
}

/// Replies with `value` if it fits into `size` bytes. A size of 0 asks how large the buffer must be.
pub(crate) fn sized(reply: ReplyXattr, value: &[u8], size: u32) {
    if size == 0 {
        reply.size(value.len() as u32);
    } else if value.len() > size as usize {
        reply.error(errno::BUFFER_TOO_SMALL);
    } else {
        reply.data(value);
    }
}
