//! Reads a snapshot. Every public function except `taken` fails once the snapshot has ended.

use super::Snapshot;
use crate::data::sums::{self, GROUP, Sum, is_zeros};
use crate::data::{self, blocks};
use crate::disk::aligned::AlignedBuf;
use crate::disk::{Disk, DiskFile, OpenHow, Space};
use crate::error::StoreError;
use crate::meta::record::{Child, Dirent, Inode, Xattrs};
use crate::meta::{Meta, key};
use crate::plan::op::Refusal;
use crate::store::ReadError;
use crate::types::{BLOCK, Ino, MAX_NAME};
use bytes::Bytes;
use std::io::ErrorKind;

/// The files that can hold a block of a snapshot.
#[derive(Clone, Copy)]
enum Source {
    Live,
    Deleted,
    Overwritten,
}

/// The order in which a reader searches the files. The applier saves a block in a later file of this list before it
/// removes the block from an earlier one, so the search finds it even while the file is being changed.
const SOURCES: [Source; 3] = [Source::Live, Source::Deleted, Source::Overwritten];

impl<D: Disk, M: Meta> Snapshot<D, M> {
    fn meta(&self) -> Result<&M, StoreError> {
        match self.ended() {
            None => Ok(&self.meta),
            Some(why) => Err(StoreError::SnapshotEnded { why: why.to_string() }),
        }
    }

    pub fn inode(&self, ino: Ino) -> Result<Inode, ReadError> {
        let value = self.meta()?.get(&key::inode(ino))?.ok_or(Refusal::NotFound)?;
        Ok(Inode::decode(&value)?)
    }

    pub fn lookup(&self, parent: Ino, name: &[u8]) -> Result<(Ino, Inode), ReadError> {
        if name.len() > MAX_NAME {
            return Err(Refusal::NameTooLong.into());
        }
        let value = self.meta()?.get(&key::dirent(parent, name))?;
        let ino = Dirent::decode(&value.ok_or(Refusal::NotFound)?)?.ino;
        Ok((ino, self.inode(ino)?))
    }

    pub fn xattrs(&self, ino: Ino) -> Result<Xattrs, ReadError> {
        let value = self.meta()?.get(&key::xattrs(ino))?;
        Ok(value.as_ref().map(Xattrs::decode).transpose()?.unwrap_or_default())
    }

    /// Returns at most `limit` entries with a cookie greater than `after`, in order, without `.` and `..`.
    pub fn readdir(&self, dir: Ino, after: u64, limit: usize) -> Result<Vec<(u64, Child)>, ReadError> {
        let (mut found, from) = (Vec::new(), key::child(dir, after.saturating_add(1)));
        self.meta()?.scan(&key::children(dir), &from, &mut |key, value| {
            found.extend(key::tail_number(key).map(|cookie| (cookie, Bytes::copy_from_slice(value))));
            found.len() < limit
        })?;
        let decode = |(cookie, value): (u64, Bytes)| Ok((cookie, Child::decode(&value)?));
        found.into_iter().take(limit).map(decode).collect()
    }

    /// Returns fewer than `len` bytes only at the end of the file. Fails with `StoreError::Corrupt` if no source has an
    /// intact copy of a block.
    pub fn read(&self, ino: Ino, offset: u64, len: usize) -> Result<Bytes, ReadError> {
        let inode = self.inode(ino)?;
        if inode.is_dir() {
            return Err(Refusal::IsDirectory.into());
        }
        let end = offset.saturating_add(len as u64).min(inode.size);
        if offset >= end {
            return Ok(Bytes::new());
        }
        let range = blocks(offset, end - offset);
        let sums = sums::read(self.meta()?, ino, range.clone())?;
        let start = range.start * BLOCK;
        let read = self.read_blocks(ino, start, &sums);
        // If the snapshot has ended meanwhile, that is the reason for a missing block.
        self.meta()?;
        Ok(Bytes::from(read?).slice((offset - start) as usize..(end - start) as usize))
    }

    /// Returns the blocks that have these checksums and begin at the byte offset `start`.
    fn read_blocks(&self, ino: Ino, start: u64, sums: &[Sum]) -> Result<Vec<u8>, StoreError> {
        const SIZE: usize = BLOCK as usize;
        let mut blocks = vec![0; sums.len() * SIZE];
        let mut missing: Vec<usize> = (0..sums.len()).filter(|at| !is_zeros(&sums[*at])).collect();
        let mut candidate = AlignedBuf::default();
        let mut failure = None;
        for source in SOURCES {
            let (Some(&first), Some(&last)) = (missing.first(), missing.last()) else {
                break;
            };
            let len = (last + 1 - first) * SIZE;
            candidate.grow(len);
            let candidate = &mut candidate[..len];
            if let Err(error) = self.read_source(source, ino, candidate, start + (first * SIZE) as u64) {
                failure.get_or_insert(error);
                continue;
            }
            let found: Vec<Sum> = sums::of_each(candidate).collect();
            missing.retain(|&at| {
                let matches = found[at - first] == sums[at];
                if matches {
                    blocks[at * SIZE..][..SIZE].copy_from_slice(&candidate[(at - first) * SIZE..][..SIZE]);
                }
                !matches
            });
        }
        match (missing.first(), failure) {
            (None, _) => Ok(blocks),
            (Some(_), Some(error)) if !error.is_unreadable() => Err(error),
            (Some(at), _) => Err(StoreError::Corrupt {
                ino,
                offset: start + (at * SIZE) as u64,
            }),
        }
    }

    /// Fills the buffer. What the source does not have reads as zeros.
    fn read_source(&self, source: Source, ino: Ino, buffer: &mut [u8], offset: u64) -> Result<(), StoreError> {
        let path = match source {
            // A backup reads everything once, and must not evict the PBX's data from the page cache.
            Source::Live => return self.store.data.read_from_disk(ino, buffer, offset),
            Source::Deleted => self.deleted_path(ino),
            Source::Overwritten => self.overwritten_path(ino),
        };
        let count = match self.store.data.disk().open(&path, OpenHow::default()) {
            Ok(file) => file.read_at(buffer, offset),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
            Err(error) => Err(error),
        };
        buffer[count.map_err(StoreError::disk("reading", &path))?..].fill(0);
        Ok(())
    }

    /// Returns the first offset at or after `offset` that is not in a hole, if the file has one.
    pub fn seek_data(&self, ino: Ino, offset: u64) -> Result<Option<u64>, ReadError> {
        let size = self.inode(ino)?.size;
        let block = sums::next(self.meta()?, ino, offset / BLOCK)?;
        Ok(block.map(|block| (block * BLOCK).max(offset)).filter(|at| *at < size))
    }

    /// Returns the first offset at or after `offset` that is in a hole, or else the size of the file.
    pub fn seek_hole(&self, ino: Ino, offset: u64) -> Result<u64, ReadError> {
        let size = self.inode(ino)?.size;
        let (mut block, end) = (offset / BLOCK, size.div_ceil(BLOCK));
        while block < end {
            let sums = sums::read(self.meta()?, ino, block..end.min(block + GROUP))?;
            if let Some(at) = sums.iter().position(|sum| *sum == sums::HOLE) {
                return Ok(((block + at as u64) * BLOCK).max(offset).min(size));
            }
            block += GROUP;
        }
        Ok(size)
    }

    /// Estimates the disk space of a file of this size. Programs use that figure to recognise a sparse file. It is
    /// never 0, because some of them take 0 to mean that the file has no data.
    pub fn taken(&self, ino: Ino, size: u64) -> Result<u64, StoreError> {
        let mut bytes = 0;
        for path in [data::path(ino), self.deleted_path(ino), self.overwritten_path(ino)] {
            let allocated = self.store.data.disk().allocated(&path);
            bytes += allocated.map_err(StoreError::disk("measuring", &path))?;
        }
        Ok(bytes.min(size).next_multiple_of(BLOCK).max(BLOCK))
    }

    /// Returns the size and the free space of the store's volume.
    pub fn space(&self) -> Result<Space, StoreError> {
        self.meta()?;
        self.store.space()
    }
}
