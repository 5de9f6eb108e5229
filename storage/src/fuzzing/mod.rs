//! Fuzz targets for decoders in this crate that read bytes from a disk or a peer, used by `tests/fuzz/`. No input may
//! cause a panic, and a decoded value must stay the same when it is encoded and decoded again.
//!
//! This module is compiled only for tests and fuzzing.

mod apply;
mod records;
mod resync;
mod text;

use crate::disk::sim::SimDisk;
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::log::Geometry;
use crate::store::identity::Identity;
use crate::types::LogIndex;

pub use crate::log::fuzzing::{batch as log_batch, log};
pub use apply::apply;
pub use records::{entry, records};
pub use resync::copy;
pub use text::{checkpoint, identity, marks};

/// A fuzz target: a function that is called with one input.
pub type Target = fn(&[u8]);

/// All fuzz targets, with the names that they have in `tests/fuzz/`.
pub const TARGETS: [(&str, Target); 9] = [
    ("apply", apply),
    ("checkpoint", checkpoint),
    ("copy", copy),
    ("entry", entry),
    ("identity", identity),
    ("log", log),
    ("log_batch", log_batch),
    ("marks", marks),
    ("records", records),
];

/// Returns valid encodings for the initial corpus, each with the name of its target.
pub fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let mut all = text::seeds();
    all.extend(records::seeds());
    all.extend(apply::seeds());
    all.extend(resync::seeds());
    all.extend(crate::log::fuzzing::seeds());
    all
}

pub(crate) const SMALL: Geometry = Geometry {
    segment_bytes: 16 << 10,
    segments: 4,
};

fn of_a_store() -> Identity {
    Identity {
        cluster: "pbx".into(),
        node: "n1".into(),
        store: [7; 16],
        joined: LogIndex::ZERO,
    }
}

/// Creates a file with these bytes.
pub(crate) fn put(disk: &SimDisk, path: &str, bytes: &[u8]) {
    let file = disk.open(path, OpenHow::CREATE).expect("the folder is there");
    file.write_at(bytes, 0).expect("the simulated disk has room");
}

/// Reads numbers and byte strings from a fuzz input. After the end of the input, it returns zeros and empty strings.
pub(crate) struct Input<'a>(pub(crate) &'a [u8]);

impl<'a> Input<'a> {
    pub(crate) fn bytes(&mut self, len: usize) -> &'a [u8] {
        let (piece, rest) = self.0.split_at(len.min(self.0.len()));
        self.0 = rest;
        piece
    }

    pub(crate) fn u8(&mut self) -> u8 {
        self.bytes(1).first().copied().unwrap_or(0)
    }

    /// Reads a number. One byte encodes a number below 255. The byte 255 is followed by eight bytes that encode any
    /// number.
    pub(crate) fn number(&mut self) -> u64 {
        match self.u8() {
            255 => {
                let mut all = [0; 8];
                let some = self.bytes(8);
                all[..some.len()].copy_from_slice(some);
                u64::from_le_bytes(all)
            }
            small => small.into(),
        }
    }

    /// Reads a byte string that is preceded by its length in one byte.
    pub(crate) fn piece(&mut self) -> &'a [u8] {
        let len = self.u8().into();
        self.bytes(len)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
#[path = "../../../tests/fuzz/src/kept.rs"]
mod kept;
