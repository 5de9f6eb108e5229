//! Plans `write` and `fallocate`. They read and update only the inode record, because writes must stay cheap.

use super::attr::drop_setid;
use super::scratch::{Scratch, Stop};
use crate::log::effects::Effect;
use crate::meta::record::Inode;
use crate::plan::op::{Fallocate, Refusal, Reply};
use crate::types::{Ino, MAX_FILE, MAX_WRITE};
use bytes::Bytes;

pub(super) fn write(
    scratch: &mut Scratch<'_>,
    ino: Ino,
    offset: u64,
    data: &Bytes,
    clear_setid: bool,
) -> Result<Reply, Stop> {
    let mut inode = scratch.inode(ino)?;
    if !inode.is_file() || data.len() > MAX_WRITE {
        return Err(Refusal::Invalid.into());
    }
    if data.is_empty() {
        return Ok(Reply::Written(0));
    }
    inode.size = inode.size.max(end_of(offset, data.len() as u64)?);
    if clear_setid {
        drop_setid(&mut inode);
    }
    put_modified(scratch, ino, inode);
    scratch.data(Effect::Write {
        ino,
        offset,
        data: data.clone(),
    });
    Ok(Reply::Written(u32::try_from(data.len()).expect("at most MAX_WRITE")))
}

/// Plans `fallocate`. An allocation reserves no disk space, and changes only the inode. Free space is checked when the
/// operation is admitted, as it is for every write.
pub(super) fn fallocate(
    scratch: &mut Scratch<'_>,
    ino: Ino,
    (offset, len): (u64, u64),
    how: Fallocate,
    clear_setid: bool,
) -> Result<Reply, Stop> {
    let mut inode = scratch.inode(ino)?;
    if inode.is_dir() {
        return Err(Refusal::IsDirectory.into());
    }
    if !inode.is_file() || len == 0 {
        return Err(Refusal::Invalid.into());
    }
    let end = end_of(offset, len)?;
    let old_size = inode.size;
    match how {
        Fallocate::Allocate | Fallocate::Zero { keep_size: false } => inode.size = inode.size.max(end),
        Fallocate::KeepSize | Fallocate::Punch | Fallocate::Zero { keep_size: true } => {}
    }
    if clear_setid {
        drop_setid(&mut inode);
    }
    put_modified(scratch, ino, inode);
    // Everything beyond the old size already reads as zeros.
    let zeroes = matches!(how, Fallocate::Punch | Fallocate::Zero { .. });
    if zeroes && offset < old_size {
        scratch.data(Effect::Zero {
            ino,
            offset,
            len: end.min(old_size) - offset,
        });
    }
    Ok(Reply::Done { orphaned: None })
}

fn end_of(offset: u64, len: u64) -> Result<u64, Refusal> {
    offset
        .checked_add(len)
        .filter(|end| *end <= MAX_FILE)
        .ok_or(Refusal::TooLarge)
}

fn put_modified(scratch: &mut Scratch<'_>, ino: Ino, mut inode: Inode) {
    inode.mtime = scratch.now();
    inode.ctime = scratch.now();
    inode.seal = None;
    scratch.put_inode(ino, &inode);
}
