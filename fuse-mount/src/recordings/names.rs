//! Finds the path of an inode. An inode records only its parent directory, so that directory is searched, newest names
//! first.

use crate::backend::Backend;
use bytes::Bytes;
use holdfast_replicator::write::request::Failure;
use holdfast_storage::plan::op::Refusal;
use holdfast_storage::types::Ino;
use parking_lot::Mutex;
use std::collections::HashMap;

/// The number of directory entries to read at a time.
const PAGE: usize = 256;
const REMEMBERED_MAX: usize = 8192;
/// A longer chain of parents is a loop in a corrupt store.
const DEPTH_MAX: usize = 4096;

/// One name of a file, with its directory and its full path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub parent: Ino,
    pub name: Bytes,
    /// The path, relative to the mount's root.
    pub path: Bytes,
}

/// Remembers recently seen names. Each is checked against the store before it is used.
#[derive(Default)]
pub(super) struct Names(Mutex<HashMap<Ino, (Ino, Bytes)>>);

impl Names {
    pub(super) fn remember(&self, ino: Ino, parent: Ino, name: &[u8]) {
        let mut known = self.0.lock();
        if known.len() >= REMEMBERED_MAX {
            known.clear();
        }
        known.insert(ino, (parent, Bytes::copy_from_slice(name)));
    }

    /// Builds the full path of a name in a directory. Returns `None` if no path leads to the directory.
    pub(super) fn locate_at(&self, backend: &dyn Backend, parent: Ino, name: Bytes) -> Result<Option<Place>, Failure> {
        let (mut parts, mut directory) = (vec![name.clone()], parent);
        while directory != Ino::ROOT {
            match self.name_of(backend, directory)? {
                Some((above, name)) if parts.len() < DEPTH_MAX => {
                    parts.push(name);
                    directory = above;
                }
                _ => return Ok(None),
            }
        }
        parts.reverse();
        let path = parts.join(&b'/').into();
        Ok(Some(Place { parent, name, path }))
    }

    /// Finds a name of the file. This searches the whole tree if the file has lost the name in its recorded parent
    /// directory but has a hard link elsewhere.
    pub(super) fn locate(&self, backend: &dyn Backend, ino: Ino) -> Result<Option<Place>, Failure> {
        let found = match self.name_of(backend, ino)? {
            None if backend.getattr(ino)?.nlink > 0 => self.search_tree(backend, ino)?,
            found => found,
        };
        found.map_or(Ok(None), |(parent, name)| self.locate_at(backend, parent, name))
    }

    pub(super) fn remembered(&self, backend: &dyn Backend, ino: Ino) -> Option<(Ino, Bytes)> {
        let remembered = self.0.lock().get(&ino).cloned();
        remembered.filter(|(parent, name)| backend.lookup(*parent, name).is_ok_and(|(found, _)| found == ino))
    }

    fn name_of(&self, backend: &dyn Backend, ino: Ino) -> Result<Option<(Ino, Bytes)>, Failure> {
        if let Some(found) = self.remembered(backend, ino) {
            return Ok(Some(found));
        }
        self.name_in(backend, backend.getattr(ino)?.parent, ino)
    }

    /// Finds the file's name in one directory, for a file that may have further names elsewhere.
    pub(super) fn locate_in(&self, backend: &dyn Backend, parent: Ino, ino: Ino) -> Result<Option<Place>, Failure> {
        let found = match self.remembered(backend, ino) {
            Some(found) if found.0 == parent => Some(found),
            _ => self.name_in(backend, parent, ino)?,
        };
        found.map_or(Ok(None), |(parent, name)| self.locate_at(backend, parent, name))
    }

    fn name_in(&self, backend: &dyn Backend, parent: Ino, ino: Ino) -> Result<Option<(Ino, Bytes)>, Failure> {
        let mut end = match backend.getattr(parent) {
            Err(Failure::Refused(Refusal::NotFound)) => return Ok(None),
            directory => directory?.next_cookie,
        };
        let mut window = PAGE as u64;
        while end > 0 {
            let start = end.saturating_sub(window);
            let mut after = start;
            loop {
                let page = backend.readdir(parent, after, PAGE)?;
                if let Some((_, found)) = page.iter().find(|(_, child)| child.ino == ino) {
                    // Remember the whole page, because files that were created together are usually looked up together.
                    for (_, child) in &page {
                        self.remember(child.ino, parent, &child.name);
                    }
                    return Ok(Some((parent, found.name.clone())));
                }
                match page.last() {
                    Some((last, _)) if page.len() == PAGE && *last < end => after = *last,
                    _ => break,
                }
            }
            (end, window) = (start, window.saturating_mul(2));
        }
        Ok(None)
    }

    fn search_tree(&self, backend: &dyn Backend, ino: Ino) -> Result<Option<(Ino, Bytes)>, Failure> {
        let mut stack = vec![(Ino::ROOT, 0)];
        while let Some((directory, after)) = stack.pop() {
            let page = backend.readdir(directory, after, PAGE)?;
            if let Some((last, _)) = page.last().filter(|_| page.len() == PAGE) {
                stack.push((directory, *last));
            }
            for (_, child) in page {
                if child.ino == ino {
                    self.remember(ino, directory, &child.name);
                    return Ok(Some((directory, child.name)));
                }
                if child.kind == libc::S_IFDIR {
                    stack.push((child.ino, 0));
                }
            }
        }
        Ok(None)
    }
}
