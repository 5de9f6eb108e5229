//! A minimal FUSE file system that shows the least overhead that FUSE adds to a replicated write. It keeps only file
//! names and lengths, in memory, and replicates either its syncs or its writes. It stores no file contents, does not
//! order changes, has no log to replay and handles no failures.

use std::collections::HashMap;
use std::ffi::{CString, OsStr, OsString};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    KernelConfig, LockOwner, OpenFlags, Owner, ReplyAttr, ReplyCreate, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyWrite,
    Request, SecurityContext, Session, SessionACL, WriteFlags,
};
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags, open};
use rustix::mount::{MountFlags, mount};

use super::hosts::Hosts;
use super::relay::Relay;

/// The number of FUSE threads. Each `fsync` blocks one here, whereas in Holdfast a waiting `fsync` needs no thread.
const THREADS: usize = 32;
/// The number of FUSE threads if none of them blocks. Holdfast has as many.
const THREADS_WITHOUT_SYNCS: usize = 10;
const KEPT: Duration = Duration::from_secs(3600);
const MAX_WRITE: u32 = 1 << 20;

/// The operation that waits for other hosts. The other one is answered at once.
pub(super) enum Replicated {
    /// An `fsync` syncs one record on two of three disks.
    Syncs(Hosts),
    /// A write waits until a standby has received it.
    Writes(Arc<Relay>),
}

/// Mounts the file system at `path` and serves it until it is unmounted.
pub(super) fn serve(path: &Path, replicated: Replicated) -> Result<()> {
    let device = open("/dev/fuse", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty()).context("opening /dev/fuse")?;
    let options = format!(
        "fd={},rootmode=40000,user_id=0,group_id=0,default_permissions,allow_other",
        device.as_raw_fd()
    );
    let options = CString::new(options)?;
    mount(
        "floor",
        path,
        "fuse.floor",
        MountFlags::NOSUID | MountFlags::NODEV,
        options.as_c_str(),
    )
    .with_context(|| format!("mounting on {}", path.display()))?;
    let mut config = Config::default();
    config.n_threads = Some(match replicated {
        Replicated::Syncs(_) => THREADS,
        Replicated::Writes(_) => THREADS_WITHOUT_SYNCS,
    });
    config.clone_fd = true;
    let files = Names {
        known: Mutex::new(Known {
            last: INodeNo::ROOT.0,
            ..Known::default()
        }),
        replicated,
    };
    let session = Session::from_fd(files, device, SessionACL::All, config)?;
    println!("ready");
    Ok(session.run()?)
}

struct Names {
    known: Mutex<Known>,
    replicated: Replicated,
}

/// The names and lengths of all files. There is only one directory.
#[derive(Default)]
struct Known {
    names: HashMap<OsString, u64>,
    lengths: HashMap<u64, u64>,
    last: u64,
}

impl Names {
    fn known<T>(&self, with: impl FnOnce(&mut Known) -> T) -> T {
        with(&mut self.known.lock())
    }

    fn attr(&self, ino: INodeNo) -> Option<FileAttr> {
        if ino == INodeNo::ROOT {
            return Some(attr(ino, FileType::Directory, 0));
        }
        let length = self.known(|known| known.lengths.get(&ino.0).copied())?;
        Some(attr(ino, FileType::RegularFile, length))
    }
}

fn attr(ino: INodeNo, kind: FileType, size: u64) -> FileAttr {
    FileAttr {
        ino,
        size,
        blocks: size.div_ceil(512),
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        kind,
        perm: 0o755,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}

impl Filesystem for Names {
    fn init(&mut self, _req: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // Without `FUSE_HANDLE_KILLPRIV_V2`, the kernel asks for an extended attribute before every write.
        let _ = config.add_capabilities(InitFlags::FUSE_PARALLEL_DIROPS | InitFlags::FUSE_HANDLE_KILLPRIV_V2);
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        let _ = config.set_max_write(MAX_WRITE);
        Ok(())
    }

    fn lookup(&self, _req: &Request, _parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let found = self.known(|known| known.names.get(name).copied());
        match found.and_then(|ino| self.attr(INodeNo(ino))) {
            Some(attr) => reply.entry(&KEPT, &attr, Generation(0)),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _req: &Request, ino: INodeNo, _fh: Option<FileHandle>, reply: ReplyAttr) {
        match self.attr(ino) {
            Some(attr) => reply.attr(&KEPT, &attr),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn create(
        &self,
        _req: &Request,
        _parent: INodeNo,
        name: &OsStr,
        _mode: fuser::Mode,
        _umask: fuser::Mode,
        _flags: OpenFlags,
        _kill_suid_gid: bool,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let ino = self.known(|known| {
            known.last += 1;
            known.names.insert(name.to_owned(), known.last);
            known.lengths.insert(known.last, 0);
            INodeNo(known.last)
        });
        let attr = attr(ino, FileType::RegularFile, 0);
        reply.created(&KEPT, &attr, Generation(0), FileHandle(0), FopenFlags::FOPEN_NOFLUSH);
    }

    fn open(&self, _req: &Request, _ino: INodeNo, _flags: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_NOFLUSH | FopenFlags::FOPEN_KEEP_CACHE);
    }

    fn write(
        &self,
        _req: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        data: &[u8],
        _write_flags: WriteFlags,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        self.known(|known| {
            let length = known.lengths.entry(ino.0).or_default();
            *length = (*length).max(offset + data.len() as u64);
        });
        match &self.replicated {
            Replicated::Syncs(_) => reply.written(data.len() as u32),
            Replicated::Writes(relay) => relay.submit(data, reply),
        }
    }

    fn fsync(&self, _req: &Request, _ino: INodeNo, _fh: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        let Replicated::Syncs(hosts) = &self.replicated else {
            return reply.ok();
        };
        match hosts.sync() {
            Ok(()) => reply.ok(),
            Err(_) => reply.error(Errno::EIO),
        }
    }

    fn unlink(&self, _req: &Request, _parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.known(|known| {
            let ino = known.names.remove(name);
            ino.and_then(|ino| known.lengths.remove(&ino))
        });
        reply.ok();
    }
}
