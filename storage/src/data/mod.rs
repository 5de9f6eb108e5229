//! The contents of files. Each inode has one plain sparse file with the data at the same offsets, so that an operator
//! can always extract the data with `cp`. The data file is created by the first write.
//!
//! The changes of log entries are not synced here until a checkpoint asks for it. After a crash, redo from the log
//! repairs torn writes.

mod cache;
mod handle;
pub mod sums;
mod wide;

use crate::disk::aligned::AlignedBuf;
use crate::disk::buffer::Buffer;
use crate::disk::io::{self, Completed, DirectWrite, Io};
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::StoreError;
use crate::types::{BLOCK, Ino};
use crate::zeros;
use cache::HandleCache;
use handle::Handle;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// The number of directories that hold data files. The low bits of the inode number select the directory.
const DIRECTORIES: u64 = 256;
/// Reads and writes of at least this length normally bypass the page cache. The mount has its own cache and a standby
/// serves no reads, so a second cached copy would only cost memory and time.
pub(crate) const LARGE: usize = 256 << 10;
/// The maximum number of large writes in flight.
const WRITE_DEPTH: usize = 4;
/// With more dirty files than this a checkpoint syncs the whole file system at once.
const SYNC_ONE_BY_ONE: usize = 64;

/// Sets old data aside before it is destroyed.
pub(crate) trait Preserver: Send + Sync {
    /// These blocks of the file may be changed once this has succeeded.
    fn preserve(&self, ino: Ino, blocks: Range<u64>) -> Result<(), StoreError>;
    /// The file may be removed once this has succeeded. It may be gone already.
    fn preserve_file(&self, ino: Ino) -> Result<(), StoreError>;
}

/// What to do if an inode has no data file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfMissing {
    Create,
    ReturnNone,
}

pub struct DataFiles<D: Disk> {
    disk: D,
    preserver: OnceLock<Arc<dyn Preserver>>,
    open: Arc<HandleCache<D::File>>,
    dirty: Mutex<Dirty<D>>,
    /// True after a failed sync. The kernel may have dropped the pages that it could not write, and it reports that
    /// only once.
    failed: AtomicBool,
}

struct Dirty<D: Disk> {
    /// The changed files, each with the descriptor through which it was changed. The sync must use that descriptor,
    /// because one that is opened later may not see earlier writeback errors. No descriptor is kept once there are so
    /// many files that the whole file system will be synced.
    files: BTreeMap<Ino, Option<Arc<D::File>>>,
    directories: BTreeSet<u64>,
}

impl<D: Disk> Default for Dirty<D> {
    fn default() -> Self {
        Self {
            files: BTreeMap::new(),
            directories: BTreeSet::new(),
        }
    }
}

fn directory_number(ino: Ino) -> u64 {
    ino.0 % DIRECTORIES
}

/// Returns the path of an inode's data file, relative to the store's directory.
pub fn path(ino: Ino) -> String {
    format!("data/{:02x}/{:016x}", directory_number(ino), ino.0)
}

/// Returns the directory that holds an inode's data file.
pub(crate) fn directory(ino: Ino) -> String {
    format!("data/{:02x}", directory_number(ino))
}

/// Returns a function that turns the outcome of a request whose tag is an inode number into the store's error.
pub(crate) fn checked<F>(what: &'static str) -> impl Fn(Completed<F>) -> Result<(), StoreError> {
    move |(request, outcome)| outcome.map_err(|error| StoreError::disk(what, &path(Ino(request.tag)))(error))
}

impl<D: Disk> DataFiles<D> {
    pub fn format(disk: &D) -> Result<(), StoreError> {
        let make = |path: &str| disk.create_dir(path).map_err(StoreError::disk("making", path));
        make("data")?;
        for directory_number in 0..DIRECTORIES {
            let directory_number = format!("data/{directory_number:02x}");
            make(&directory_number)?;
            // Remove the files of a partly deleted store, because the new store will use the same names.
            for file in disk
                .list(&directory_number)
                .map_err(StoreError::disk("listing", &directory_number))?
            {
                let path = format!("{directory_number}/{file}");
                disk.remove(&path).map_err(StoreError::disk("removing", &path))?;
            }
        }
        disk.sync_dir("data").map_err(StoreError::disk("syncing", "data"))
    }

    pub fn new(disk: D) -> Self {
        Self {
            disk,
            preserver: OnceLock::new(),
            open: HandleCache::new(),
            dirty: Mutex::default(),
            failed: AtomicBool::new(false),
        }
    }

    /// Makes every later change of a data file ask `preserver` first.
    pub(crate) fn preserve_with(&self, preserver: Arc<dyn Preserver>) {
        self.preserver.get_or_init(|| preserver);
    }

    fn before_change(&self, ino: Ino, blocks: Range<u64>) -> Result<(), StoreError> {
        match self.preserver.get() {
            Some(preserver) => preserver.preserve(ino, blocks),
            None => Ok(()),
        }
    }

    /// Returns an inode's data file, or `None` if it has none. All its data then reads as zeros.
    fn file(&self, ino: Ino) -> Result<Option<Arc<D::File>>, StoreError> {
        Ok(self
            .handle(ino, IfMissing::ReturnNone)?
            .map(|handle| handle.cached.clone()))
    }

    fn handle(&self, ino: Ino, if_missing: IfMissing) -> Result<Option<Arc<Handle<D::File>>>, StoreError> {
        if let Some(file) = self.open.get(ino) {
            return Ok(Some(file));
        }
        let path = path(ino);
        let file = match self.disk.open(&path, OpenHow::default()) {
            Ok(file) => {
                // A failed log bypass leaves an empty file whose name may not be durable.
                if file.len().map_err(StoreError::disk("reading the length of", &path))? == 0 {
                    self.dirty.lock().directories.insert(directory_number(ino));
                }
                file
            }
            Err(error) if error.kind() == ErrorKind::NotFound && if_missing == IfMissing::ReturnNone => {
                return Ok(None);
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let file = self
                    .disk
                    .open(&path, OpenHow::CREATE)
                    .map_err(StoreError::disk("making", &path))?;
                self.dirty.lock().directories.insert(directory_number(ino));
                file
            }
            Err(error) => return Err(StoreError::disk("opening", &path)(error)),
        };
        Ok(Some(self.open.insert(ino, file, self.disk.descriptor_limit())))
    }

    /// Fills the buffer. Holes and bytes beyond the end of the file read as zeros.
    pub fn read(&self, ino: Ino, buffer: &mut [u8], offset: u64) -> Result<(), StoreError> {
        let got = match self.file(ino)? {
            Some(file) => file
                .read_at(buffer, offset)
                .map_err(|error| StoreError::disk("reading", &path(ino))(error))?,
            None => 0,
        };
        buffer[got..].fill(0);
        Ok(())
    }

    /// Works like `read`, but always bypasses the page cache. The offset and the length must be multiples of the block
    /// size.
    pub fn read_from_disk(&self, ino: Ino, buffer: &mut [u8], offset: u64) -> Result<(), StoreError> {
        let path = path(ino);
        let got = match self.disk.open(&path, OpenHow::DIRECT) {
            Ok(file) => file
                .read_at(buffer, offset)
                .map_err(StoreError::disk("reading", &path))?,
            Err(error) if error.kind() == ErrorKind::NotFound => 0,
            Err(error) => return Err(StoreError::disk("opening", &path)(error)),
        };
        buffer[got..].fill(0);
        Ok(())
    }

    /// Does what `read` does, and bypasses the page cache for a large read of a file that is probably not in it.
    pub(crate) fn read_blocks(&self, ino: Ino, buffer: &mut Buffer, offset: u64) -> Result<(), StoreError> {
        let handle = if buffer.len() >= LARGE {
            self.handle(ino, IfMissing::ReturnNone)?
        } else {
            None
        };
        let Some(handle) = handle.filter(|handle| !handle.is_mostly_cached()) else {
            return self.read(ino, buffer, offset);
        };
        let read = handle
            .direct(&self.disk, ino)
            .and_then(|file| file.read_at(buffer, offset));
        let len = read.map_err(|error| StoreError::disk("reading", &path(ino))(error))?;
        buffer[len..].fill(0);
        Ok(())
    }

    /// Writes data of any length and alignment. The whole blocks of a large write bypass the page cache.
    pub fn write_any(&self, ino: Ino, data: &[u8], offset: u64) -> Result<(), StoreError> {
        let (head, whole, tail) = split_blocks(data, offset);
        if whole.len() < LARGE {
            return self.write_cached(ino, data, offset);
        }
        let whole_at = offset + head.len() as u64;
        self.write_cached(ino, head, offset)?;
        self.write_large(&[(ino, whole_at, whole)], || {})?;
        self.write_cached(ino, tail, whole_at + whole.len() as u64)
    }

    fn write_cached(&self, ino: Ino, data: &[u8], offset: u64) -> Result<(), StoreError> {
        self.before_change(ino, blocks(offset, data.len() as u64))?;
        let handle = self
            .handle(ino, IfMissing::Create)?
            .expect("the file was created if it was missing");
        let written = handle.cached.write_at(data, offset);
        written.map_err(|error| StoreError::disk("writing", &path(ino))(error))?;
        handle.count_cached(data.len());
        self.changed(ino, handle.cached.clone());
        Ok(())
    }

    /// Writes whole blocks with direct I/O, and calls `meanwhile` while the disk works. Each write consists of an
    /// inode, an offset and the data. The writes must not overlap.
    pub(crate) fn write_large<T>(
        &self,
        writes: &[(Ino, u64, impl AsRef<[u8]>)],
        meanwhile: impl FnOnce() -> T,
    ) -> Result<T, StoreError> {
        let (mut direct, mut changed) = (Vec::new(), Vec::new());
        for (ino, offset, data) in writes {
            let (ino, offset, data) = (*ino, *offset, data.as_ref());
            self.before_change(ino, blocks(offset, data.len() as u64))?;
            let failed = |error| StoreError::disk("writing", &path(ino))(error);
            let handle = self
                .handle(ino, IfMissing::Create)?
                .expect("the file was created if it was missing");
            changed.push((ino, handle.cached.clone()));
            if zeros::are_all(data) {
                match handle.cached.fill(offset, data.len() as u64) {
                    Ok(()) => continue,
                    Err(error) if error.kind() == ErrorKind::Unsupported => {}
                    Err(error) => return Err(failed(error)),
                }
            }
            let (file, tag) = (handle.direct(&self.disk, ino).map_err(failed)?, ino.0);
            handle.count_direct(data.len());
            direct.push(DirectWrite {
                file,
                offset,
                data,
                tag,
            });
        }
        let mut running = self.disk.run(WRITE_DEPTH, io::pack(&direct));
        let outcome = meanwhile();
        running.try_for_each(checked("writing"))?;
        changed.into_iter().for_each(|(ino, file)| self.changed(ino, file));
        Ok(outcome)
    }

    /// Records that the log bypass has written this many bytes to the file with direct I/O.
    pub(crate) fn count_bypassed(&self, ino: Ino, bytes: usize) {
        if let Some(handle) = self.open.get(ino) {
            handle.count_direct(bytes);
        }
    }

    /// Truncates the file to `len`. A shorter file is not extended, because bytes beyond its end read as zeros anyway.
    pub fn truncate(&self, ino: Ino, len: u64) -> Result<(), StoreError> {
        let Some(file) = self.file(ino)? else {
            return Ok(());
        };
        self.before_change(ino, len / BLOCK..u64::MAX)?;
        let path = path(ino);
        // Truncate even if the file already has this length. After a failed sync, redo may see a truncation that never
        // reached the disk.
        if file.len().map_err(StoreError::disk("reading the length of", &path))? >= len {
            file.set_len(len).map_err(StoreError::disk("truncating", &path))?;
            self.changed(ino, file);
        }
        Ok(())
    }

    pub fn punch(&self, ino: Ino, offset: u64, len: u64) -> Result<(), StoreError> {
        let Some(file) = self.file(ino)? else {
            return Ok(());
        };
        let path = path(ino);
        let end = file.len().map_err(StoreError::disk("reading the length of", &path))?;
        let len = offset.saturating_add(len).min(end).saturating_sub(offset);
        if len > 0 {
            self.before_change(ino, blocks(offset, len))?;
            file.punch(offset, len)
                .map_err(StoreError::disk("punching a hole in", &path))?;
            self.changed(ino, file);
        }
        Ok(())
    }

    pub fn remove(&self, ino: Ino) -> Result<(), StoreError> {
        if let Some(preserver) = self.preserver.get() {
            preserver.preserve_file(ino)?;
        }
        self.open.remove(ino);
        let path = path(ino);
        match self.disk.remove(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(StoreError::disk("removing", &path)(error));
            }
            _ => {}
        }
        let mut dirty = self.dirty.lock();
        dirty.files.remove(&ino);
        dirty.directories.insert(directory_number(ino));
        Ok(())
    }

    /// Marks a file as dirty. Call this after the change, never before it. Otherwise a concurrent checkpoint could sync
    /// the file before the change, and the next checkpoint would not know that the file needs a sync.
    fn changed(&self, ino: Ino, file: Arc<D::File>) {
        let mut dirty = self.dirty.lock();
        let few = dirty.files.len() <= SYNC_ONE_BY_ONE;
        dirty.files.entry(ino).or_insert_with(|| few.then_some(file));
    }

    /// Returns all inodes that have a data file, in no particular order.
    pub(crate) fn list(&self) -> Result<Vec<Ino>, StoreError> {
        let mut found = Vec::new();
        for directory_number in 0..DIRECTORIES {
            let path = format!("data/{directory_number:02x}");
            let names = self.disk.list(&path).map_err(StoreError::disk("listing", &path))?;
            let number = |name: &String| u64::from_str_radix(name, 16).ok().map(Ino);
            found.extend(names.iter().filter_map(number));
        }
        Ok(found)
    }

    /// Returns how many files a checkpoint would have to sync.
    pub fn dirty_files(&self) -> usize {
        self.dirty.lock().files.len()
    }

    /// Makes everything that was written before the call durable.
    ///
    /// If this fails, the caller must stop the process: the list of dirty files is lost, and the page cache cannot be
    /// trusted after a failed sync. All later calls fail too.
    pub fn sync(&self) -> Result<(), StoreError> {
        if self.failed.load(Ordering::Acquire) {
            return Err(StoreError::disk("syncing", "data")(earlier_sync_failed()));
        }
        let synced = self.sync_dirty();
        if synced.is_err() {
            self.failed.store(true, Ordering::Release);
        }
        synced
    }

    fn sync_dirty(&self) -> Result<(), StoreError> {
        let dirty = std::mem::take(&mut *self.dirty.lock());
        // A file has no descriptor if the list was over the limit when it was added. Removals may have shortened the
        // list since then.
        if dirty.files.len() > SYNC_ONE_BY_ONE || dirty.files.values().any(Option::is_none) {
            return self
                .disk
                .sync_all()
                .map_err(StoreError::disk("syncing", "the store's file system"));
        }
        let depth = dirty.files.len();
        let syncs = dirty
            .files
            .into_iter()
            .filter_map(|(ino, file)| Some(Io::sync(file?, ino.0)));
        self.disk.run(depth, syncs).try_for_each(checked("syncing"))?;
        for directory_number in dirty.directories {
            let path = format!("data/{directory_number:02x}");
            self.disk.sync_dir(&path).map_err(StoreError::disk("syncing", &path))?;
        }
        Ok(())
    }

    /// Writes a repaired block with direct I/O, through a separate descriptor. This call therefore reports its own
    /// failure, and a later sync still sees any error of the earlier writes to the file. The block is durable after
    /// `sync_through`.
    pub(crate) fn write_through(&self, ino: Ino, block: &AlignedBuf, offset: u64) -> Result<(), StoreError> {
        self.before_change(ino, blocks(offset, block.len() as u64))?;
        let (path, is_new) = (path(ino), self.file(ino)?.is_none());
        let written = self
            .disk
            .open(&path, OpenHow::CREATE_DIRECT)
            .and_then(|file| file.write_at(block, offset));
        if is_new {
            self.dirty.lock().directories.insert(directory_number(ino));
        }
        written.map_err(StoreError::disk("writing", &path))
    }

    pub(crate) fn sync_through(&self, ino: Ino) -> Result<(), StoreError> {
        let path = path(ino);
        match self.disk.open(&path, OpenHow::DIRECT) {
            Ok(file) => file.sync_data().map_err(|error| {
                // The failure may have dropped what was written to this file through the page cache.
                self.failed
                    .fetch_or(self.dirty.lock().files.contains_key(&ino), Ordering::Release);
                StoreError::disk("syncing", &path)(error)
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(StoreError::disk("opening", &path)(error)),
        }
    }

    pub fn disk(&self) -> &D {
        &self.disk
    }
}

/// Splits a write into the bytes before its first whole block, its whole blocks, and the bytes after them.
pub(crate) fn split_blocks(data: &[u8], offset: u64) -> (&[u8], &[u8], &[u8]) {
    let head = (offset.next_multiple_of(BLOCK) - offset).min(data.len() as u64) as usize;
    let (head, rest) = data.split_at(head);
    let (whole, tail) = rest.split_at(rest.len() - rest.len() % BLOCK as usize);
    (head, whole, tail)
}

/// Returns the numbers of the blocks that a byte range touches.
pub fn blocks(offset: u64, len: u64) -> Range<u64> {
    if len == 0 {
        return 0..0;
    }
    offset / BLOCK..(offset + len).div_ceil(BLOCK)
}

pub(crate) fn earlier_sync_failed() -> std::io::Error {
    std::io::Error::other("an earlier sync failed, so data written before it may be lost")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;

    #[test]
    fn a_sync_covers_the_name_of_a_file_that_a_failed_bypass_has_left() {
        for seed in 0..20 {
            let disk = SimDisk::default();
            DataFiles::format(&disk).unwrap();
            disk.sync_all().unwrap();
            let (create, direct) = (true, true);
            disk.open(&path(Ino(80)), OpenHow { create, direct }).unwrap();
            let files = DataFiles::new(disk.clone());
            files.write_any(Ino(80), b"data", 0).unwrap();
            files.sync().unwrap();
            disk.crash(seed);
            let mut read = [0; 4];
            DataFiles::new(disk).read(Ino(80), &mut read, 0).unwrap();
            assert_eq!(&read, b"data");
        }
    }
}
