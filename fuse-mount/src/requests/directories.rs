//! Lists a directory in cookie order. An entry keeps its cookie, so a reader that resumes sees no entry twice.
//!
//! A *cookie* is an entry's position in its directory. The kernel calls it the offset.

use crate::backend::Backend;
use crate::cache::invalidation::WHOLE_FILE;
use crate::cache::listings::DIRENT;
use crate::protocol::attr;
use crate::requests::dispatcher::Dispatcher;
use bytes::Bytes;
use fuser::{FileHandle, FileType};
use holdfast_replicator::write::request::Failure;
use holdfast_storage::types::Ino;
use std::sync::Weak;

/// The offsets of `.` and `..`, which are not stored.
const SELF_OFFSET: u64 = 1;
const PARENT_OFFSET: u64 = 2;

pub(crate) struct DirEntry {
    pub(crate) ino: Ino,
    /// The offset at which the listing resumes after this entry.
    pub(crate) offset: u64,
    pub(crate) kind: FileType,
    pub(crate) name: Bytes,
}

/// True if the caller's buffer has no room for the entry.
pub(crate) type Full = bool;

/// The size of `struct fuse_entry_out`, which precedes an entry that has attributes.
const ATTRIBUTES: usize = 128;

/// The space that is left in the caller's buffer. It determines how many entries to read.
pub(crate) struct BufferSpace {
    left: usize,
    header: usize,
}

impl BufferSpace {
    pub(crate) fn plain(left: usize) -> Self {
        Self { left, header: DIRENT }
    }

    pub(crate) fn with_attributes(left: usize) -> Self {
        Self {
            left,
            header: DIRENT + ATTRIBUTES,
        }
    }

    /// Reserves space for an entry. Returns false if the entry does not fit.
    pub(crate) fn reserve(&mut self, name: &[u8]) -> bool {
        let needed = (self.header + name.len()).next_multiple_of(8);
        let left = self.left.checked_sub(needed);
        self.left = left.unwrap_or(self.left);
        left.is_some()
    }
}

/// Passes the entries after `offset` and before `end` to `add` until the buffer is full. It reads `page` entries at a
/// time.
pub(crate) fn list(
    backend: &impl Backend,
    dir: Ino,
    (offset, end): (u64, u64),
    page: usize,
    mut add: impl FnMut(DirEntry) -> Result<Full, Failure>,
) -> Result<(), Failure> {
    for dot in dots(backend, dir, offset)? {
        if add(dot)? {
            return Ok(());
        }
    }
    let mut after = offset.max(PARENT_OFFSET);
    loop {
        let children = backend.readdir(dir, after, page)?;
        let last = children.len() < page;
        for (cookie, child) in children {
            if cookie >= end {
                return Ok(());
            }
            after = cookie;
            let listed = DirEntry {
                ino: child.ino,
                offset: cookie,
                kind: attr::kind(child.kind)?,
                name: child.name,
            };
            if add(listed)? {
                return Ok(());
            }
        }
        if last {
            return Ok(());
        }
    }
}

/// Returns those of the entries `.` and `..` that come after `offset`.
fn dots(backend: &impl Backend, dir: Ino, offset: u64) -> Result<Vec<DirEntry>, Failure> {
    let mut dots = Vec::new();
    if offset < PARENT_OFFSET {
        let parent = backend.getattr(dir)?.parent;
        for (ino, at, name) in [(dir, SELF_OFFSET, "."), (parent, PARENT_OFFSET, "..")] {
            if offset < at {
                dots.push(DirEntry {
                    ino,
                    offset: at,
                    kind: FileType::Directory,
                    name: Bytes::from_static(name.as_bytes()),
                });
            }
        }
    }
    Ok(dots)
}

impl<B: Backend> Dispatcher<B> {
    /// Keeps a handle that is in the middle of a cached listing from showing a name that a change removes.
    ///
    /// The kernel locks the directory until the change has its reply. So no reader holds a page that this would wait for,
    /// and none caches the old names again.
    pub(crate) fn drop_open_listing(&self, dir: Ino) {
        if self.listings.is_caching(dir)
            && let Some(kernel) = self.kernel.get().and_then(Weak::upgrade)
        {
            // This fails only when the mount has ended.
            let _ = kernel.invalidate_pages(dir, &WHOLE_FILE);
        }
    }

    /// Must be called before each reply with entries. It keeps the kernel from using a cache that would break `seekdir`.
    ///
    /// A reader holds a page only while it copies names from it, so this waits for no request.
    pub(crate) fn note_listed<'a>(
        &self,
        (dir, handle, offset): (Ino, FileHandle, u64),
        entries: impl Iterator<Item = &'a DirEntry>,
    ) {
        let entries = Vec::from_iter(entries.map(|entry| (entry.offset, entry.name.len())));
        if self.listings.may_end_at_page(dir, handle, offset, &entries) {
            self.drop_open_listing(dir);
        }
    }

    /// Returns the cookie at which this listing of the directory stops. The end is fixed when the listing begins, so
    /// that a program that creates names while it reads does not meet its own new entries forever (see `cache::listings`).
    pub(crate) fn listing_end(&self, dir: Ino, handle: FileHandle, offset: u64) -> Result<u64, Failure> {
        if offset == 0 {
            self.listings.begin(handle, self.backend.getattr(dir)?.next_cookie);
        }
        Ok(self.listings.end(handle))
    }
}
