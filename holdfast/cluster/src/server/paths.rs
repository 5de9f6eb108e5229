//! Finds a path that leads to an inode. Every path is returned [escaped](holdfast_system::escape), ready to be shown.

use bytes::Bytes;
use holdfast_storage::RealStore;
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;
use holdfast_storage::plan::op::Refusal;
use holdfast_storage::store::{ReadError, Store};
use holdfast_storage::types::Ino;
use holdfast_system::escape::escape;
use holdfast_system::safe_path::is_too_deep;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

/// The number of directory entries to read at a time when searching for a name.
const PAGE: usize = 1024;
/// The limit on nested directories. A longer chain of parents is a loop in a corrupt store.
const DEEPEST: usize = 100_000;

/// Returns the path of an inode, relative to the root. A file is looked up only in the directory in which it got its
/// first name or into which it was last renamed. A path that is too deep ends with `/...` at that depth.
pub fn path<D: Disk, M: Meta>(store: &Store<D, M>, ino: Ino) -> Result<String, ReadError> {
    path_while(store, ino, &|_| true)
}

/// Like `path`. `may_go_on` gets the number of entries in each page that is read, and the search fails once it returns
/// false.
pub fn path_while<D: Disk, M: Meta>(
    store: &Store<D, M>,
    ino: Ino,
    may_go_on: &dyn Fn(usize) -> bool,
) -> Result<String, ReadError> {
    let mut chain = Vec::new();
    let mut at = ino;
    while at != Ino::ROOT {
        if chain.len() == DEEPEST {
            return Err(Refusal::NotFound.into());
        }
        chain.push(at);
        at = store.inode(at)?.parent;
    }
    // The names are found from the top, because that end of a path tells the operator where to look.
    let mut path = PathBuf::new();
    for child in chain.into_iter().rev() {
        path.push(OsStr::from_bytes(&name(store, at, child, may_go_on)?));
        if is_too_deep(&path) {
            path.set_file_name("...");
            break;
        }
        at = child;
    }
    Ok(escape(path.as_os_str().as_bytes()))
}

/// Returns the paths of the inodes that are files and have a name, and the number of such files whose path was not
/// found. Each directory is read once, and the search stops after `most` entries in total.
pub fn of_files(store: &RealStore, files: &[Ino], most: usize) -> (Vec<String>, usize) {
    let mut directories: BTreeMap<Ino, BTreeSet<Ino>> = BTreeMap::new();
    for ino in files {
        if let Ok(inode) = store.inode(*ino)
            && inode.is_file()
            && inode.nlink > 0
        {
            directories.entry(inode.parent).or_default().insert(*ino);
        }
    }
    let (mut found, mut unfound, mut read) = (Vec::new(), 0, 0);
    for (directory, mut wanted) in directories {
        let Ok(above) = path(store, directory) else {
            unfound += wanted.len();
            continue;
        };
        let above = if above.is_empty() { above } else { format!("/{above}") };
        let mut after = 0;
        while !wanted.is_empty() && read < most {
            let Ok(page) = store.readdir(directory, after, PAGE) else {
                break;
            };
            let Some((last, _)) = page.last() else { break };
            after = *last;
            read += page.len();
            let here = page.iter().filter(|(_, child)| wanted.remove(&child.ino));
            found.extend(here.map(|(_, child)| format!("{above}/{}", escape(&child.name))));
        }
        unfound += wanted.len();
    }
    (found, unfound)
}

fn name<D: Disk, M: Meta>(
    store: &Store<D, M>,
    directory: Ino,
    of: Ino,
    may_go_on: &dyn Fn(usize) -> bool,
) -> Result<Bytes, ReadError> {
    let mut after = 0;
    loop {
        let page = store.readdir(directory, after, PAGE)?;
        if !may_go_on(page.len()) {
            return Err(Refusal::NotFound.into());
        }
        if let Some((_, child)) = page.iter().find(|(_, child)| child.ino == of) {
            return Ok(child.name.clone());
        }
        match page.last() {
            Some((last, _)) => after = *last,
            None => return Err(Refusal::NotFound.into()),
        }
    }
}
