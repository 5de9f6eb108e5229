//! The blocks that were set aside for the kept state. Each inode has one sparse file with its blocks at their own
//! offsets. For a deleted file, that is its former data file.
//!
//! There is no index: a block is set aside exactly if that file's data matches the kept checksum. A torn write
//! therefore counts as no write. All I/O is direct, because the page cache may show data that a failed sync has lost.

use crate::data::sums::{self, GROUP, Group, Mask, Sum};
use crate::disk::aligned::AlignedBuf;
use crate::disk::state_file::open_existing;
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::StoreError;
use crate::types::{BLOCK, Ino};
use std::io::ErrorKind;
use std::ops::Range;

pub(crate) const DIRECTORY: &str = "kept";

pub(crate) fn path(ino: Ino) -> String {
    format!("{DIRECTORY}/{:016x}", ino.0)
}

/// Returns the inodes that have such a file.
pub(crate) fn list<D: Disk>(disk: &D) -> Result<Vec<Ino>, StoreError> {
    let names = match disk.list(DIRECTORY) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        names => names.map_err(StoreError::disk("listing", DIRECTORY))?,
    };
    let numbers = names.iter().filter_map(|name| u64::from_str_radix(name, 16).ok());
    Ok(numbers.map(Ino).collect())
}

/// A data file or a file of blocks that were set aside. A missing file reads as zeros.
pub(crate) struct BlockFile<F> {
    path: String,
    file: Option<F>,
}

/// Blocks of one group that match their checksums.
pub(crate) struct Intact {
    pub(crate) blocks: Mask,
    /// The number of the first block in `buffer`, within the file and within the group.
    first: u64,
    first_bit: u64,
    buffer: AlignedBuf,
}

impl Intact {
    /// Returns the offset and the data of each run of consecutive blocks.
    pub(crate) fn runs(&self) -> impl Iterator<Item = (u64, &[u8])> {
        sums::runs(self.blocks).map(|run| {
            let start = run.start - self.first_bit;
            let bytes = (start * BLOCK) as usize..((run.end - self.first_bit) * BLOCK) as usize;
            ((self.first + start) * BLOCK, &self.buffer[bytes])
        })
    }
}

impl<F: DiskFile> BlockFile<F> {
    pub(crate) fn open(disk: &impl Disk<File = F>, path: String) -> Result<Self, StoreError> {
        let file = open_existing(disk, &path, OpenHow::DIRECT)?;
        Ok(Self { path, file })
    }

    pub(super) fn exists(&self) -> bool {
        self.file.is_some()
    }

    fn read(&self, blocks: Range<u64>) -> Result<AlignedBuf, StoreError> {
        let mut buffer = AlignedBuf::zeroed(((blocks.end - blocks.start) * BLOCK) as usize);
        if let Some(file) = &self.file {
            let read = file.read_at(&mut buffer, blocks.start * BLOCK);
            let len = read.map_err(StoreError::disk("reading", &self.path))?;
            buffer[len..].fill(0);
        }
        Ok(buffer)
    }

    /// Returns those of the `wanted` blocks of a group that match `expected`.
    pub(crate) fn read_intact(&self, group: u64, expected: &Group, wanted: Mask) -> Result<Intact, StoreError> {
        let bits = match wanted {
            0 => 0..0,
            _ => u64::from(wanted.trailing_zeros())..GROUP - u64::from(wanted.leading_zeros()),
        };
        let first = group * GROUP + bits.start;
        let buffer = self.read(first..group * GROUP + bits.end)?;
        let found = sums::of_each(&buffer).zip(bits.clone());
        let matching = found.filter(|(sum, bit)| *sum == expected.0[*bit as usize]);
        Ok(Intact {
            blocks: wanted & matching.fold(0, |all, (_, bit)| all | 1 << bit),
            first,
            first_bit: bits.start,
            buffer,
        })
    }

    /// Returns the first group at or after `group` in which the file has data.
    pub(crate) fn next_group(&self, group: u64) -> Result<Option<u64>, StoreError> {
        let Some(file) = &self.file else { return Ok(None) };
        let offset = file.next_data(group * GROUP * BLOCK);
        let offset = offset.map_err(StoreError::disk("reading", &self.path))?;
        Ok(offset.map(|offset| offset / BLOCK / GROUP))
    }

    /// Frees the blocks before the offset `end`.
    pub(crate) fn clear_up_to(&self, end: u64) -> Result<(), StoreError> {
        let Some(file) = &self.file else { return Ok(()) };
        file.punch(0, end)
            .map_err(StoreError::disk("punching a hole in", &self.path))?;
        // Some file systems count the space as free only after a sync.
        file.sync_data().map_err(StoreError::disk("syncing", &self.path))
    }

    /// Adds blocks to the file, which is created if needed. They are durable on return.
    pub(super) fn add(&mut self, disk: &impl Disk<File = F>, intact: &Intact) -> Result<(), StoreError> {
        let file = match &mut self.file {
            Some(file) => file,
            missing => {
                let file = disk.open(&self.path, OpenHow::CREATE_DIRECT);
                let file = file.map_err(StoreError::disk("creating", &self.path))?;
                disk.sync_dir(DIRECTORY)
                    .map_err(StoreError::disk("syncing", DIRECTORY))?;
                missing.insert(file)
            }
        };
        for (offset, data) in intact.runs() {
            file.write_at(data, offset)
                .map_err(StoreError::disk("writing", &self.path))?;
        }
        file.sync_data().map_err(StoreError::disk("syncing", &self.path))
    }
}

/// Turns blocks that were read from a data file, from block `first` on, into those of the kept state. `expected` has
/// their kept checksums.
pub(crate) fn substitute<D: Disk>(
    disk: &D,
    ino: Ino,
    first: u64,
    expected: &[Sum],
    buffer: &mut [u8],
) -> Result<(), StoreError> {
    let set_aside = BlockFile::open(disk, path(ino))?.read(first..first + expected.len() as u64)?;
    let pairs = buffer
        .as_chunks_mut::<{ BLOCK as usize }>()
        .0
        .iter_mut()
        .zip(set_aside.as_chunks::<{ BLOCK as usize }>().0.iter());
    for ((block, old), sum) in pairs.zip(expected) {
        // Blocks of zeros are never set aside.
        if sums::is_zeros(sum) {
            block.fill(0);
        } else if sums::of(old) == *sum {
            block.copy_from_slice(old);
        }
    }
    Ok(())
}
