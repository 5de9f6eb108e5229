//! The errors of the local store. Each error names what was attempted.

mod log;

pub use log::LogError;

use crate::types::{Ino, LogIndex};
use std::io;

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("{what} the metadata database")]
    Meta {
        what: &'static str,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error(
        "cannot open the metadata database in {path}; if its volume is full, make room. Otherwise keep this store and \
         see \"Resync a node\" in docs/operations.md"
    )]
    Unopened {
        path: String,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("{what} {path}")]
    Disk {
        what: &'static str,
        path: String,
        #[source]
        source: io::Error,
    },
    #[error("inode {ino}, block at {offset}: checksum mismatch on disk")]
    Corrupt { ino: Ino, offset: u64 },
    #[error("inode {ino}, block at {offset}: checksum mismatch in the data received from a peer")]
    Garbled { ino: Ino, offset: u64 },
    #[error("inode {ino}, block at {offset}: the block changes too often to be read consistently")]
    InFlux { ino: Ino, offset: u64 },
    #[error("the snapshot has ended: {why}")]
    SnapshotEnded { why: String },
    #[error("the disk is full")]
    NoRoom,
    #[error(transparent)]
    Record(#[from] BadRecord),
    #[error(transparent)]
    Entry(#[from] BadEntry),
    #[error("log entry {index} was planned in term {planned} but logged in term {stands}, so it is not applied")]
    WrongTerm { index: LogIndex, planned: u64, stands: u64 },
    #[error("log entry {index} follows entry {applied}; the entries between them are missing")]
    Gap { index: LogIndex, applied: LogIndex },
    #[error("{path}: {why}")]
    Identity { path: String, why: String },
    #[error(transparent)]
    Log(#[from] LogError),
}

/// A metadata value that does not have the layout that its key requires.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("cannot decode a {what} record of {len} bytes")]
pub struct BadRecord {
    pub what: &'static str,
    pub len: usize,
}

/// A log entry whose data cannot be decoded.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("log entry {index}: {what}")]
pub struct BadEntry {
    pub index: LogIndex,
    pub what: String,
}

impl StoreError {
    /// Returns true if the disk reports that it cannot read one or more sectors. The rest of the disk may be intact.
    pub fn is_unreadable(&self) -> bool {
        matches!(self, Self::Disk { source, .. } if is_unreadable(source))
    }

    /// Returns true if the operation failed only for lack of disk space.
    pub(crate) fn is_out_of_space(&self) -> bool {
        match self {
            Self::NoRoom => true,
            Self::Disk { source, .. } => {
                matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            }
            _ => false,
        }
    }

    pub(crate) fn disk(what: &'static str, path: &str) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Disk { what, path, source }
    }
}

/// Returns true if the I/O error means that the disk cannot read one or more sectors.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    // With direct I/O, the kernel reports the disk's error more precisely: ENODATA for a medium error, and EILSEQ for
    // an error in the disk's integrity data.
    const SAID: [i32; 3] = [libc::EIO, libc::ENODATA, libc::EILSEQ];
    error.raw_os_error().is_some_and(|code| SAID.contains(&code))
}

/// Formats an error and all its causes as one line.
pub fn chain(error: &dyn std::error::Error) -> String {
    let errors = std::iter::successors(Some(error), |&error| error.source());
    errors.map(|error| error.to_string()).collect::<Vec<_>>().join(": ")
}
