//! Checks that the metadata of a stopped replica is consistent:
//!
//! - Each name refers to an inode of the right type, and matches its entry in the readdir index.
//! - The link counts and the directories' entry counts are correct, and the orphans are the inodes without links.
//! - Inodes, directory entries, extended attributes and class assignments can be decoded.
//! - Each key that belongs to an inode has that inode, and no group of checksums begins beyond the end of its file.
//!
//! The store's own values (`m` and `z` keys) are skipped, and the values of checksum and orphan keys are not decoded.
//! `meta::key` has the table of all keys.
//!
//! These rules hold between two log entries, so redo must be finished first. Memory use grows only with the number of
//! inodes that have several hard links.

use crate::data::sums::GROUP;
use crate::error::StoreError;
use crate::meta::record::{Child, ClassRoot, Dirent, Inode, Xattrs};
use crate::meta::{Meta, key};
use crate::types::{BLOCK, Ino};
use bytes::Bytes;
use std::collections::HashMap;

/// The number of keys that one scan reads.
const PAGE: usize = 4096;
const TYPE: u32 = libc::S_IFMT;

/// Receives each inconsistency, and the number of keys that were examined.
pub trait Report {
    fn wrong(&mut self, what: String);
    fn keys(&mut self, count: u64);
}

type Pair = (Bytes, Bytes);

/// Copies up to `PAGE` keys with their values, so that no scan is open while the caller looks up other keys.
fn page(meta: &impl Meta, prefix: &[u8], from: &[u8]) -> Result<Vec<Pair>, StoreError> {
    let mut pairs = Vec::new();
    meta.scan(prefix, from, &mut |key, value| {
        pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        pairs.len() < PAGE
    })?;
    Ok(pairs)
}

/// Calls `each` with every key that starts with `prefix`, and its value.
fn each(
    meta: &impl Meta,
    prefix: &[u8],
    each: &mut dyn FnMut(&Bytes, &Bytes) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut from = Bytes::copy_from_slice(prefix);
    loop {
        let pairs = page(meta, prefix, &from)?;
        for (key, value) in &pairs {
            each(key, value)?;
        }
        let Some((last, _)) = pairs.last().filter(|_| pairs.len() == PAGE) else {
            return Ok(());
        };
        // Continue at the smallest key after `last`.
        from = [last, &[0][..]].concat().into();
    }
}

/// Checks the metadata in two passes: first each inode with its directory entries, then the other keys.
pub fn metadata(meta: &impl Meta, report: &mut impl Report) -> Result<(), StoreError> {
    let mut names = Names::default();
    each(meta, key::INODES, &mut |key, value| {
        report.keys(1);
        check_inode(meta, key, value, &mut names, report)
    })?;
    for (ino, (links, found)) in names.several.iter().filter(|(_, (links, found))| links != found) {
        report.wrong(format!("inode {ino} has {links} links and {found} names"));
    }
    if names.links != names.found {
        let Names { links, found, .. } = names;
        report.wrong(format!("all files together have {links} links and {found} names"));
    }
    each(meta, b"", &mut |key, value| {
        check_key_of_inode(meta, key, value, report)
    })
}

/// Compares link counts with the names that were found. Files with one link are compared only in total, to save memory.
#[derive(Default)]
struct Names {
    /// Totals over all inodes except directories: the sum of their link counts, and the number of names found for them.
    links: u64,
    found: u64,
    /// For each inode with several links: its link count, and the number of names found so far.
    several: HashMap<Ino, (u32, u32)>,
}

/// Checks one inode, and its entries if it is a directory.
fn check_inode(
    meta: &impl Meta,
    key: &Bytes,
    value: &Bytes,
    names: &mut Names,
    report: &mut impl Report,
) -> Result<(), StoreError> {
    let Some(ino) = key::owner(key).filter(|_| key.len() == key::HEAD_LEN) else {
        report.wrong(format!("{key:?} is not a valid inode key"));
        return Ok(());
    };
    let Ok(inode) = Inode::decode(value) else {
        report.wrong(format!("the attributes of inode {ino} are unreadable"));
        return Ok(());
    };
    let is_orphan = meta.get(&key::orphan(ino))?.is_some();
    if is_orphan != (inode.nlink == 0) {
        report.wrong(format!(
            "inode {ino} has {} links and is {}listed as an orphan",
            inode.nlink,
            if is_orphan { "" } else { "not " }
        ));
    }
    if !inode.is_dir() {
        names.links += u64::from(inode.nlink);
        if inode.nlink > 1 {
            names.several.entry(ino).or_default().0 = inode.nlink;
        }
        return Ok(());
    }
    check_directory(meta, ino, &inode, names, report)
}

/// Checks a directory's entries. Each is stored twice: by name, and by cookie in the *readdir index*.
fn check_directory(
    meta: &impl Meta,
    ino: Ino,
    inode: &Inode,
    names: &mut Names,
    report: &mut impl Report,
) -> Result<(), StoreError> {
    let (mut entries, mut directories, mut index_entries) = (0, 0, 0);
    each(meta, &key::dirent(ino, b""), &mut |key, value| {
        entries += 1;
        let name = key.slice(key::HEAD_LEN..);
        let Ok(entry) = Dirent::decode(value) else {
            report.wrong(format!("the name {name:?} in directory {ino} is unreadable"));
            return Ok(());
        };
        directories += u32::from(entry.kind == TYPE_DIR);
        let child = Child {
            ino: entry.ino,
            kind: entry.kind,
            name: name.clone(),
        };
        if meta.get(&key::child(ino, entry.cookie))? != Some(child.encode()) {
            report.wrong(format!(
                "the name {name:?} in directory {ino} does not match its entry in the readdir index"
            ));
        }
        if entry.cookie >= inode.next_cookie {
            report.wrong(format!(
                "the next name in directory {ino} would reuse the readdir position of {name:?}"
            ));
        }
        check_entry_target(meta, ino, &name, &entry, names, report)
    })?;
    each(meta, &key::children(ino), &mut |_, _| {
        index_entries += 1;
        Ok(())
    })?;
    if entries != inode.entries || index_entries != entries {
        report.wrong(format!(
            "directory {ino} has {entries} names, {index_entries} entries in the readdir index and a count of {}",
            inode.entries
        ));
    }
    // A directory is linked by its name, by its own `.`, and by the `..` of each subdirectory.
    if inode.nlink != 0 && inode.nlink != 2 + directories {
        report.wrong(format!(
            "directory {ino} has {} links and {directories} subdirectories",
            inode.nlink
        ));
    }
    Ok(())
}

const TYPE_DIR: u32 = libc::S_IFDIR;

/// Checks the inode to which a directory entry refers, and counts the name unless that inode is a directory.
fn check_entry_target(
    meta: &impl Meta,
    parent: Ino,
    name: &Bytes,
    entry: &Dirent,
    names: &mut Names,
    report: &mut impl Report,
) -> Result<(), StoreError> {
    let value = meta.get(&key::inode(entry.ino))?;
    let Some(Ok(inode)) = value.as_ref().map(Inode::decode) else {
        report.wrong(format!(
            "the name {name:?} in directory {parent} refers to inode {}, which does not exist",
            entry.ino
        ));
        return Ok(());
    };
    if inode.mode & TYPE != entry.kind {
        report.wrong(format!(
            "the name {name:?} in directory {parent} has a different type than inode {}",
            entry.ino
        ));
    }
    if inode.is_dir() {
        if inode.parent != parent {
            report.wrong(format!(
                "directory {} is in {parent}, but its recorded parent is {}",
                entry.ino, inode.parent
            ));
        }
        return Ok(());
    }
    names.found += 1;
    if inode.nlink > 1 {
        let counts = names.several.entry(entry.ino).or_default();
        *counts = (inode.nlink, counts.1 + 1);
    }
    Ok(())
}

/// Checks that the inode to which a key belongs exists, and that the value can be decoded if it is a record.
fn check_key_of_inode(
    meta: &impl Meta,
    key: &Bytes,
    value: &Bytes,
    report: &mut impl Report,
) -> Result<(), StoreError> {
    let kind = key.first().copied().unwrap_or_default();
    // The first pass has checked the inodes, and the store's own values belong to no inode.
    if matches!(kind, key::kind::INODE | key::kind::STORE_VALUE | key::kind::LOCAL) {
        return Ok(());
    }
    report.keys(1);
    let (owner, is_readable) = match kind {
        key::kind::DIRENT => (key::owner(key), Dirent::decode(value).is_ok()),
        key::kind::CHILD => (key::owner(key), Child::decode(value).is_ok()),
        key::kind::XATTRS => (key::owner(key), Xattrs::decode(value).is_ok()),
        key::kind::ORPHAN => (key::owner(key), true),
        key::kind::CLASS_ROOT => (key::tail_number(key).map(Ino), ClassRoot::decode(value).is_ok()),
        key::kind::SUMS => (key::owner(key), true),
        _ => (None, false),
    };
    let Some(owner) = owner else {
        report.wrong(format!("{key:?} is not a valid key in this format"));
        return Ok(());
    };
    if !is_readable {
        report.wrong(format!("the value of {key:?}, of inode {owner}, is unreadable"));
    }
    let inode = meta.get(&key::inode(owner))?;
    let Some(Ok(inode)) = inode.as_ref().map(Inode::decode) else {
        report.wrong(format!("{key:?} belongs to inode {owner}, which does not exist"));
        return Ok(());
    };
    let blocks = inode.size.div_ceil(BLOCK);
    let is_beyond_end = key::tail_number(key).is_some_and(|group| group >= blocks.div_ceil(GROUP));
    if kind == key::kind::SUMS && (!inode.is_file() || is_beyond_end) {
        report.wrong(format!("inode {owner} has checksums for blocks outside its data"));
    }
    Ok(())
}
