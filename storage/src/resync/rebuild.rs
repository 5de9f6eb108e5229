//! Recomputes all block checksums from the data files, for a store in which the two may no longer match.

use crate::data::sums::{self, GROUP, Group};
use crate::data::{self, DataFiles};
use crate::disk::io::Io;
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::StoreError;
use crate::meta::{Change, Meta, key};
use crate::types::{BLOCK, Ino};
use crate::zeros;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;

const GROUP_BYTES: u64 = GROUP * BLOCK;
/// The most reads in flight.
const DEPTH: usize = 4;

/// Replaces all stored checksums. `on_progress` receives the progress: the number of files read, and their total.
///
/// Returns the files that have no data, to which no checksum leads.
pub(super) fn checksums<D: Disk, M: Meta>(
    disk: &D,
    files: &DataFiles<D>,
    meta: &M,
    on_progress: &mut dyn FnMut(u64, u64),
) -> Result<BTreeSet<Ino>, StoreError> {
    tracing::info!("the store may contain an incomplete change; recomputing the checksums of all its files");
    meta.write(vec![Change::DeleteRange(
        Bytes::from_static(key::SUMS_START),
        Bytes::from_static(key::SUMS_END),
    )])?;
    let inos = files.list()?;
    let total = inos.len() as u64;
    let mut empty = BTreeSet::new();
    for (ino, read) in inos.into_iter().zip(0..) {
        on_progress(read, total);
        let path = data::path(ino);
        // Use direct I/O. After a failed sync, the page cache may hold data that is marked clean but is not on the
        // disk.
        let file = disk
            .open(&path, OpenHow::DIRECT)
            .map_err(StoreError::disk("opening", &path))?;
        of_file(disk, &Arc::new(file), ino, meta)?;
        if sums::next(meta, ino, 0)?.is_none() {
            empty.insert(ino);
        }
    }
    Ok(empty)
}

fn of_file<D: Disk>(disk: &D, file: &Arc<D::File>, ino: Ino, meta: &impl Meta) -> Result<(), StoreError> {
    let (mut at, mut sought) = (0, Ok(()));
    // Holes are skipped in one step, because a sparse file may be far larger than any disk.
    let reads = std::iter::from_fn(|| {
        let data = file.next_data(at).map_err(|error| sought = Err(error)).ok()??;
        let group = data / GROUP_BYTES;
        at = (group + 1) * GROUP_BYTES;
        Some(Io::read(file.clone(), group * GROUP_BYTES, GROUP_BYTES as usize, group))
    });
    for (mut read, outcome) in disk.run(DEPTH, reads.fuse()) {
        let sums = of_group(&mut read, outcome.is_ok());
        meta.write(vec![sums.change(ino, read.tag)])?;
    }
    sought.map_err(StoreError::disk("reading", &data::path(ino)))
}

/// Computes the checksums of one group. An unreadable block gets `DAMAGED`, which differs from any real checksum of the
/// source, so the block is fetched again.
fn of_group(read: &mut Io<impl DiskFile>, is_read: bool) -> Group {
    let mut sums = Group::empty();
    let blocks = sums
        .0
        .iter_mut()
        .zip(read.buffer.as_chunks_mut::<{ BLOCK as usize }>().0.iter_mut());
    for ((sum, block), at) in blocks.zip(0..) {
        if !is_read {
            match read.file.read_at(block, read.offset + at * BLOCK) {
                Ok(got) => block[got..].fill(0),
                Err(_) => {
                    *sum = sums::DAMAGED;
                    continue;
                }
            }
        }
        if !zeros::are_all(block) {
            *sum = sums::of(block);
        }
    }
    sums
}
