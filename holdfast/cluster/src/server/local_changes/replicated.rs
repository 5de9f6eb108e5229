//! Reads a replicated file from this node's store, because a standby has no mount.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use holdfast_storage::RealStore;
use holdfast_storage::store::ReadError;
use holdfast_storage::types::{Ino, Time};
use holdfast_system::{named_paths, transient};

use super::{CHUNK_BYTES, LISTED_MAX};

/// This many entries of a bind are searched for a directory of settings.
const TOP_ENTRIES_MAX: usize = 100;

/// Returns the inode of the replicated file for a path of this server. A bind's replicated directory has the same path
/// below the mount as the local one has below `/`, so the path is looked up from the store's root.
fn find(store: &RealStore, path: &Path) -> io::Result<Option<Ino>> {
    match path
        .iter()
        .skip(1)
        .try_fold(Ino::ROOT, |parent, name| Ok(store.lookup(parent, name.as_bytes())?.0))
    {
        // The store refuses a lookup if the name does not exist or is too long.
        Err(ReadError::Refused(_)) => Ok(None),
        found => found.map(Some).map_err(io::Error::other),
    }
}

/// Returns a part of a file's data. For any other inode it returns the rest of its link target.
fn read(store: &RealStore, ino: Ino, offset: u64) -> io::Result<Vec<u8>> {
    let inode = store.inode(ino).map_err(io::Error::other)?;
    match inode.is_file() {
        true => Ok(store.read(ino, offset, CHUNK_BYTES).map_err(io::Error::other)?.into()),
        false => Ok(inode.target.into_iter().skip(offset as usize).collect()),
    }
}

/// Returns a part of the file or link at this absolute path. One that is missing counts as empty.
pub fn read_replicated(store: &RealStore, path: &Path, offset: u64) -> io::Result<Vec<u8>> {
    find(store, path)?.map_or(Ok(Vec::new()), |ino| read(store, ino, offset))
}

/// The digests of replicated files, each with the file's time of change when it was read.
#[derive(Default)]
pub struct ReplicatedDigests(BTreeMap<Ino, (Time, String)>);

impl ReplicatedDigests {
    /// Returns the digest of the replicated file at this path, or `None` if there is none. The file is hashed again
    /// only if its ctime has changed.
    pub fn of(&mut self, store: &RealStore, path: &Path) -> io::Result<Option<String>> {
        let Some(ino) = find(store, path)? else { return Ok(None) };
        let inode = store.inode(ino).map_err(io::Error::other)?;
        // The cache is limited to about as many files as one baseline has.
        if self.0.len() > LISTED_MAX {
            self.0.clear();
        }
        if self.0.get(&ino).is_none_or(|(time, _)| *time != inode.ctime) {
            let mut hasher = blake3::Hasher::new();
            for offset in (0..inode.size).step_by(CHUNK_BYTES) {
                hasher.update(&read(store, ino, offset)?);
            }
            self.0.insert(ino, (inode.ctime, hasher.finalize().to_string()));
        }
        Ok(Some(self.0[&ino].1.clone()))
    }
}

/// The paths that each replicated file of settings names, with the file's time of change when it was read.
#[derive(Default)]
pub struct ReplicatedSettings(BTreeMap<Ino, (Time, BTreeSet<PathBuf>)>);

impl ReplicatedSettings {
    /// Returns the paths that the files and links name in those of the `binds`, or of their directories, that hold
    /// settings. What cannot be read
    /// is left out, because it may just have been deleted, and the scrub reports any other cause.
    pub fn named_paths<'a>(
        &mut self,
        store: &RealStore,
        binds: impl Iterator<Item = &'a PathBuf>,
    ) -> BTreeSet<PathBuf> {
        let mut pending = Vec::new();
        for bind in binds {
            let Ok(Some(top)) = find(store, bind) else { continue };
            if named_paths::has_settings(bind) {
                pending.push(top);
                continue;
            }
            let children = store.readdir(top, 0, TOP_ENTRIES_MAX).unwrap_or_default();
            let has_settings = |name: &[u8]| named_paths::has_settings(OsStr::from_bytes(name).as_ref());
            pending.extend(
                children
                    .iter()
                    .filter(|(_, child)| has_settings(&child.name))
                    .map(|(_, child)| child.ino),
            );
        }
        let mut earlier = std::mem::take(&mut self.0);
        let mut room = named_paths::FILES_MAX;
        let mut named = BTreeSet::new();
        while let Some(ino) = pending.pop() {
            let Ok(inode) = store.inode(ino) else { continue };
            if inode.is_dir() {
                let children = store.readdir(ino, 0, room).unwrap_or_default();
                room -= children.len();
                let is_leftover = |name: &[u8]| transient::is_name(OsStr::from_bytes(name).as_ref());
                pending.extend(
                    children
                        .iter()
                        .filter(|(_, child)| !is_leftover(&child.name))
                        .map(|(_, child)| child.ino),
                );
            } else if inode.is_symlink() {
                named.extend(Some(PathBuf::from(OsStr::from_bytes(&inode.target))).filter(|path| path.is_absolute()));
            } else if inode.is_file() && inode.size <= named_paths::TEXT_BYTES_MAX {
                let known = earlier.remove(&ino).filter(|(time, _)| *time == inode.ctime);
                let read_paths = || Some(named_paths::in_text(&store.read(ino, 0, inode.size as usize).ok()?));
                if let Some(paths) = known.map(|(_, paths)| paths).or_else(read_paths) {
                    named.extend(paths.iter().cloned());
                    self.0.insert(ino, (inode.ctime, paths));
                }
            }
        }
        named
    }
}
