//! Plans changes to the class and the seal of an inode.

use super::scratch::{Scratch, Stop};
use crate::meta::class::{Class, Close};
use crate::meta::key;
use crate::meta::record::{ClassRoot, Inode};
use crate::plan::op::{Refusal, Reply};
use crate::types::{Ino, Time};

/// Assigns `class` to a new directory whose path is listed in the configuration. Other inodes keep the inherited class.
pub(super) fn made(scratch: &mut Scratch<'_>, ino: Ino, inode: &mut Inode, class: Option<Class>) {
    if let Some(class) = class.filter(|_| inode.is_dir()) {
        let by_hand = false;
        give(scratch, ino, inode, class, by_hand);
    }
}

/// Sets the inode's class. For a directory it also records the assignment, and whether it was made by hand or comes
/// from the configuration.
fn give(scratch: &mut Scratch<'_>, ino: Ino, inode: &mut Inode, class: Class, by_hand: bool) {
    inode.class = class;
    if inode.is_dir() {
        inode.own_class = true;
        let root = ClassRoot {
            class,
            by_hand,
            since: scratch.now(),
        };
        scratch.put(key::class_root(ino), root.encode());
    }
}

/// Removes a directory's class assignment, because the class was reset or the directory has lost its name.
pub(super) fn unmake(scratch: &mut Scratch<'_>, ino: Ino, inode: &mut Inode) {
    if std::mem::take(&mut inode.own_class) {
        scratch.delete(key::class_root(ino));
    }
}

pub(super) fn set(scratch: &mut Scratch<'_>, ino: Ino, class: Option<Class>) -> Result<Reply, Stop> {
    let mut inode = scratch.inode(ino)?;
    let before = inode.clone();
    match class {
        Some(class) if inode.own_class && inode.class == class => {}
        Some(class) if inode.nlink == 0 => inode.class = class,
        Some(class) => {
            let by_hand = true;
            give(scratch, ino, &mut inode, class, by_hand);
        }
        None => {
            inode.class = inherited(scratch, ino, &inode)?;
            unmake(scratch, ino, &mut inode);
        }
    }
    if inode != before {
        inode.ctime = scratch.now();
        scratch.put_inode(ino, &inode);
    }
    Ok(Reply::Done { orphaned: None })
}

pub(super) fn leave_logs(scratch: &mut Scratch<'_>, ino: Ino) -> Result<(), Stop> {
    let mut inode = scratch.inode(ino)?;
    if inode.class == Class::Logs && !inode.own_class {
        inode.class = Class::Default;
        scratch.put_inode(ino, &inode);
    }
    Ok(())
}

/// Returns the class of the directory in which the inode was created, or into which it was last renamed. Returns the
/// default class if that directory no longer exists.
fn inherited(scratch: &Scratch<'_>, ino: Ino, inode: &Inode) -> Result<Class, Stop> {
    if ino == Ino::ROOT || inode.nlink == 0 {
        return Ok(Class::Default);
    }
    match scratch.inode(inode.parent) {
        Ok(parent) => Ok(parent.class),
        Err(Stop::Refused(Refusal::NotFound)) => Ok(Class::Default),
        Err(stop) => Err(stop),
    }
}

/// Stores a file's hash if its size and ctime are unchanged. No timestamp is updated, because a seal describes the file
/// and does not modify it.
pub(super) fn seal(
    scratch: &mut Scratch<'_>,
    ino: Ino,
    (size, ctime): (u64, Time),
    hash: [u8; 32],
) -> Result<Reply, Stop> {
    let mut inode = scratch.inode(ino)?;
    let same = inode.is_file() && inode.size == size && inode.ctime == ctime;
    if !same || inode.class.profile().close != Close::Sealed {
        return Ok(Reply::Sealed(false));
    }
    inode.seal = Some(hash);
    scratch.put_inode(ino, &inode);
    Ok(Reply::Sealed(true))
}
