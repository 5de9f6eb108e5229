//! Plans rename, which moves a directory entry, replaces another entry with it, or exchanges two entries.
//!
//! Cookies are chosen so that a concurrent `readdir` stays correct. A name that exists before and after the rename
//! keeps its cookie, even if it now refers to another inode, so it is listed exactly once. An entry that gets a new
//! name in the same directory keeps its cookie too, so it is never listed twice. All other entries are unchanged.

use super::names;
use super::scratch::{Scratch, Stop};
use crate::meta::key;
use crate::meta::record::{Dirent, Inode};
use crate::plan::op::{Refusal, Rename, Reply};
use crate::types::Ino;
use bytes::Bytes;
use std::collections::BTreeSet;

/// A directory and a name in it.
type EntryName<'a> = (Ino, &'a Bytes);

pub(super) fn rename(
    scratch: &mut Scratch<'_>,
    from: EntryName<'_>,
    to: EntryName<'_>,
    how: Rename,
) -> Result<Reply, Stop> {
    names::check(from.1, Refusal::Invalid)?;
    names::check(
        to.1,
        if how == Rename::NoReplace {
            Refusal::Exists
        } else {
            Refusal::Invalid
        },
    )?;
    scratch.require([
        key::inode(from.0),
        key::inode(to.0),
        key::dirent(from.0, from.1),
        key::dirent(to.0, to.1),
    ])?;
    scratch.directory(from.0)?;
    scratch.live_directory(to.0)?;
    let source = scratch.entry(from.0, from.1)?.ok_or(Refusal::NotFound)?;
    let target = scratch.entry(to.0, to.1)?;
    match (how, target) {
        (Rename::NoReplace, Some(_)) => return Err(Refusal::Exists.into()),
        (Rename::Exchange, None) => return Err(Refusal::NotFound.into()),
        // POSIX requires that nothing happens if both names refer to the same inode.
        (_, Some(target)) if target.ino == source.ino => return Ok(Reply::Done { orphaned: None }),
        _ => {}
    }
    scratch.require([
        key::inode(source.ino),
        key::inode(target.map_or(source.ino, |target| target.ino)),
    ])?;
    refuse_loops(
        scratch,
        from.0,
        to.0,
        &source,
        target.filter(|_| how == Rename::Exchange).as_ref(),
    )?;
    let orphaned = match target {
        Some(target) if how == Rename::Exchange => {
            exchange(scratch, from, to, &source, &target)?;
            None
        }
        _ => replace(scratch, from, to, &source, target.as_ref())?,
    };
    Ok(Reply::Done { orphaned })
}

/// Refuses a rename that would move a directory into its own subtree. In an exchange, this applies to both entries.
fn refuse_loops(
    scratch: &Scratch<'_>,
    from: Ino,
    to: Ino,
    source: &Dirent,
    exchanged: Option<&Dirent>,
) -> Result<(), Stop> {
    if from == to {
        return Ok(());
    }
    if source.kind == libc::S_IFDIR && lies_below(scratch, to, source.ino)? {
        return Err(Refusal::Invalid.into());
    }
    match exchanged {
        Some(target) if target.kind == libc::S_IFDIR && lies_below(scratch, from, target.ino)? => {
            Err(Refusal::Invalid.into())
        }
        _ => Ok(()),
    }
}

/// Returns true if `directory` is `above` or one of its descendants.
fn lies_below(scratch: &Scratch<'_>, mut directory: Ino, above: Ino) -> Result<bool, Stop> {
    let mut passed = BTreeSet::new();
    while directory != above {
        if directory == Ino::ROOT {
            return Ok(false);
        }
        // In corrupt metadata, the chain of parents could form a cycle.
        if !passed.insert(directory) {
            return Err(Refusal::Damaged.into());
        }
        directory = parent(scratch, directory)?;
    }
    Ok(true)
}

fn parent(scratch: &Scratch<'_>, directory: Ino) -> Result<Ino, Stop> {
    let value = scratch.get(&key::inode(directory))?.ok_or(Refusal::Damaged)?;
    let inode = Inode::decode(&value)?;
    if inode.is_dir() {
        Ok(inode.parent)
    } else {
        Err(Refusal::Damaged.into())
    }
}

fn replace(
    scratch: &mut Scratch<'_>,
    from: EntryName<'_>,
    to: EntryName<'_>,
    source: &Dirent,
    target: Option<&Dirent>,
) -> Result<Option<Ino>, Stop> {
    let moved = scratch.target(source)?;
    let mut orphaned = None;
    let mut freed = None;
    if let Some(target) = target {
        let replaced = scratch.target(target)?;
        match (moved.is_dir(), replaced.is_dir()) {
            (true, false) => return Err(Refusal::NotDirectory.into()),
            (false, true) => return Err(Refusal::IsDirectory.into()),
            (true, true) if replaced.entries > 0 => return Err(Refusal::NotEmpty.into()),
            _ => {}
        }
        names::remove(scratch, to.0, to.1, target)?;
        orphaned = names::lose_name(scratch, target.ino, replaced)?;
        freed = Some(target.cookie);
    } else if from.0 == to.0 {
        freed = Some(source.cookie);
    }
    names::remove(scratch, from.0, from.1, source)?;
    let cookie = match freed {
        Some(cookie) => cookie,
        None => scratch.directory(to.0)?.next_cookie,
    };
    names::add(scratch, to.0, to.1, (source.ino, source.kind), cookie)?;
    settle(scratch, source.ino, moved, to);
    Ok(orphaned)
}

fn exchange(
    scratch: &mut Scratch<'_>,
    from: EntryName<'_>,
    to: EntryName<'_>,
    source: &Dirent,
    target: &Dirent,
) -> Result<(), Stop> {
    let (one, other) = (scratch.target(source)?, scratch.target(target)?);
    names::remove(scratch, from.0, from.1, source)?;
    names::remove(scratch, to.0, to.1, target)?;
    names::add(scratch, to.0, to.1, (source.ino, source.kind), target.cookie)?;
    names::add(scratch, from.0, from.1, (target.ino, target.kind), source.cookie)?;
    settle(scratch, source.ino, one, to);
    settle(scratch, target.ino, other, from);
    Ok(())
}

/// Stores a renamed inode with its new parent directory, the class for its new name and a new ctime.
fn settle(scratch: &mut Scratch<'_>, ino: Ino, mut inode: Inode, (parent, name): EntryName<'_>) {
    if !inode.own_class {
        inode.class = inode.class.for_name(name);
    }
    inode.parent = parent;
    inode.ctime = scratch.now();
    scratch.put_inode(ino, &inode);
}
