//! Reads ranges of blocks with direct I/O and verifies them against their checksums, for the scrub and for checks.

use crate::data::sums::{self, Sum};
use crate::disk::aligned::AlignedBuf;
use crate::disk::io::Io;
use crate::disk::{Disk, OpenHow};
use crate::meta::Meta;
use crate::store::Store;
use crate::types::{BLOCK, Ino};
use std::sync::Arc;

/// The most reads in flight. Fewer large reads would keep a disk busy, but the reads of small files need this many.
const DEPTH: usize = 6;

/// Consecutive blocks that are fetched with one read. Neither the first nor the last is a hole.
pub(crate) struct Stretch {
    pub(crate) ino: Ino,
    first: u64,
    sums: Vec<Sum>,
}

impl Stretch {
    /// Splits a file's blocks into stretches of at most `bytes`. `sums` holds their checksums, from the block `first`
    /// on.
    pub(crate) fn all(ino: Ino, first: u64, sums: &[Sum], bytes: usize) -> impl Iterator<Item = Self> {
        let at_once = bytes / BLOCK as usize;
        let pieces = sums.chunks(at_once).zip((first..).step_by(at_once));
        pieces.filter_map(move |(sums, first)| {
            let is_block = |sum: &Sum| *sum != sums::HOLE;
            let (begin, last) = (sums.iter().position(is_block)?, sums.iter().rposition(is_block)?);
            Some(Self {
                ino,
                first: first + begin as u64,
                sums: sums[begin..=last].to_vec(),
            })
        })
    }

    /// Returns the stored checksum of one of the blocks.
    pub(crate) fn sum_of(&self, number: u64) -> Sum {
        self.sums[(number - self.first) as usize]
    }

    fn len(&self) -> usize {
        self.sums.len() * BLOCK as usize
    }

    /// Returns the numbers of the corrupt blocks. `read` is the data of the whole stretch, or `None` if reading it
    /// failed.
    fn corrupt_blocks<D: Disk, M: Meta>(&self, store: &Store<D, M>, read: Option<&[u8]>) -> Vec<u64> {
        let Some(read) = read else {
            return self.corrupt_blocks_read_singly(store);
        };
        let blocks = self.sums.iter().zip(sums::of_each(&read[..self.len()]));
        blocks
            .zip(self.first..)
            .filter(|((sum, found), _)| **sum != sums::HOLE && found != *sum)
            .map(|(_, number)| number)
            .collect()
    }

    /// Verifies each block with its own read, so that one unreadable sector does not make its neighbours count as
    /// corrupt.
    fn corrupt_blocks_read_singly<D: Disk, M: Meta>(&self, store: &Store<D, M>) -> Vec<u64> {
        let mut block = AlignedBuf::zeroed(BLOCK as usize);
        let mut is_intact = |(sum, number): &(&Sum, u64)| {
            let read = store.data.read_from_disk(self.ino, &mut block, number * BLOCK);
            read.is_ok() && sums::of(&block) == **sum
        };
        let blocks = self.sums.iter().zip(self.first..);
        let blocks = blocks.filter(|(sum, _)| **sum != sums::HOLE);
        blocks
            .filter(|block| !is_intact(block))
            .map(|(_, number)| number)
            .collect()
    }
}

/// Yields, for each stretch in order, the blocks that are unreadable or fail their checksum. The next stretches are
/// read while one is hashed (docs/internals/adr/0023-checks-at-the-disks-rate.md).
pub(crate) fn verify<'a, D: Disk, M: Meta>(
    store: &'a Store<D, M>,
    stretches: &'a [Stretch],
) -> impl Iterator<Item = Vec<u64>> {
    let disk = store.data.disk();
    // Each file is opened anew, so that one that was deleted or replaced is noticed.
    let reads = stretches.iter().zip(0..).filter_map(|(stretch, tag)| {
        let file = disk.open(&crate::data::path(stretch.ino), OpenHow::DIRECT).ok()?;
        Some(Io::read(Arc::new(file), stretch.first * BLOCK, stretch.len(), tag))
    });
    let mut completed = disk.run(DEPTH.min(stretches.len()), reads).peekable();
    stretches.iter().zip(0..).map(move |(stretch, tag)| {
        // A stretch whose file could not be opened has no read, so the next completed read may belong to a later one.
        let read = completed.next_if(|(read, _)| read.tag == tag);
        let read = read.filter(|(_, outcome)| outcome.is_ok());
        stretch.corrupt_blocks(store, read.as_ref().map(|(read, _)| &read.buffer[..]))
    })
}
