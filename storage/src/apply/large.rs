//! Queues the whole blocks of large writes, so that several go to the disk at once while their checksums are computed.

use crate::types::Ino;
use bytes::Bytes;
use std::ops::Range;

/// The queue is written when it holds this many bytes.
const BYTES_MAX: usize = 8 << 20;

/// The queued writes, each with its inode and offset. They never overlap.
#[derive(Default)]
pub(super) struct LargeWrites {
    writes: Vec<(Ino, u64, Bytes)>,
    bytes: usize,
}

impl LargeWrites {
    pub(super) fn push(&mut self, ino: Ino, offset: u64, blocks: Bytes) {
        self.bytes += blocks.len();
        self.writes.push((ino, offset, blocks));
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    pub(super) fn overlaps(&self, ino: Ino, range: &Range<u64>) -> bool {
        let overlaps = |(of, offset, blocks): &(Ino, u64, Bytes)| {
            *of == ino && *offset < range.end && range.start < offset + blocks.len() as u64
        };
        self.writes.iter().any(overlaps)
    }

    pub(super) fn take(&mut self) -> Vec<(Ino, u64, Bytes)> {
        std::mem::take(self).writes
    }
}
