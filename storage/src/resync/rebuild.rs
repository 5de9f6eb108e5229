//! Checksums made anew from what the files hold, for a store whose files and checksums may not fit each other.

use crate::data::sums::{self, GROUP, Group};
use crate::data::{self, DataFiles};
use crate::disk::aligned::AlignedBuf;
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::StoreError;
use crate::meta::{Change, Meta};
use crate::types::{BLOCK, Ino};
use bytes::Bytes;

const GROUP_BYTES: u64 = GROUP * BLOCK;

/// `told`: how many of how many files have been read.
pub(super) fn checksums<D: Disk, M: Meta>(
    disk: &D,
    files: &DataFiles<D>,
    meta: &M,
    told: &mut dyn FnMut(u64, u64),
) -> Result<(), StoreError> {
    tracing::info!("the store may contain an incomplete change; recomputing the checksums of all its files");
    meta.write(vec![Change::DeleteRange(
        Bytes::from_static(b"b"),
        Bytes::from_static(b"c"),
    )])?;
    let inos = files.list()?;
    let total = inos.len() as u64;
    for (ino, read) in inos.into_iter().zip(0..) {
        told(read, total);
        let path = data::path(ino);
        // From the disk: after a sync that failed the page cache may hold what never got there, and calls it clean.
        let how = OpenHow {
            create: false,
            direct: true,
        };
        let file = disk.open(&path, how).map_err(StoreError::disk("opening", &path))?;
        of_file(&file, ino, meta).map_err(|error| match error {
            Failed::Reading(source) => StoreError::disk("reading", &path)(source),
            Failed::Writing(error) => error,
        })?;
    }
    Ok(())
}

enum Failed {
    Reading(std::io::Error),
    Writing(StoreError),
}

fn of_file(file: &impl DiskFile, ino: Ino, meta: &impl Meta) -> Result<(), Failed> {
    let mut buffer = AlignedBuf::zeroed(GROUP_BYTES as usize);
    let mut at = 0;
    // Over holes in one step: a sparse file may be far larger than any disk.
    while let Some(data) = file.next_data(at).map_err(Failed::Reading)? {
        let group = data / GROUP_BYTES;
        let sums = of_group(file, group * GROUP_BYTES, &mut buffer);
        meta.write(vec![sums.change(ino, group)]).map_err(Failed::Writing)?;
        at = (group + 1) * GROUP_BYTES;
    }
    Ok(())
}

/// A block that can't be read differs from whatever the source has.
fn of_group(file: &impl DiskFile, offset: u64, buffer: &mut [u8]) -> Group {
    let whole = file.read_at(buffer, offset).map(|got| buffer[got..].fill(0)).is_ok();
    let mut sums = Group::empty();
    for ((sum, block), at) in sums.0.iter_mut().zip(buffer.chunks_exact_mut(BLOCK as usize)).zip(0..) {
        if !whole {
            match file.read_at(block, offset + at * BLOCK) {
                Ok(got) => block[got..].fill(0),
                Err(_) => {
                    *sum = sums::DAMAGED;
                    continue;
                }
            }
        }
        if block.iter().any(|byte| *byte != 0) {
            *sum = sums::of(block);
        }
    }
    sums
}
