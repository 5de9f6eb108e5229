//! Translates each of the kernel's requests, passes it to the dispatcher and builds the reply. Nothing else belongs
//! here.

use crate::backend::Backend;
use crate::cache::access::Access;
use crate::protocol::attr::{self, GENERATION, TTL, queried_ttl};
use crate::protocol::reply::{Refuse, inode, written};
use crate::protocol::translate::{
    bytes, caller, create, creator, fallocate_how, ino, rename_how, seek, set_xattr_how, sized, type_bits, uid,
};
use crate::protocol::xattr;
use crate::protocol::{class, errno};
use crate::readers::{Readers, Sender, Turn};
use crate::requests::directories::{self, BufferSpace};
use crate::requests::dispatcher::Dispatcher;
use crate::traffic::{self, TimedWrite};
use bytes::Bytes;
use fuser::{
    CopyFileRangeFlags, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, Forget, INodeNo, InitFlags,
    IoctlFlags, KernelConfig, LockOwner, Mode, OpenFlags, Owner, PollEvents, PollNotifier, RenameFlags, ReplyAttr,
    ReplyBmap, ReplyCopyFileRange, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry,
    ReplyIoctl, ReplyLseek, ReplyOpen, ReplyPoll, ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr, Request,
    SecurityContext, StatxAttr, StatxMask, Whence, WriteFlags, XattrFlags,
};
use holdfast_replicator::write::request::{Failure, Scope, Wait};
use holdfast_storage::plan::op::{Fallocate, Op, Refusal, SetAttr};
use holdfast_storage::types::{MAX_NAME, MAX_WRITE};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tracing::warn;

/// The most background requests (read-ahead and write-back of mappings) that the kernel may have in flight.
const MAX_BACKGROUND: u16 = 64;

/// The number of directory entries to read at a time. A kernel buffer holds roughly a hundred, or a quarter of that
/// with attributes.
const PAGE: usize = 128;
const PAGE_PLUS: usize = 32;

/// A larger read or write takes longer than waking another thread.
const BULK_FROM: usize = 64 << 10;

/// Every file has this unlisted attribute, which counts the requests of the mount for benchmarks and tests.
const REQUESTS: &str = "holdfast.requests";

/// The page sizes of PostgreSQL and MariaDB.
const DATABASE_PAGES: [usize; 2] = [8 << 10, 16 << 10];

/// The features that let the kernel cache more and send requests in parallel.
const WANTED: &[InitFlags] = &[
    InitFlags::FUSE_CACHE_SYMLINKS,
    InitFlags::FUSE_DO_READDIRPLUS,
    InitFlags::FUSE_PARALLEL_DIROPS,
    // The mount clears set-id bits itself. Without this flag, the kernel asks for an attribute before every write.
    InitFlags::FUSE_HANDLE_KILLPRIV_V2,
    // The planner keeps ACLs and modes consistent, and the kernel checks both.
    InitFlags::FUSE_POSIX_ACL,
    InitFlags::FUSE_DONT_MASK,
];

pub(crate) struct ActiveFilesystem<B> {
    dispatcher: Arc<Dispatcher<B>>,
    readers: Arc<Readers>,
}

impl<B: Backend> ActiveFilesystem<B> {
    pub(crate) fn new(dispatcher: Arc<Dispatcher<B>>, readers: Arc<Readers>) -> Self {
        Self { dispatcher, readers }
    }

    fn turn(&self, req: &Request) -> Turn<'_> {
        self.turn_for(req, 0)
    }

    /// Begins the work on a request that moves this many bytes.
    fn turn_for(&self, req: &Request, len: usize) -> Turn<'_> {
        self.readers.begin(match len > BULK_FROM {
            true => Sender::Bulk,
            false => Sender::Thread(req.pid()),
        })
    }

    /// Submits a change whose reply carries no data, unless the request was invalid.
    fn change_or_refuse(&self, reply: ReplyEmpty, op: Result<Op, Failure>) {
        match op {
            Ok(op) => self.dispatcher.change_only(reply, op),
            Err(failure) => reply.refuse(failure),
        }
    }

    /// Submits a change that creates a file, and opens that file.
    fn created(&self, reply: ReplyCreate, op: Op, flags: OpenFlags) {
        let access = Access::from_flags(flags.0);
        let creating = matches!(op, Op::CreateUnnamed { .. }).then(|| self.dispatcher.orphans.begin_creation());
        self.dispatcher.change(reply, op, move |dispatcher, outcome, reply| {
            let found = inode(outcome);
            if found.1.nlink == 0 {
                dispatcher.orphans.add(found.0);
            }
            dispatcher.entry(&found, reply, |attr, reply| {
                dispatcher.open_files.opened(found.0, access);
                drop(creating);
                let reply_flags = access.reply_flags(|| Some(found.1.class));
                reply.created(&TTL, attr, GENERATION, access.to_handle(), reply_flags);
            });
        });
    }
}

impl<B: Backend> Filesystem for ActiveFilesystem<B> {
    fn init(&mut self, _req: &Request, config: &mut KernelConfig) -> io::Result<()> {
        for flag in WANTED {
            if config.add_capabilities(*flag).is_err() {
                warn!(
                    ?flag,
                    "this kernel lacks a FUSE feature; Holdfast requires Linux 6.1 or newer"
                );
            }
        }
        // With this default of fuser, the kernel would drop the cached pages under an asynchronous direct write when it
        // sends the request instead of at the reply, and would keep what was read in between.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        // Both values are in the range that fuser accepts.
        let _ = config.set_max_write(MAX_WRITE as u32);
        let _ = config.set_max_background(MAX_BACKGROUND);
        Ok(())
    }

    fn lookup(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let _turn = self.turn(req);
        if name.len() > MAX_NAME {
            return reply.refuse(Refusal::NameTooLong.into());
        }
        let (parent, name) = (ino(parent), bytes(name));
        let find = move |dispatcher: &Arc<Dispatcher<B>>| match dispatcher.backend.lookup(parent, &name) {
            Ok((ino, inode)) => dispatcher.describe(ino, &inode).map(Some),
            Err(Failure::Refused(Refusal::NotFound)) => Ok(None),
            Err(failure) => Err(failure),
        };
        self.dispatcher
            .query(reply, find, |dispatcher, found, reply| match found {
                Some(attr) => {
                    let name_ttl = dispatcher.open_files.deletions.name_ttl(ino(attr.ino), TTL);
                    reply.entry_with_ttls(&queried_ttl(&attr), &name_ttl, &attr, GENERATION);
                }
                None => reply.entry(&TTL, &attr::absent(), GENERATION),
            });
    }

    fn forget(&self, req: &Request, number: INodeNo, _nlookup: u64) {
        let _turn = self.turn(req);
        self.dispatcher.forget(ino(number));
    }

    fn batch_forget(&self, req: &Request, nodes: &[Forget]) {
        let _turn = self.turn(req);
        nodes.iter().for_each(|node| self.dispatcher.forget(ino(node.ino())));
    }

    fn getattr(&self, req: &Request, number: INodeNo, fh: Option<FileHandle>, reply: ReplyAttr) {
        let _turn = self.turn(req);
        let ino = ino(number);
        // The kernel names a handle only if it needs the size, as for a seek to the end.
        if fh.is_some() {
            self.dispatcher.keep_known_size(ino);
        }
        self.dispatcher.query(
            reply,
            move |dispatcher| dispatcher.attr(ino),
            |_, attr, reply| reply.attr(&queried_ttl(&attr), &attr),
        );
    }

    /// Replies with the attributes of `getattr` and the file's creation time.
    fn statx(&self, req: &Request, number: INodeNo, _fh: Option<FileHandle>, _mask: StatxMask, reply: ReplyStatx) {
        let _turn = self.turn(req);
        let ino = ino(number);
        let respond = |_: &Arc<Dispatcher<B>>, attr: FileAttr, reply: ReplyStatx| {
            let btime = Some(attr.crtime);
            reply.statx(&queried_ttl(&attr), &StatxAttr { btime, ..attr.into() });
        };
        self.dispatcher
            .query(reply, move |dispatcher| dispatcher.attr(ino), respond);
    }

    fn setattr(
        &self,
        req: &Request,
        number: INodeNo,
        changes: fuser::SetAttr,
        _fh: Option<FileHandle>,
        kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let _turn = self.turn(req);
        let fuser::SetAttr {
            uid,
            gid,
            size,
            atime,
            mtime,
            ..
        } = changes;
        let mode = changes.mode.map(|mode| u32::from(mode.bits()));
        let nothing_set =
            [mode, uid, gid].iter().all(Option::is_none) && size.is_none() && atime.is_none() && mtime.is_none();
        // A request that sets nothing is a chown that keeps the user and group, so it can only be meant to clear the
        // set-id bits.
        let clear_setid = kill_suid_gid || nothing_set;
        let set = SetAttr {
            mode,
            uid,
            gid,
            size,
            atime: atime.map(attr::set_time),
            mtime: mtime.map(attr::set_time),
            clear_setid,
        };
        self.dispatcher.set_attributes(reply, ino(number), set);
    }

    fn readlink(&self, req: &Request, number: INodeNo, reply: ReplyData) {
        let _turn = self.turn(req);
        let ino = ino(number);
        let find = move |dispatcher: &Arc<Dispatcher<B>>| {
            let inode = dispatcher.backend.getattr(ino)?;
            if inode.is_symlink() {
                Ok(inode.target)
            } else {
                Err(Refusal::Invalid.into())
            }
        };
        self.dispatcher
            .query(reply, find, |_, target, reply| reply.data(&target));
    }

    fn mknod(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        rdev: u32,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let _turn = self.turn(req);
        let mode = type_bits(kind) | u32::from(mode.bits());
        let op = create(creator(req, umask), parent, name, mode, rdev, Bytes::new());
        self.dispatcher.change_entry(reply, op);
    }

    fn mkdir(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let _turn = self.turn(req);
        let (caller, name, mode) = (creator(req, umask), bytes(name), libc::S_IFDIR | u32::from(mode.bits()));
        let parent = ino(parent);
        let rules = self.dispatcher.options.classes.get();
        let named = name.clone();
        let find = move |dispatcher: &Arc<Dispatcher<B>>| class::of_new(&*dispatcher.backend, &rules, parent, &named);
        let deadline_ms = self.dispatcher.deadline_ms();
        self.dispatcher
            .query_with_deadline(deadline_ms, reply, find, move |dispatcher, class, reply| {
                let op = Op::Create {
                    parent,
                    name,
                    mode,
                    rdev: 0,
                    target: Bytes::new(),
                    class,
                    caller,
                };
                dispatcher.change_with_deadline(
                    deadline_ms,
                    Wait::Sequenced,
                    reply,
                    op,
                    Dispatcher::respond_with_entry,
                );
            });
    }

    fn unlink(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let _turn = self.turn(req);
        let op = Op::Unlink {
            parent: ino(parent),
            name: bytes(name),
            caller: caller(req),
        };
        self.dispatcher.change_only(reply, op);
    }

    fn rmdir(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let _turn = self.turn(req);
        let op = Op::Rmdir {
            parent: ino(parent),
            name: bytes(name),
            caller: caller(req),
        };
        self.dispatcher.change_only(reply, op);
    }

    fn symlink(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let _turn = self.turn(req);
        let target = bytes(target.as_os_str());
        let op = create(caller(req), parent, name, libc::S_IFLNK | 0o777, 0, target);
        self.dispatcher.change_entry(reply, op);
    }

    fn rename(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        _owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let _turn = self.turn(req);
        let op = rename_how(flags).map(|how| Op::Rename {
            from: ino(parent),
            from_name: bytes(name),
            to: ino(newparent),
            to_name: bytes(newname),
            how,
            caller: caller(req),
        });
        self.change_or_refuse(reply, op);
    }

    fn link(&self, req: &Request, number: INodeNo, newparent: INodeNo, newname: &OsStr, reply: ReplyEntry) {
        let _turn = self.turn(req);
        let op = Op::Link {
            ino: ino(number),
            parent: ino(newparent),
            name: bytes(newname),
        };
        self.dispatcher.change_entry(reply, op);
    }

    fn open(&self, req: &Request, number: INodeNo, flags: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        let _turn = self.turn(req);
        let (ino, access) = (ino(number), Access::from_flags(flags.0));
        let find = move |dispatcher: &Arc<Dispatcher<B>>| {
            let class = || dispatcher.backend.getattr(ino).ok().map(|inode| inode.class);
            Ok(access.reply_flags(class))
        };
        // `O_TRUNC` arrives as a separate setattr request.
        self.dispatcher
            .query(reply, find, move |dispatcher, reply_flags, reply| {
                let count = || dispatcher.open_files.opened(ino, access);
                let admitted = if access.writes() {
                    dispatcher.open_files.deletions.admit(ino, reply, count)
                } else {
                    count();
                    Some(reply)
                };
                if let Some(reply) = admitted {
                    reply.opened(access.to_handle(), reply_flags);
                }
            });
    }

    fn release(
        &self,
        req: &Request,
        number: INodeNo,
        fh: FileHandle,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        let _turn = self.turn(req);
        // No program waits for a release.
        reply.ok();
        self.dispatcher.released(ino(number), Access::from_handle(fh));
    }

    fn create(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let _turn = self.turn(req);
        let mode = libc::S_IFREG | u32::from(mode.bits());
        let op = create(creator(req, umask), parent, name, mode, 0, Bytes::new());
        self.created(reply, op, flags);
    }

    fn tmpfile(
        &self,
        req: &Request,
        parent: INodeNo,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let _turn = self.turn(req);
        let op = Op::CreateUnnamed {
            parent: ino(parent),
            mode: libc::S_IFREG | u32::from(mode.bits()),
            caller: creator(req, umask),
        };
        self.created(reply, op, flags);
    }

    fn read(
        &self,
        req: &Request,
        number: INodeNo,
        _fh: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let _turn = self.turn_for(req, size as usize);
        self.dispatcher.read(reply, ino(number), offset, size as usize);
    }

    fn write(
        &self,
        req: &Request,
        number: INodeNo,
        _fh: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let _turn = self.turn_for(req, data.len());
        let reply = TimedWrite::begin(reply, (req.pid() != 0 && offset > 0).then(|| (req.pid(), ino(number))));
        if DATABASE_PAGES.contains(&data.len()) && offset.is_multiple_of(data.len() as u64) {
            traffic::count_scan();
        }
        let clear_setid = write_flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID);
        let is_write_back = write_flags.contains(WriteFlags::FUSE_WRITE_CACHE);
        let ino = ino(number);
        let data = if is_write_back {
            self.dispatcher.punches.mask_write_back(ino, offset, data)
        } else {
            Bytes::copy_from_slice(data)
        };
        // `O_SYNC` includes `O_DSYNC`. There is only one log, so committing a write also commits all earlier names.
        let wait = if flags.0 & libc::O_DSYNC != 0 {
            Wait::Committed
        } else {
            Wait::Sequenced
        };
        if !is_write_back && flags.0 & libc::O_APPEND != 0 && self.dispatcher.open_files.is_size_stale(ino) {
            return self.dispatcher.append(reply, wait, (ino, offset), data, clear_setid);
        }
        let pages = offset..offset.saturating_add(data.len() as u64);
        let op = Op::Write {
            ino,
            offset,
            data,
            clear_setid,
        };
        let respond = |_: &Dispatcher<B>, outcome, reply: TimedWrite| reply.written(written(&outcome));
        if is_write_back {
            self.dispatcher.write_back(wait, reply, op, ino, respond);
        } else {
            self.dispatcher.last_written.store(ino.0, Relaxed);
            self.dispatcher.write_cached(wait, reply, op, (ino, pages), respond);
        }
    }

    /// Handles a close. No write error is left to report, because every write had its own reply. The kernel itself
    /// reports a failed write-back of a mapping at the close.
    fn flush(&self, req: &Request, number: INodeNo, fh: FileHandle, _lock_owner: LockOwner, reply: ReplyEmpty) {
        let _turn = self.turn(req);
        if Access::from_handle(fh).writes() {
            self.dispatcher.flush(reply, ino(number), req.pid());
        } else {
            let deadline_ms = self.dispatcher.deadline_ms();
            self.dispatcher
                .answer(deadline_ms, reply, Ok(()), |(), reply| reply.ok());
        }
    }

    fn fsync(&self, req: &Request, number: INodeNo, _fh: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        let _turn = self.turn(req);
        self.dispatcher.sync(self.dispatcher.deadline_ms(), reply, ino(number));
    }

    fn fsyncdir(&self, req: &Request, number: INodeNo, _fh: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        let _turn = self.turn(req);
        self.dispatcher.sync(self.dispatcher.deadline_ms(), reply, ino(number));
    }

    fn syncfs(&self, req: &Request, _root: INodeNo, reply: ReplyEmpty) {
        let _turn = self.turn(req);
        self.dispatcher
            .when_committed(Scope::All, self.dispatcher.deadline_ms(), reply);
    }

    fn opendir(&self, req: &Request, dir: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        let _turn = self.turn(req);
        let dir = ino(dir);
        let find = move |dispatcher: &Arc<Dispatcher<B>>| dispatcher.backend.getattr(dir);
        self.dispatcher.query(reply, find, move |dispatcher, inode, reply| {
            let (handle, flags) = dispatcher.listings.open(dir, &inode);
            reply.opened(handle, flags);
        });
    }

    fn releasedir(&self, req: &Request, dir: INodeNo, fh: FileHandle, _flags: OpenFlags, reply: ReplyEmpty) {
        let _turn = self.turn(req);
        self.dispatcher.listings.close(ino(dir), fh);
        reply.ok();
    }

    fn readdir(&self, req: &Request, dir: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectory) {
        let _turn = self.turn(req);
        let (dir, mut space) = (ino(dir), BufferSpace::plain(reply.remaining_capacity()));
        let find = move |dispatcher: &Arc<Dispatcher<B>>| {
            let end = dispatcher.listing_end(dir, fh, offset)?;
            let mut found = Vec::new();
            directories::list(&*dispatcher.backend, dir, (offset, end), PAGE, |entry| {
                let fits = space.reserve(&entry.name);
                if fits {
                    found.push(entry);
                }
                Ok(!fits)
            })?;
            Ok(found)
        };
        self.dispatcher.query(reply, find, move |dispatcher, found, mut reply| {
            dispatcher.note_listed((dir, fh, offset), found.iter());
            for entry in found {
                let name = OsStr::from_bytes(&entry.name);
                if reply.add(INodeNo(entry.ino.0), entry.offset, entry.kind, name) {
                    break;
                }
            }
            reply.ok();
        });
    }

    fn readdirplus(&self, req: &Request, dir: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectoryPlus) {
        let _turn = self.turn(req);
        let (dir, mut space) = (ino(dir), BufferSpace::with_attributes(reply.remaining_capacity()));
        let find = move |dispatcher: &Arc<Dispatcher<B>>| {
            let end = dispatcher.listing_end(dir, fh, offset)?;
            let mut found = Vec::new();
            directories::list(&*dispatcher.backend, dir, (offset, end), PAGE_PLUS, |entry| {
                let inode = match dispatcher.backend.getattr(entry.ino) {
                    Ok(inode) => inode,
                    // The entry was removed after it was listed.
                    Err(Failure::Refused(Refusal::NotFound)) => return Ok(false),
                    Err(failure) => return Err(failure),
                };
                let fits = space.reserve(&entry.name);
                if fits {
                    found.push((dispatcher.describe(entry.ino, &inode)?, entry));
                }
                Ok(!fits)
            })?;
            Ok(found)
        };
        self.dispatcher.query(reply, find, move |dispatcher, found, mut reply| {
            if offset > 0 && !found.is_empty() {
                traffic::count_scan();
            }
            dispatcher.note_listed((dir, fh, offset), found.iter().map(|(_, entry)| entry));
            for (attr, entry) in found {
                let name = OsStr::from_bytes(&entry.name);
                let ttl = dispatcher.open_files.deletions.name_ttl(entry.ino, queried_ttl(&attr));
                if reply.add(entry.offset, name, &ttl, &attr, GENERATION) {
                    break;
                }
            }
            reply.ok();
        });
    }

    fn statfs(&self, req: &Request, _ino: INodeNo, reply: ReplyStatfs) {
        let _turn = self.turn(req);
        let find = |dispatcher: &Arc<Dispatcher<B>>| dispatcher.backend.space();
        self.dispatcher.query(reply, find, |_, space, reply| {
            crate::protocol::reply::with_space(reply, space);
        });
    }

    fn setxattr(
        &self,
        req: &Request,
        number: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _position: u32,
        _kill_sgid: bool,
        reply: ReplyEmpty,
    ) {
        let _turn = self.turn(req);
        let op = match class::Attribute::named(name.as_bytes()) {
            // Every file already has a class.
            Some(_) if flags.contains(XattrFlags::XATTR_CREATE) => Err(Refusal::Exists.into()),
            Some(own) => own.set(uid(req), ino(number), Some(value)),
            None => xattr::supported(name.as_bytes())
                .and_then(|()| set_xattr_how(flags))
                .map(|how| Op::SetXattr {
                    ino: ino(number),
                    name: bytes(name),
                    value: Bytes::copy_from_slice(value),
                    how,
                    caller: caller(req),
                }),
        };
        self.change_or_refuse(reply, op);
    }

    fn getxattr(&self, req: &Request, number: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let _turn = self.turn(req);
        if name == REQUESTS {
            return sized(reply, self.readers.requests().to_string().as_bytes(), size);
        }
        let (ino, own) = (ino(number), class::Attribute::named(name.as_bytes()));
        // The kernel asks for an unsupported attribute before the first write to each file. That needs no read from the
        // store.
        if own.is_none()
            && let Err(failure) = xattr::supported(name.as_bytes())
        {
            return reply.refuse(failure);
        }
        let name = bytes(name);
        let find = move |dispatcher: &Arc<Dispatcher<B>>| match own {
            Some(own) => Ok(own.value(&dispatcher.backend.getattr(ino)?)?.into()),
            None => xattr::get(&dispatcher.backend.xattrs(ino)?, &name),
        };
        self.dispatcher
            .query(reply, find, move |_, value, reply| sized(reply, &value, size));
    }

    fn listxattr(&self, req: &Request, number: INodeNo, size: u32, reply: ReplyXattr) {
        let _turn = self.turn(req);
        let (ino, privileged) = (ino(number), uid(req) == 0);
        let find = move |dispatcher: &Arc<Dispatcher<B>>| Ok(xattr::list(&dispatcher.backend.xattrs(ino)?, privileged));
        self.dispatcher
            .query(reply, find, move |_, names, reply| sized(reply, &names, size));
    }

    fn removexattr(&self, req: &Request, number: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let _turn = self.turn(req);
        let op = match class::Attribute::named(name.as_bytes()) {
            Some(own) => own.set(uid(req), ino(number), None),
            None => xattr::supported(name.as_bytes()).map(|()| Op::RemoveXattr {
                ino: ino(number),
                name: bytes(name),
            }),
        };
        self.change_or_refuse(reply, op);
    }

    fn fallocate(
        &self,
        req: &Request,
        number: INodeNo,
        _fh: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let _turn = self.turn(req);
        let how = match fallocate_how(mode) {
            Ok(how) => how,
            Err(failure) => return reply.refuse(failure),
        };
        let op = Op::Fallocate {
            ino: ino(number),
            offset,
            len: length,
            how,
            // This request has no flag for the set-id bits, and the kernel leaves them to us.
            clear_setid: uid(req) != 0,
        };
        match how {
            Fallocate::Allocate | Fallocate::KeepSize => self.dispatcher.change_only(reply, op),
            Fallocate::Punch | Fallocate::Zero { .. } => {
                self.dispatcher
                    .punch(reply, op, ino(number), offset..offset.saturating_add(length));
            }
        }
    }

    fn lseek(&self, req: &Request, number: INodeNo, _fh: FileHandle, offset: u64, whence: Whence, reply: ReplyLseek) {
        let _turn = self.turn(req);
        let ino = ino(number);
        let find = move |dispatcher: &Arc<Dispatcher<B>>| seek(&*dispatcher.backend, ino, offset, whence);
        self.dispatcher.query(reply, find, |_, found, reply| match found {
            Some(at) => reply.offset(at),
            None => reply.error(errno::NOTHING_FURTHER),
        });
    }

    fn copy_file_range(
        &self,
        _req: &Request,
        _ino_in: INodeNo,
        _fh_in: FileHandle,
        _offset_in: u64,
        _ino_out: INodeNo,
        _fh_out: FileHandle,
        _offset_out: u64,
        _len: u64,
        _flags: CopyFileRangeFlags,
        reply: ReplyCopyFileRange,
    ) {
        // The kernel reads and writes instead.
        reply.error(errno::LEFT_TO_KERNEL);
    }

    fn ioctl(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        _flags: IoctlFlags,
        _cmd: u32,
        _in_data: &[u8],
        _out_size: u32,
        reply: ReplyIoctl,
    ) {
        reply.error(errno::NO_IOCTL);
    }

    fn bmap(&self, _req: &Request, _ino: INodeNo, _blocksize: u32, _idx: u64, reply: ReplyBmap) {
        reply.error(errno::LEFT_TO_KERNEL);
    }

    fn poll(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        _events: PollEvents,
        _notifier: Option<PollNotifier>,
        reply: ReplyPoll,
    ) {
        // Files are always ready, and after this reply the kernel reports that without asking.
        reply.error(errno::LEFT_TO_KERNEL);
    }
}
