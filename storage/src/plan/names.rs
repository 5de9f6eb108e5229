//! Plans create, link, unlink and rmdir, and the removal of inodes that no longer have a name.

use super::acl;
use super::class::{made, unmake};
use super::scratch::{Scratch, Stop};
use super::{DIRECTORY_SIZE, MAX_LINKS, MAX_TARGET};
use crate::log::effects::Effect;
use crate::meta::class::Class;
use crate::meta::key;
use crate::meta::record::{Child, Dirent, Inode};
use crate::plan::op::{Caller, Refusal, Reply};
use crate::types::{Ino, MAX_NAME};
use bytes::Bytes;

/// Validates a name. The kernel resolves `.` and `..` itself; if one arrives anyway, it is refused with `dots`.
pub(super) fn check(name: &[u8], dots: Refusal) -> Result<(), Refusal> {
    match name {
        b"" => Err(Refusal::Invalid),
        b"." | b".." => Err(dots),
        _ if name.len() > MAX_NAME => Err(Refusal::NameTooLong),
        _ if name.contains(&b'/') || name.contains(&0) => Err(Refusal::Invalid),
        _ => Ok(()),
    }
}

pub(super) fn create(
    scratch: &mut Scratch<'_>,
    (parent, name): (Ino, &Bytes),
    mode: u32,
    rdev: u32,
    target: &Bytes,
    class: Option<Class>,
    caller: Caller,
) -> Result<Reply, Stop> {
    check(name, Refusal::Exists)?;
    check_kind(mode, target)?;
    scratch.require([
        key::inode(parent),
        key::dirent(parent, name),
        key::xattrs(parent),
        key::own(key::NEXT_INO),
    ])?;
    let directory = scratch.live_directory(parent)?;
    if scratch.entry(parent, name)?.is_some() {
        return Err(Refusal::Exists.into());
    }
    let ino = scratch.new_ino()?;
    let mut inode = new_inode(&directory, mode, rdev, target, caller, scratch);
    inode.class = inode.class.for_name(name);
    made(scratch, ino, &mut inode, class);
    put_new(scratch, ino, parent, &mut inode, caller)?;
    add(scratch, parent, name, (ino, mode & libc::S_IFMT), directory.next_cookie)?;
    Ok(Reply::Inode(ino, inode))
}

pub(super) fn create_unnamed(scratch: &mut Scratch<'_>, parent: Ino, mode: u32, caller: Caller) -> Result<Reply, Stop> {
    scratch.require([key::inode(parent), key::xattrs(parent), key::own(key::NEXT_INO)])?;
    let directory = scratch.live_directory(parent)?;
    let ino = scratch.new_ino()?;
    let mode = libc::S_IFREG | mode & 0o7777;
    let mut inode = Inode {
        nlink: 0,
        ..new_inode(&directory, mode, 0, &Bytes::new(), caller, scratch)
    };
    put_new(scratch, ino, parent, &mut inode, caller)?;
    scratch.put(key::orphan(ino), Bytes::new());
    Ok(Reply::Inode(ino, inode))
}

fn put_new(scratch: &mut Scratch<'_>, ino: Ino, parent: Ino, inode: &mut Inode, caller: Caller) -> Result<(), Stop> {
    inode.parent = parent;
    let attributes = acl::inherit(scratch, parent, inode, caller.umask)?;
    scratch.put_inode(ino, inode);
    if !attributes.is_empty() {
        scratch.put_xattrs(ino, &attributes);
    }
    Ok(())
}

fn check_kind(mode: u32, target: &[u8]) -> Result<(), Refusal> {
    match mode & libc::S_IFMT {
        libc::S_IFLNK if target.is_empty() => Err(Refusal::NotFound),
        libc::S_IFLNK if target.len() > MAX_TARGET => Err(Refusal::NameTooLong),
        libc::S_IFLNK if target.contains(&0) => Err(Refusal::Invalid),
        libc::S_IFLNK => Ok(()),
        libc::S_IFREG | libc::S_IFDIR | libc::S_IFCHR | libc::S_IFBLK | libc::S_IFIFO | libc::S_IFSOCK
            if target.is_empty() =>
        {
            Ok(())
        }
        _ => Err(Refusal::Invalid),
    }
}

fn new_inode(directory: &Inode, mode: u32, rdev: u32, target: &Bytes, caller: Caller, scratch: &Scratch<'_>) -> Inode {
    let kind = mode & libc::S_IFMT;
    let mut permissions = if kind == libc::S_IFLNK { 0o777 } else { mode & 0o7777 };
    // In a set-group-ID directory, a new inode gets the directory's group, and a subdirectory also inherits the bit.
    // Whether a new file may keep its own S_ISGID depends on the caller's groups. The kernel has already cleared it
    // where necessary (vfs_prepare_mode, since Linux 6.0).
    let gid = if directory.mode & libc::S_ISGID != 0 {
        if kind == libc::S_IFDIR {
            permissions |= libc::S_ISGID;
        }
        directory.gid
    } else {
        caller.gid
    };
    Inode {
        uid: caller.uid,
        gid,
        nlink: if kind == libc::S_IFDIR { 2 } else { 1 },
        size: if kind == libc::S_IFDIR {
            DIRECTORY_SIZE
        } else {
            target.len() as u64
        },
        rdev: if kind == libc::S_IFCHR || kind == libc::S_IFBLK {
            rdev
        } else {
            0
        },
        class: directory.class,
        target: target.clone(),
        ..Inode::new(kind | permissions, scratch.now())
    }
}

pub(super) fn link(scratch: &mut Scratch<'_>, ino: Ino, parent: Ino, name: &Bytes) -> Result<Reply, Stop> {
    check(name, Refusal::Exists)?;
    scratch.require([key::inode(ino), key::inode(parent), key::dirent(parent, name)])?;
    let directory = scratch.live_directory(parent)?;
    if scratch.entry(parent, name)?.is_some() {
        return Err(Refusal::Exists.into());
    }
    let mut inode = scratch.inode(ino)?;
    if inode.is_dir() {
        return Err(Refusal::NotPermitted.into());
    }
    if inode.nlink == 0 {
        // The inode is no longer an orphan, so a later `Reap` leaves it alone.
        scratch.delete(key::orphan(ino));
        inode.parent = parent;
    }
    if inode.nlink >= MAX_LINKS {
        return Err(Refusal::TooManyLinks.into());
    }
    inode.nlink += 1;
    inode.class = inode.class.for_name(name);
    inode.ctime = scratch.now();
    scratch.put_inode(ino, &inode);
    add(
        scratch,
        parent,
        name,
        (ino, inode.mode & libc::S_IFMT),
        directory.next_cookie,
    )?;
    Ok(Reply::Inode(ino, inode))
}

pub(super) fn unlink(scratch: &mut Scratch<'_>, parent: Ino, name: &Bytes) -> Result<Reply, Stop> {
    check(name, Refusal::IsDirectory)?;
    let (entry, inode) = named(scratch, parent, name)?;
    if inode.is_dir() {
        return Err(Refusal::IsDirectory.into());
    }
    remove(scratch, parent, name, &entry)?;
    let orphaned = lose_name(scratch, entry.ino, inode)?;
    Ok(Reply::Done { orphaned })
}

pub(super) fn rmdir(scratch: &mut Scratch<'_>, parent: Ino, name: &Bytes) -> Result<Reply, Stop> {
    check(
        name,
        if name.as_ref() == b".." {
            Refusal::NotEmpty
        } else {
            Refusal::Invalid
        },
    )?;
    let (entry, inode) = named(scratch, parent, name)?;
    if !inode.is_dir() {
        return Err(Refusal::NotDirectory.into());
    }
    if inode.entries > 0 {
        return Err(Refusal::NotEmpty.into());
    }
    remove(scratch, parent, name, &entry)?;
    let orphaned = lose_name(scratch, entry.ino, inode)?;
    Ok(Reply::Done { orphaned })
}

fn named(scratch: &Scratch<'_>, parent: Ino, name: &Bytes) -> Result<(Dirent, Inode), Stop> {
    scratch.require([key::inode(parent), key::dirent(parent, name)])?;
    scratch.directory(parent)?;
    let entry = scratch.entry(parent, name)?.ok_or(Refusal::NotFound)?;
    let inode = scratch.target(&entry)?;
    Ok((entry, inode))
}

/// Updates an inode that has lost a name. If that was its last name, makes it an orphan and returns its number.
pub(super) fn lose_name(scratch: &mut Scratch<'_>, ino: Ino, mut inode: Inode) -> Result<Option<Ino>, Stop> {
    inode.nlink = if inode.is_dir() {
        0
    } else {
        inode.nlink.checked_sub(1).ok_or(Refusal::Damaged)?
    };
    inode.ctime = scratch.now();
    if inode.nlink == 0 {
        unmake(scratch, ino, &mut inode);
    }
    scratch.put_inode(ino, &inode);
    if inode.nlink > 0 {
        return Ok(None);
    }
    scratch.put(key::orphan(ino), Bytes::new());
    Ok(Some(ino))
}

/// Adds a directory entry. `cookie` is either the directory's next cookie or one that this operation has freed.
pub(super) fn add(
    scratch: &mut Scratch<'_>,
    parent: Ino,
    name: &Bytes,
    (ino, kind): (Ino, u32),
    cookie: u64,
) -> Result<(), Stop> {
    put(scratch, parent, name, (ino, kind), cookie);
    let mut directory = scratch.directory(parent)?;
    directory.entries += 1;
    directory.next_cookie = directory
        .next_cookie
        .max(cookie.checked_add(1).ok_or(Refusal::Damaged)?);
    if kind == libc::S_IFDIR {
        directory.nlink = directory.nlink.checked_add(1).ok_or(Refusal::TooManyLinks)?;
    }
    put_changed(scratch, parent, directory);
    Ok(())
}

/// Removes an entry from its directory.
pub(super) fn remove(scratch: &mut Scratch<'_>, parent: Ino, name: &Bytes, entry: &Dirent) -> Result<(), Stop> {
    scratch.delete(key::dirent(parent, name));
    scratch.delete(key::child(parent, entry.cookie));
    let mut directory = scratch.directory(parent)?;
    directory.entries = directory.entries.checked_sub(1).ok_or(Refusal::Damaged)?;
    if entry.kind == libc::S_IFDIR {
        directory.nlink = directory.nlink.checked_sub(1).ok_or(Refusal::Damaged)?;
    }
    put_changed(scratch, parent, directory);
    Ok(())
}

/// Writes both records of a directory entry, and replaces any with the same name or cookie.
pub(super) fn put(scratch: &mut Scratch<'_>, parent: Ino, name: &Bytes, (ino, kind): (Ino, u32), cookie: u64) {
    scratch.put(key::dirent(parent, name), Dirent { ino, cookie, kind }.encode());
    scratch.put(
        key::child(parent, cookie),
        Child {
            ino,
            kind,
            name: name.clone(),
        }
        .encode(),
    );
}

/// Stores the inode of a directory whose entries have changed, with a new mtime and ctime.
pub(super) fn put_changed(scratch: &mut Scratch<'_>, ino: Ino, mut directory: Inode) {
    directory.mtime = scratch.now();
    directory.ctime = scratch.now();
    scratch.put_inode(ino, &directory);
}

/// Permanently removes an orphan that is no longer open. Does nothing if the inode has a name or is already removed.
pub(super) fn reap(scratch: &mut Scratch<'_>, ino: Ino) -> Result<Reply, Stop> {
    scratch.require([key::orphan(ino), key::inode(ino), key::xattrs(ino)])?;
    if scratch.get(&key::orphan(ino))?.is_some() {
        let inode = scratch.inode(ino).map_err(|stop| match stop {
            Stop::Refused(Refusal::NotFound) => Refusal::Damaged.into(),
            other => other,
        })?;
        if inode.nlink > 0 {
            return Err(Refusal::Damaged.into());
        }
        scratch.delete(key::inode(ino));
        scratch.delete(key::orphan(ino));
        if scratch.get(&key::xattrs(ino))?.is_some() {
            scratch.delete(key::xattrs(ino));
        }
        scratch.data(Effect::Purge { ino });
    }
    Ok(Reply::Done { orphaned: None })
}
