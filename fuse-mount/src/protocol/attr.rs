//! Inodes as the kernel wants them, and the kernel's times as the planner wants them.

use fuser::{FileAttr, FileType, Generation, INodeNo, TimeOrNow};
use holdfast_replicator::write::request::Failure;
use holdfast_storage::meta::class::Class;
use holdfast_storage::meta::record::Inode;
use holdfast_storage::plan::op::{Refusal, SetTime};
use holdfast_storage::types::{BLOCK, Ino, Time};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How long the kernel may keep names: all changes go through this one kernel, so for ever.
pub(crate) const TTL: Duration = Duration::from_secs(365 * 24 * 3600);

/// How long it may keep attributes that it asked for. It drops what a change makes stale, but an answer that was on its way
/// meanwhile may bring that back; for some changes (in a directory, of an ACL, through a mapping) it doesn't notice that.
///
/// Of a file with holes none is kept: who copies it by them has to know when somebody may store into them through a mapping.
pub(crate) fn queried_ttl(attr: &FileAttr) -> Duration {
    let is_sparse = attr.kind == FileType::RegularFile && attr.blocks * 512 < attr.size;
    Duration::from_secs(match attr.kind {
        FileType::Directory => 5,
        _ if is_sparse => 0,
        _ => 60,
    })
}

/// The same of what a change answers, which doesn't know of holes.
pub(crate) fn changed_ttl(attr: &FileAttr) -> Duration {
    if attr.kind == FileType::RegularFile && attr.size > HOLES_FROM {
        Duration::ZERO
    } else {
        queried_ttl(attr)
    }
}

/// How long it may keep what a listing brings along, the names included: a walk through a million files comes back to the first ones after
/// minutes. Directories as above; of a file only an ACL or a mapping's time could be the one before.
pub(crate) fn listed_ttl(attr: &FileAttr) -> Duration {
    match queried_ttl(attr) {
        ttl if attr.kind == FileType::Directory || ttl.is_zero() => ttl,
        _ => Duration::from_secs(600),
    }
}

/// Inode numbers are never reused.
pub(crate) const GENERATION: Generation = Generation(0);

pub(crate) fn kind(mode: u32) -> Result<FileType, Failure> {
    Ok(match mode & libc::S_IFMT {
        libc::S_IFREG => FileType::RegularFile,
        libc::S_IFDIR => FileType::Directory,
        libc::S_IFLNK => FileType::Symlink,
        libc::S_IFIFO => FileType::NamedPipe,
        libc::S_IFSOCK => FileType::Socket,
        libc::S_IFCHR => FileType::CharDevice,
        libc::S_IFBLK => FileType::BlockDevice,
        _ => return Err(Refusal::Damaged.into()),
    })
}

/// Smaller files aren't worth asking the disk.
const HOLES_FROM: u64 = 64 << 10;

/// Recordings and logs are written from their beginning to their end, and there may be a million of them.
pub(crate) fn may_have_holes(inode: &Inode) -> bool {
    inode.is_file() && inode.size > HOLES_FROM && !matches!(inode.class, Class::Recordings | Class::Logs)
}

pub(crate) fn of(ino: Ino, inode: &Inode) -> Result<FileAttr, Failure> {
    Ok(FileAttr {
        ino: INodeNo(ino.0),
        size: inode.size,
        // As if nothing were sparse: what a file takes is known to the disk alone.
        blocks: inode.size.div_ceil(BLOCK) * (BLOCK / 512),
        atime: system_time(inode.atime),
        mtime: system_time(inode.mtime),
        ctime: system_time(inode.ctime),
        crtime: system_time(inode.btime),
        kind: kind(inode.mode)?,
        perm: (inode.mode & 0o7777) as u16,
        nlink: inode.nlink,
        uid: inode.uid,
        gid: inode.gid,
        rdev: inode.rdev,
        blksize: BLOCK as u32,
        flags: 0,
    })
}

/// Inode 0: "there is no such name", to be remembered like one that is there.
pub(crate) fn absent() -> FileAttr {
    FileAttr {
        ino: INodeNo(0),
        size: 0,
        blocks: 0,
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        kind: FileType::RegularFile,
        perm: 0,
        nlink: 0,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 0,
        flags: 0,
    }
}

fn system_time(time: Time) -> SystemTime {
    let whole = Duration::from_secs(time.secs.unsigned_abs());
    let base = if time.secs < 0 {
        UNIX_EPOCH.checked_sub(whole)
    } else {
        UNIX_EPOCH.checked_add(whole)
    };
    base.and_then(|base| base.checked_add(Duration::from_nanos(time.nanos.into())))
        .unwrap_or(UNIX_EPOCH)
}

pub(crate) fn set_time(time: TimeOrNow) -> SetTime {
    match time {
        TimeOrNow::Now => SetTime::Now,
        TimeOrNow::SpecificTime(time) => SetTime::To(kernel_time(time)),
    }
}

/// Nanoseconds count upwards from the whole second, also before 1970.
fn kernel_time(time: SystemTime) -> Time {
    match time.duration_since(UNIX_EPOCH) {
        Ok(since) => Time {
            secs: since.as_secs() as i64,
            nanos: since.subsec_nanos(),
        },
        Err(before) => {
            let before = before.duration();
            let (whole, rest) = (before.as_secs() as i64, before.subsec_nanos());
            Time {
                secs: whole.wrapping_neg() - i64::from(rest > 0),
                nanos: if rest > 0 { 1_000_000_000 - rest } else { 0 },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_before_1970_count_their_nanoseconds_upwards() {
        let time = system_time(Time {
            secs: -2,
            nanos: 800_000_000,
        });
        assert_eq!(time, UNIX_EPOCH - Duration::from_millis(1200));
    }

    #[test]
    fn times_go_to_the_kernel_and_back() {
        for secs in [i64::MIN, i64::MIN + 1, -2, -1, 0, 1, i64::MAX] {
            for nanos in [0, 1, 800_000_000, 999_999_999] {
                let time = Time { secs, nanos };
                assert_eq!(kernel_time(system_time(time)), time);
            }
        }
    }
}
