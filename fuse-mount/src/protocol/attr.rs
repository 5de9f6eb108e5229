//! Converts inodes to the kernel's attributes, and the kernel's times to the planner's.

use fuser::{FileAttr, FileType, Generation, INodeNo, TimeOrNow};
use holdfast_replicator::write::request::Failure;
use holdfast_storage::meta::class::Class;
use holdfast_storage::meta::record::Inode;
use holdfast_storage::plan::op::{Refusal, SetTime};
use holdfast_storage::types::{BLOCK, Ino, Time};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The kernel may cache names and attributes practically forever, because every change either goes through this kernel
/// or is followed by an invalidation (see `requests::stale_attributes`).
pub(crate) const TTL: Duration = Duration::from_secs(365 * 24 * 3600);

/// Returns how long the kernel may cache attributes that it queried.
///
/// The attributes of a sparse file are not cached, because it must appear without holes as soon as it has a writer
/// (`Dispatcher::describe`). Otherwise a program that skips holes while copying could miss bytes that were written
/// through a mapping.
pub(crate) fn queried_ttl(attr: &FileAttr) -> Duration {
    let is_sparse = attr.kind == FileType::RegularFile && attr.blocks * 512 < attr.size;
    match attr.kind {
        _ if is_sparse => Duration::ZERO,
        // The disk frees the blocks of a hole or a truncation only when that change is applied.
        FileType::RegularFile if attr.size > HOLES_FROM && is_recent(attr.ctime) => Duration::from_secs(1),
        FileType::Directory => TTL,
        // If the removal of one name has an unknown outcome, nothing tells us which inode to invalidate.
        _ if attr.nlink > 1 => Duration::from_secs(600),
        _ => TTL,
    }
}

fn is_recent(time: SystemTime) -> bool {
    let since_1970 = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    holdfast_system::clock::since_1970().abs_diff(since_1970) < Duration::from_secs(60)
}

/// Returns how long the kernel may cache the attributes in the reply to a change. Their block count assumes that the
/// file has no holes, so they are not cached for a file larger than `HOLES_FROM`.
pub(crate) fn changed_ttl(attr: &FileAttr) -> Duration {
    if attr.kind == FileType::RegularFile && attr.size > HOLES_FROM {
        Duration::ZERO
    } else {
        queried_ttl(attr)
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

/// Files up to this size are not worth a disk access to look for holes.
const HOLES_FROM: u64 = 64 << 10;

/// Returns true if the file is worth checking for holes. Recordings and logs are not: they are written sequentially,
/// and there may be a million of them.
pub(crate) fn may_have_holes(inode: &Inode) -> bool {
    inode.is_file() && inode.size > HOLES_FROM && !matches!(inode.class, Class::Recordings | Class::Logs)
}

pub(crate) fn of(ino: Ino, inode: &Inode) -> Result<FileAttr, Failure> {
    Ok(FileAttr {
        ino: INodeNo(ino.0),
        size: inode.size,
        // This assumes that the file has no holes, because only the disk knows how much it occupies.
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

/// Returns attributes with inode 0, which make the kernel cache that a name does not exist.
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

/// Converts a time from the kernel. Nanoseconds count upward from the whole second, even before 1970.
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
