//! The data of the log record for an entry with bypassed blocks (docs/internals/formats.md, *Bypass entries*):
//!
//! | bytes | field |
//! |---|---|
//! | 4 | length of the outline |
//! | variable | outline: the entry with zeros as the data of its write, which makes its encoding short |
//! | below 4096 | the bytes of the write before its first whole block |
//! | below 4096 | the bytes after its last whole block |
//! | 16 each | the checksums of the whole blocks |

use super::{Bypass, retained};
use crate::data::sums::Sum;
use crate::data::{self, split_blocks};
use crate::disk::Disk;
use crate::log::effects::{self, ChangeKind, Effect, Entry};
use crate::types::{BLOCK, LogIndex, MAX_OFFSET, MAX_WRITE};
use crate::zeros;
use bytes::{BufMut, Bytes};
use std::io;

/// Returns the entry with the data of its write replaced, or `None` if it cannot be decoded.
fn with_data(entry: &Bytes, replace: impl FnOnce(&Bytes) -> Bytes) -> Option<Bytes> {
    let mut entry = Entry::decode(LogIndex::ZERO, entry).ok()?;
    let data = entry.effects.iter_mut().find_map(|effect| match effect {
        Effect::Write { data, .. } => Some(data),
        _ => None,
    })?;
    *data = replace(data);
    Some(entry.encode())
}

/// Encodes the record without its checksums, which the caller appends. `offset` and `data` describe the entry's only
/// write.
pub(super) fn begin(entry: &Bytes, offset: u64, data: &[u8]) -> Option<Vec<u8>> {
    let outline = with_data(entry, |data| zeros::of(data.len()))?;
    let (head, _, tail) = split_blocks(data, offset);
    let mut record = Vec::new();
    record.put_u32_le(u32::try_from(outline.len()).ok()?);
    record.extend([&outline[..], head, tail].concat());
    Some(record)
}

pub(in crate::log) struct Record<'a> {
    pub(in crate::log) outline: &'a [u8],
    head: &'a [u8],
    tail: &'a [u8],
    pub(in crate::log) bypass: Bypass,
}

impl<'a> Record<'a> {
    pub(in crate::log) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (len, rest) = bytes.split_first_chunk()?;
        let (outline, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        let write = effects::data_changes(outline).find(|change| change.kind == ChangeKind::WriteZeros)?;
        let len = write.range.end - write.range.start;
        if len > MAX_WRITE as u64 || write.range.end > MAX_OFFSET {
            return None;
        }
        let shape = zeros::of(len as usize);
        let (head, whole, tail) = split_blocks(&shape, write.range.start);
        let (head, rest) = rest.split_at_checked(head.len())?;
        let (tail, rest) = rest.split_at_checked(tail.len())?;
        let (sums, extra): (&[Sum], _) = rest.as_chunks();
        let bypass = Bypass {
            ino: write.ino,
            offset: write.range.start + head.len() as u64,
            sums: sums.to_vec(),
        };
        (extra.is_empty() && !sums.is_empty() && sums.len() == whole.len() / BLOCK as usize).then_some(Self {
            outline,
            head,
            tail,
            bypass,
        })
    }

    /// Returns the complete entry, or `None` if neither its file nor a retained copy has its blocks.
    pub(in crate::log) fn restore(&self, disk: &impl Disk, index: LogIndex) -> io::Result<Option<Bytes>> {
        let bypassed = &self.bypass;
        // A retained copy is made before the data file changes. Reading the data file first therefore finds the blocks
        // in one of the two, even during such a change.
        let blocks = match bypassed.read(disk, &data::path(bypassed.ino), bypassed.offset)? {
            None => bypassed.read(disk, &retained::path(index), 0)?,
            blocks => blocks,
        };
        Ok(blocks.and_then(|blocks| self.with_blocks(&blocks)))
    }

    /// Returns the entry with `blocks` as the contents of its bypassed blocks.
    pub(in crate::log) fn with_blocks(&self, blocks: &[u8]) -> Option<Bytes> {
        let data = [self.head, blocks, self.tail].concat();
        with_data(&Bytes::copy_from_slice(self.outline), |_| data.into())
    }
}
