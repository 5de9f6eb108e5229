//! Reads a store as an application would, and compares it with the model.

use super::Store;
use super::model::Files;
use super::promises::Corrupt;
use bytes::Bytes;
use holdfast_storage::error::StoreError;
use holdfast_storage::meta::{Meta as _, key};
use holdfast_storage::resync::Source;
use holdfast_storage::store::ReadError;
use holdfast_storage::types::Ino;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Compares a file's size and contents with the model. A read error is tolerated if the file is known to be corrupt or
/// the disk `is_failing`. A file that `corruption` marks as unverified is not compared, because it may have wrong data
/// with valid checksums.
pub fn file(store: &Store, ino: Ino, model: &[u8], corruption: &Corrupt, is_failing: bool) -> Result<(), String> {
    if corruption.is_unverified(ino) {
        return Ok(());
    }
    let size = match store.inode(ino) {
        Ok(inode) => inode.size,
        Err(error) => return Err(format!("inode {ino}: {error}")),
    };
    if size != model.len() as u64 {
        return Err(format!("inode {ino} has {size} bytes, it should have {}", model.len()));
    }
    let bytes = match store.read(ino, 0, model.len()) {
        Ok(bytes) => bytes,
        Err(ReadError::Store(StoreError::Corrupt { .. } | StoreError::InFlux { .. } | StoreError::Disk { .. }))
            if is_failing || corruption.contains(ino) =>
        {
            return Ok(());
        }
        Err(error) => return Err(format!("inode {ino}: {error}")),
    };
    match bytes.iter().zip(model).position(|(one, other)| one != other) {
        None if bytes.len() == model.len() => Ok(()),
        None => Err(format!(
            "inode {ino}: {} bytes were read of {}",
            bytes.len(),
            model.len()
        )),
        Some(at) => Err(format!(
            "inode {ino}, byte {at}: {} is there, {} should be",
            bytes[at], model[at]
        )),
    }
}

/// Compares all names, file contents and attributes with the model.
pub fn tree(store: &Store, model: &Files, corruption: &Corrupt, is_failing: bool) -> Result<(), String> {
    let mut names = BTreeMap::new();
    for dir in model.directories.keys() {
        let listed = match store.readdir(*dir, 0, 10_000) {
            Ok(listed) => listed,
            Err(error) => return Err(format!("directory {dir}: {error}")),
        };
        for (_, child) in listed {
            match store.lookup(*dir, &child.name) {
                Ok((ino, _)) if ino == child.ino => drop(names.insert((*dir, child.name), ino)),
                other => {
                    return Err(format!(
                        "{:?} in {dir} is listed, but a lookup gives {other:?}",
                        child.name
                    ));
                }
            }
        }
    }
    if names != model.names {
        return Err(format!("names {names:?} are there, {:?} should be", model.names));
    }
    for (ino, bytes) in &model.files {
        file(store, *ino, bytes, corruption, is_failing)?;
        attributes(store, *ino, model)?;
    }
    model.directories.keys().try_for_each(|dir| counts(store, *dir, model))
}

fn attributes(store: &Store, ino: Ino, model: &Files) -> Result<(), String> {
    let inode = store.inode(ino).map_err(|error| format!("inode {ino}: {error}"))?;
    let (links, mode) = (inode.nlink, inode.mode & 0o7777);
    if let Some(due) = model.modes.get(&ino).filter(|due| **due != mode) {
        return Err(format!("inode {ino} has the mode {mode:o}, {due:o} is due"));
    }
    if links as usize != model.links(ino) {
        return Err(format!(
            "inode {ino} has {links} links, it should have {}",
            model.links(ino)
        ));
    }
    let found = store.xattrs(ino).map_err(|error| format!("inode {ino}: {error}"))?.0;
    match model.attributes.get(&ino) {
        Some(due) if *due == found => Ok(()),
        None if found.is_empty() => Ok(()),
        due => Err(format!("inode {ino} has the attributes {found:?}, {due:?} are due")),
    }
}

/// Checks a directory's entry count and link count.
fn counts(store: &Store, dir: Ino, model: &Files) -> Result<(), String> {
    let inode = match store.inode(dir) {
        Ok(inode) => inode,
        // The root directory does not exist until the first active node creates it.
        Err(_) if dir == Ino::ROOT && model.names.is_empty() => return Ok(()),
        Err(error) => return Err(format!("directory {dir}: {error}")),
    };
    let entries = || model.names.iter().filter(|((parent, _), _)| *parent == dir);
    let below = entries().filter(|(_, ino)| model.directories.contains_key(ino));
    let due = (entries().count() as u64, below.count() as u32 + 2);
    if (inode.entries, inode.nlink) != due {
        let (entries, links) = (inode.entries, inode.nlink);
        return Err(format!(
            "directory {dir} counts {entries} entries and {links} links, {due:?} are due"
        ));
    }
    Ok(())
}

/// Compares the inodes that have no name with the model. All entries must have been applied.
pub fn orphans(store: &Store, model: &Files) -> Result<(), String> {
    let found: BTreeSet<Ino> = store
        .orphans()
        .map_err(|error| error.to_string())?
        .into_iter()
        .collect();
    if found != model.orphans {
        return Err(format!("{found:?} are without a name, {:?} should be", model.orphans));
    }
    Ok(())
}

/// Reads every block that has a checksum, which verifies it.
pub fn all_blocks(store: &Store) -> Result<(), String> {
    let mut files = BTreeSet::new();
    let scanned = store.meta.scan(b"b", b"b", &mut |key, _| {
        files.extend(key::owner(key));
        true
    });
    scanned.map_err(|error| error.to_string())?;
    for ino in files {
        let read = store
            .inode(ino)
            .and_then(|inode| store.read(ino, 0, inode.size as usize));
        read.map_err(|error| format!("inode {ino}: {error}"))?;
    }
    Ok(())
}

/// Hashes all metadata keys that must be equal on every replica, including the checksums of all blocks.
pub fn hash(store: &Arc<Store>) -> Result<blake3::Hash, String> {
    let source = Source::new(store.clone());
    let mut hash = blake3::Hasher::new();
    let mut from = Bytes::new();
    loop {
        let piece = source.piece(&from).map_err(|error| error.to_string())?;
        hash.update(&piece.hash);
        if piece.to.is_empty() {
            return Ok(hash.finalize());
        }
        from = piece.to;
    }
}
