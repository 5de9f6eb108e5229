//! Plans several changes as one log entry. This is used to keep the previous content of a recording, and to update the
//! daemon's records about recordings.
//!
//! A kept version is an ordinary inode with one name, in a directory that cannot be reached from the root. Every
//! release of Holdfast stores, checks and resyncs it like any other file.
//!
//! `op::Step` describes each step, and `meta::recordings` the records. `Kept` is the record with the totals of the kept
//! versions; it is unrelated to the state that a resync keeps. `Scratch` collects the planned changes.

use super::scratch::{Scratch, Stop};
use super::{class, decide, names, unnamed_directory};
use crate::meta::key;
use crate::meta::record::Inode;
use crate::meta::recordings::{self, Kept, Reason, Version};
use crate::plan::op::{Refusal, Reply, Step};
use crate::types::Ino;
use bytes::Bytes;

/// Plans all steps in order, and returns the reply of the last `Step::Op`.
pub(super) fn all(scratch: &mut Scratch<'_>, steps: &[Step]) -> Result<Reply, Stop> {
    let mut reply = Reply::Done { orphaned: None };
    for step in steps {
        match step {
            Step::Op(op) => reply = decide(scratch, op)?,
            Step::Unchanged { ino, ctime } => refuse_unless(scratch.inode(*ino)?.ctime == *ctime)?,
            Step::Named { parent, name, ino } => {
                refuse_unless(scratch.entry(*parent, name)?.is_some_and(|entry| entry.ino == *ino))?;
            }
            Step::Record { key, value } => {
                refuse_unless(key.starts_with(recordings::PREFIX))?;
                match value {
                    Some(value) => scratch.put(key.clone(), value.clone()),
                    None => scratch.delete(key.clone()),
                }
            }
            Step::Seal { ino, hash } => {
                let mut inode = scratch.inode(*ino)?;
                inode.seal = Some(*hash);
                scratch.put_inode(*ino, &inode);
            }
            Step::LeaveLogs { ino } => class::leave_logs(scratch, *ino)?,
            Step::Keep { ino, reason, path } => {
                let inode = scratch.inode(*ino)?;
                refuse_unless(inode.is_file() && inode.nlink > 0)?;
                keep(scratch, *ino, inode, *reason, path)?;
            }
            Step::CopyAside { of, copy, parent, part } => copy_aside(scratch, *of, *copy, (*parent, part))?,
            Step::MoveAside {
                parent,
                name,
                successor,
                part,
            } => move_aside(scratch, (*parent, name), *successor, part)?,
            Step::Release(version) => stop_keeping(scratch, version)?,
        }
    }
    Ok(reply)
}

/// Refuses the whole operation unless the condition holds.
fn refuse_unless(condition: bool) -> Result<(), Refusal> {
    condition.then_some(()).ok_or(Refusal::Invalid)
}

/// Returns the totals of the kept versions, or `None` if no version was ever kept.
fn kept(scratch: &Scratch<'_>) -> Result<Option<Kept>, Stop> {
    let value = scratch.get(&recordings::kept_key())?;
    Ok(value.map(|value| Kept::decode(&value)).transpose()?)
}

/// Creates the directory of the kept versions, and returns its empty totals.
fn create_directory(scratch: &mut Scratch<'_>) -> Result<Kept, Stop> {
    let (directory, now) = (scratch.new_ino()?, scratch.now());
    scratch.put_inode(directory, &unnamed_directory(0o700, now));
    Ok(Kept {
        directory,
        count: 0,
        bytes: 0,
    })
}

/// Gives the inode one more name, in the directory of the kept versions.
fn keep(scratch: &mut Scratch<'_>, ino: Ino, mut inode: Inode, reason: Reason, path: &Bytes) -> Result<(), Stop> {
    let mut kept = match kept(scratch)? {
        Some(kept) => kept,
        None => create_directory(scratch)?,
    };
    let (name, now) = (Bytes::from(ino.to_string()), scratch.now());
    let cookie = scratch.directory(kept.directory)?.next_cookie;
    names::add(scratch, kept.directory, &name, (ino, libc::S_IFREG), cookie)?;
    inode.nlink += 1;
    inode.parent = kept.directory;
    inode.ctime = now;
    scratch.put_inode(ino, &inode);
    let version = Version {
        kept_unix_ms: u64::try_from(now.secs).unwrap_or(0) * 1000 + u64::from(now.nanos) / 1_000_000,
        ino,
        reason,
        charge: recordings::charge(inode.size),
        path: path.clone(),
    };
    scratch.put(version.key(), version.encode());
    kept.count += 1;
    kept.bytes = kept.bytes.saturating_add(version.charge);
    scratch.put(recordings::kept_key(), kept.encode());
    Ok(())
}

/// Prepares the file `unnamed` to get a name: it stops being an orphan, and gets the extended attributes and
/// the record of `like`.
fn adopt(scratch: &mut Scratch<'_>, unnamed: Ino, like: Ino) -> Result<(), Stop> {
    refuse_unless(scratch.inode(unnamed)?.nlink == 0)?;
    scratch.delete(key::orphan(unnamed));
    // Ask for both keys at once, so that they are loaded in one round if they are not in memory.
    scratch.require([key::xattrs(like), key::xattrs(unnamed)])?;
    let attributes = scratch.xattrs(like)?;
    if attributes != scratch.xattrs(unnamed)? {
        scratch.put_xattrs(unnamed, &attributes);
    }
    if let Some(record) = scratch.get(&recordings::file_key(like))? {
        scratch.put(recordings::file_key(unnamed), record);
    }
    Ok(())
}

/// Makes the inode, which has no name, a part: a new recording with the previous content of `original`.
fn name_part(scratch: &mut Scratch<'_>, ino: Ino, original: Inode, (parent, part): (Ino, &Bytes)) -> Result<(), Stop> {
    names::check(part, Refusal::Invalid)?;
    refuse_unless(scratch.entry(parent, part)?.is_none())?;
    let now = scratch.now();
    let inode = Inode {
        nlink: 1,
        parent,
        ctime: now,
        // The birth time is the identity of a recording, which stays with the truncated file.
        btime: now,
        ..original
    };
    scratch.put_inode(ino, &inode);
    let cookie = scratch.live_directory(parent)?.next_cookie;
    names::add(scratch, parent, part, (ino, libc::S_IFREG), cookie)
}

/// Makes `copy`, an unnamed file with the content of the file `of`, a part. The file `of` is not changed.
fn copy_aside(scratch: &mut Scratch<'_>, of: Ino, copy: Ino, part: (Ino, &Bytes)) -> Result<(), Stop> {
    let original = scratch.inode(of)?;
    refuse_unless(original.is_file() && original.size == scratch.inode(copy)?.size)?;
    adopt(scratch, copy, of)?;
    name_part(scratch, copy, original, part)
}

/// Truncates a file without copying its data: its inode becomes the part, and the empty, unnamed file `successor` takes
/// over its name, its attributes and its record.
fn move_aside(
    scratch: &mut Scratch<'_>,
    (parent, name): (Ino, &Bytes),
    successor: Ino,
    part: &Bytes,
) -> Result<(), Stop> {
    let entry = scratch.entry(parent, name)?.ok_or(Refusal::NotFound)?;
    let original = scratch.target(&entry)?;
    refuse_unless(original.is_file() && original.nlink == 1 && scratch.inode(successor)?.size == 0)?;
    adopt(scratch, successor, entry.ino)?;
    let empty = Inode {
        size: 0,
        seal: None,
        parent,
        ..original.clone()
    };
    scratch.put_inode(successor, &empty);
    // The name keeps its cookie, so that a listing in progress shows it once.
    names::put(scratch, parent, name, (successor, libc::S_IFREG), entry.cookie);
    name_part(scratch, entry.ino, original, (parent, part))
}

/// Stops keeping a version. Its inode becomes an orphan.
fn stop_keeping(scratch: &mut Scratch<'_>, version: &Version) -> Result<(), Stop> {
    scratch.require([version.key(), recordings::kept_key(), recordings::file_key(version.ino)])?;
    scratch.get(&version.key())?.ok_or(Refusal::NotFound)?;
    let mut kept = kept(scratch)?.ok_or(Refusal::Damaged)?;
    names::unlink(scratch, kept.directory, &Bytes::from(version.ino.to_string()))?;
    scratch.delete(version.key());
    if scratch.get(&recordings::file_key(version.ino))?.is_some() {
        scratch.delete(recordings::file_key(version.ino));
    }
    kept.count = kept.count.saturating_sub(1);
    kept.bytes = kept.bytes.saturating_sub(version.charge);
    scratch.put(recordings::kept_key(), kept.encode());
    Ok(())
}
