//! Read-ahead for the log. Batches that are adjacent on disk are fetched with one read, because on a busy disk every
//! separate read has to wait.

use super::index::BatchRef;
use crate::disk::DiskFile;
use crate::disk::aligned::AlignedBuf;
use bytes::Bytes;
use std::sync::Arc;

/// The most bytes in one combined read. It is limited because each returned entry keeps the whole buffer in memory.
const TOGETHER: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct Ahead {
    segment: u64,
    offset: u64,
    bytes: Bytes,
    /// True after a combined read has failed. Batches are then read one by one, so that a bad sector affects only its
    /// own batch.
    has_failed: bool,
}

impl Ahead {
    /// Returns the raw bytes of the first batch in `batches`, or `None` if the caller must read that batch separately.
    pub(super) fn take(&mut self, batches: &[(BatchRef, Arc<impl DiskFile>)]) -> Option<Bytes> {
        let ((batch, file), behind) = batches.split_first()?;
        if !self.holds(batch) {
            let end = end_of_run(batch, behind.iter().map(|(batch, _)| batch));
            if self.has_failed || end == batch.end() {
                return None;
            }
            let offset = u64::from(batch.offset);
            let mut buffer = AlignedBuf::zeroed((end - offset) as usize);
            if file.read_at(&mut buffer, offset).is_err() {
                self.has_failed = true;
                return None;
            }
            (self.segment, self.offset) = (batch.segment, offset);
            self.bytes = Bytes::from_owner(buffer);
        }
        let from = (u64::from(batch.offset) - self.offset) as usize;
        Some(self.bytes.slice(from..from + batch.len as usize))
    }

    fn holds(&self, batch: &BatchRef) -> bool {
        let end = self.offset + self.bytes.len() as u64;
        batch.segment == self.segment && self.offset <= u64::from(batch.offset) && batch.end() <= end
    }
}

fn end_of_run<'a>(first: &BatchRef, behind: impl Iterator<Item = &'a BatchRef>) -> u64 {
    behind
        .scan(first.end(), |end, next| {
            let follows = next.segment == first.segment && u64::from(next.offset) == *end;
            *end = next.end();
            (follows && *end - u64::from(first.offset) <= TOGETHER).then_some(*end)
        })
        .last()
        .unwrap_or(first.end())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LogIndex;

    fn batch(segment: u64, offset: u32, len: u32) -> BatchRef {
        BatchRef {
            first: LogIndex(1),
            last: LogIndex(1),
            segment,
            offset,
            len,
            bypassed: 0,
        }
    }

    #[test]
    fn what_lies_together_is_read_together_up_to_a_mib() {
        let first = batch(3, 4096, 4096);
        let end = |behind: &[BatchRef]| end_of_run(&first, behind.iter());
        let next = batch(3, 8192, 512 << 10);
        assert_eq!(end(&[]), 8192);
        assert_eq!(end(&[next]), next.end());
        let third = batch(3, next.end() as u32, 4096);
        assert_eq!(end(&[next, third]), third.end());
        assert_eq!(
            end(&[next, batch(3, next.end() as u32, 512 << 10)]),
            next.end(),
            "too long"
        );
        assert_eq!(end(&[batch(4, 8192, 4096)]), 8192, "another segment");
        assert_eq!(end(&[batch(3, 12_288, 4096), third]), 8192, "a gap");
    }
}
