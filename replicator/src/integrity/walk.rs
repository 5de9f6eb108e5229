//! Divides all files into the ranges that a check compares, one after the other, and skips their holes.

use holdfast_storage::log::effects::CheckPart;
use holdfast_storage::types::Ino;
use std::collections::VecDeque;

/// The bytes in one range. Each replica's apply thread pauses while it reads them.
pub(super) const RANGE_BYTES: u64 = 4 << 20;

/// The position of a check in the data of all files.
#[derive(Default)]
pub(super) struct Walk {
    /// The files that have not been begun, each with its size.
    files: VecDeque<(Ino, u64)>,
    /// The current file and its size.
    file: Option<(Ino, u64)>,
    /// The offset of the next range in the current file.
    offset: u64,
    /// The bytes of the files that are done, including holes.
    finished_bytes: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) ino: Ino,
    pub(super) offset: u64,
    pub(super) len: u64,
    /// The bytes of all files before this range.
    pub(super) before: u64,
}

impl Range {
    pub(super) fn part(&self) -> CheckPart {
        CheckPart::Data {
            ino: self.ino,
            offset: self.offset,
            len: RANGE_BYTES,
        }
    }
}

impl Walk {
    /// Adds the next files with their sizes.
    pub(super) fn add(&mut self, files: Vec<(Ino, u64)>) {
        self.files.extend(files);
    }

    /// Returns the next range, or `None` if all files that were added are done.
    pub(super) fn next(&mut self) -> Option<Range> {
        loop {
            match self.file {
                Some((ino, size)) if self.offset < size => {
                    let offset = self.offset;
                    self.offset = offset.saturating_add(RANGE_BYTES);
                    return Some(Range {
                        ino,
                        offset,
                        len: RANGE_BYTES.min(size - offset),
                        before: self.finished_bytes.saturating_add(offset),
                    });
                }
                finished => {
                    self.finished_bytes = self.finished_bytes.saturating_add(finished.map_or(0, |(_, size)| size));
                    self.file = self.files.pop_front();
                    self.offset = 0;
                    // Stop if that was the last file.
                    self.file?;
                }
            }
        }
    }

    /// Skips a hole: no replica has data in this file before the offset `data`. It does nothing if the walk has left
    /// the file.
    pub(super) fn skip(&mut self, ino: Ino, data: u64) {
        if self.file.is_some_and(|(current, _)| current == ino) {
            self.offset = self.offset.max(data / RANGE_BYTES * RANGE_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Ino = Ino(7);
    const B: Ino = Ino(9);

    fn of(files: &[(Ino, u64)]) -> Walk {
        let mut walk = Walk::default();
        walk.add(files.to_vec());
        walk
    }

    fn rest(walk: &mut Walk) -> Vec<(Ino, u64, u64, u64)> {
        std::iter::from_fn(|| walk.next())
            .map(|range| (range.ino, range.offset, range.len, range.before))
            .collect()
    }

    #[test]
    fn each_part_of_each_file_comes_once() {
        let mut walk = of(&[(A, RANGE_BYTES + 1), (Ino(8), 0)]);
        assert_eq!(
            rest(&mut walk),
            [(A, 0, RANGE_BYTES, 0), (A, RANGE_BYTES, 1, RANGE_BYTES)]
        );
        assert_eq!(walk.next(), None);
        walk.add(vec![(B, 5)]);
        assert_eq!(rest(&mut walk), [(B, 0, 5, RANGE_BYTES + 1)]);
    }

    #[test]
    fn a_hole_is_skipped_only_in_its_own_file() {
        let mut walk = of(&[(A, u64::MAX), (B, 5)]);
        walk.next();
        walk.next();
        walk.skip(A, RANGE_BYTES / 2);
        assert_eq!(
            walk.next().map(|range| range.offset),
            Some(2 * RANGE_BYTES),
            "never back"
        );
        walk.skip(B, 100 * RANGE_BYTES);
        assert_eq!(walk.next().map(|range| range.offset), Some(3 * RANGE_BYTES));
        walk.skip(A, 50 * RANGE_BYTES + 3);
        assert_eq!(walk.next().map(|range| range.offset), Some(50 * RANGE_BYTES));
        walk.skip(A, u64::MAX);
        // The last part of the longest file that there can be, then the other.
        let left = rest(&mut walk);
        assert_eq!(left.len(), 2);
        assert_eq!(left[1], (B, 0, 5, u64::MAX));
        walk.skip(A, 0);
        assert_eq!(walk.next(), None);
    }
}
