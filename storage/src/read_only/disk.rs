//! A copy-on-write layer over a disk. It only reads that disk, and keeps all changes in memory.

use crate::disk::{Disk, DiskFile, OpenHow, Space};
use crate::overlay::Extents;
use crate::types::LogIndex;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::io::{ErrorKind, Result};
use std::sync::Arc;

/// Clones share their changes.
#[derive(Clone)]
pub struct CowDisk<D> {
    base: D,
    changes: Arc<Mutex<Changes>>,
}

pub struct CowFile<F> {
    id: FileId,
    /// `None` for a file that exists only in memory.
    base: Option<F>,
    changes: Arc<Mutex<Changes>>,
}

/// Identifies a file, whatever its names are now.
#[derive(Clone, PartialEq, Eq, Hash)]
enum FileId {
    /// The file with this path on the disk below.
    Base(String),
    Created(u64),
}

/// Files that are only read have no entry here, so reading a large store takes no memory.
#[derive(Default)]
struct Changes {
    /// The paths that were created, linked or renamed, and with `None` those that were removed.
    names: HashMap<String, Option<FileId>>,
    directories: BTreeSet<String>,
    files: HashMap<FileId, ChangedFile>,
    created_count: u64,
}

struct ChangedFile {
    len: u64,
    /// The ranges that were written, punched or cut off. All other bytes are those of the file below.
    extents: Extents,
}

impl ChangedFile {
    /// Replaces a range by data, or by zeros.
    fn put(&mut self, from: u64, to: u64, data: Option<Bytes>) {
        // These extents are never settled, so they need no log index.
        self.extents.put(LogIndex::ZERO, from, to, data);
    }
}

/// Returns the last part of `path` if it is directly in `directory`.
fn name_in<'a>(directory: &str, path: &'a str) -> Option<&'a str> {
    let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
    (parent == directory).then_some(name)
}

impl<D: Disk> CowDisk<D> {
    pub fn new(base: D) -> Self {
        Self {
            base,
            changes: Arc::default(),
        }
    }

    fn open_existing(&self, path: &str, direct: bool) -> Result<CowFile<D::File>> {
        let id = match self.changes.lock().names.get(path) {
            None => FileId::Base(path.to_owned()),
            Some(Some(id)) => id.clone(),
            Some(None) => return Err(ErrorKind::NotFound.into()),
        };
        let base = match &id {
            FileId::Base(path) => Some(self.base.open(path, OpenHow { create: false, direct })?),
            FileId::Created(_) => None,
        };
        let changes = self.changes.clone();
        Ok(CowFile { id, base, changes })
    }

    fn id_of(&self, path: &str) -> Result<FileId> {
        Ok(self.open(path, OpenHow::default())?.id)
    }

    fn set_name(&self, path: &str, id: Option<FileId>) {
        self.changes.lock().names.insert(path.to_owned(), id);
    }
}

impl<D: Disk> Disk for CowDisk<D> {
    type File = CowFile<D::File>;

    fn open(&self, path: &str, how: OpenHow) -> Result<Self::File> {
        match self.open_existing(path, how.direct) {
            Err(error) if error.kind() == ErrorKind::NotFound && how.create => {
                let mut changes = self.changes.lock();
                changes.created_count += 1;
                let id = FileId::Created(changes.created_count);
                changes.names.insert(path.to_owned(), Some(id));
                drop(changes);
                self.open_existing(path, how.direct)
            }
            opened => opened,
        }
    }

    fn remove(&self, path: &str) -> Result<()> {
        self.id_of(path)?;
        self.set_name(path, None);
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> Result<()> {
        let id = self.id_of(from)?;
        self.set_name(from, None);
        self.set_name(to, Some(id));
        Ok(())
    }

    fn link(&self, from: &str, to: &str) -> Result<()> {
        let id = self.id_of(from)?;
        if self.id_of(to).is_ok() {
            return Err(ErrorKind::AlreadyExists.into());
        }
        self.set_name(to, Some(id));
        Ok(())
    }

    fn create_dir(&self, path: &str) -> Result<()> {
        self.changes.lock().directories.insert(path.to_owned());
        Ok(())
    }

    fn list(&self, path: &str) -> Result<Vec<String>> {
        let changes = self.changes.lock();
        let mut names = match self.base.list(path) {
            Err(error) if error.kind() == ErrorKind::NotFound && changes.directories.contains(path) => BTreeSet::new(),
            names => BTreeSet::from_iter(names?),
        };
        let directories = changes.directories.iter();
        names.extend(directories.filter_map(|directory| name_in(path, directory).map(str::to_owned)));
        for (changed, id) in &changes.names {
            let Some(name) = name_in(path, changed) else { continue };
            match id {
                Some(_) => names.insert(name.to_owned()),
                None => names.remove(name),
            };
        }
        Ok(Vec::from_iter(names))
    }

    fn sync_dir(&self, _path: &str) -> Result<()> {
        Ok(())
    }

    fn sync_all(&self) -> Result<()> {
        Ok(())
    }

    fn space(&self) -> Result<Space> {
        self.base.space()
    }

    fn descriptor_limit(&self) -> u64 {
        self.base.descriptor_limit()
    }
}

impl<F: DiskFile> CowFile<F> {
    fn base_len(&self) -> Result<u64> {
        self.base.as_ref().map_or(Ok(0), F::len)
    }

    fn read_base(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        self.base.as_ref().map_or(Ok(0), |base| base.read_at(buffer, offset))
    }

    fn changed_len(&self) -> Option<u64> {
        self.changes.lock().files.get(&self.id).map(|file| file.len)
    }

    fn change(&self, change: impl FnOnce(&mut ChangedFile)) -> Result<()> {
        let unchanged = ChangedFile {
            len: self.base_len()?,
            extents: Extents::default(),
        };
        change(self.changes.lock().files.entry(self.id.clone()).or_insert(unchanged));
        Ok(())
    }
}

impl<F: DiskFile> DiskFile for CowFile<F> {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        let changes = self.changes.lock();
        let Some(file) = changes.files.get(&self.id) else {
            drop(changes);
            return self.read_base(buffer, offset);
        };
        let len = file.len.saturating_sub(offset).min(buffer.len() as u64);
        let pieces = file.extents.pieces(offset, offset + len);
        drop(changes);
        // A block that a power failure has left unreadable must be readable once it has been written again.
        let replaced: u64 = pieces.iter().map(|piece| piece.to - piece.from).sum();
        if replaced < len {
            let read = self.read_base(buffer, offset)?;
            buffer[read..].fill(0);
        }
        for piece in pieces {
            let part = &mut buffer[(piece.from - offset) as usize..(piece.to - offset) as usize];
            match piece.data {
                Some(data) => part.copy_from_slice(&data),
                None => part.fill(0),
            }
        }
        Ok(len as usize)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> Result<()> {
        if data.is_empty() {
            return Ok(());
        }
        let end = offset + data.len() as u64;
        self.change(|file| {
            file.put(offset, end, Some(Bytes::copy_from_slice(data)));
            file.len = file.len.max(end);
        })
    }

    fn write_synced(&self, data: &[u8], offset: u64) -> Result<()> {
        self.write_at(data, offset)
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.change(|file| {
            // The bytes that are cut off must read as zeros if the file grows again.
            file.put(len, file.len, None);
            file.len = len;
        })
    }

    fn len(&self) -> Result<u64> {
        self.changed_len().map_or_else(|| self.base_len(), Ok)
    }

    fn punch(&self, offset: u64, len: u64) -> Result<()> {
        self.change(|file| file.put(offset, offset.saturating_add(len), None))
    }

    fn reserve(&self, _offset: u64, _len: u64) -> Result<()> {
        Ok(())
    }

    /// All of a changed file counts as data, as on a file system that does not track holes.
    fn next_data(&self, offset: u64) -> Result<Option<u64>> {
        match self.changed_len() {
            Some(len) => Ok((offset < len).then_some(offset)),
            None => self.base.as_ref().map_or(Ok(None), |base| base.next_data(offset)),
        }
    }

    fn sync_data(&self) -> Result<()> {
        Ok(())
    }
}
