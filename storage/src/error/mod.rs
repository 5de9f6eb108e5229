//! What can go wrong in the local store; each says what was attempted.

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
        "cannot open the metadata database in {path}; keep this store and see \"Resync a node\" in docs/operations.md"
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
    Rot { ino: Ino, offset: u64 },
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

/// A value that doesn't have the layout that its key promises.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("cannot decode a {what} record of {len} bytes")]
pub struct BadRecord {
    pub what: &'static str,
    pub len: usize,
}

/// An entry's data that can't be read.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("log entry {index}: {what}")]
pub struct BadEntry {
    pub index: LogIndex,
    pub what: String,
}

impl StoreError {
    /// The disk says that it can't give back what it was given: of one sector or more. What else it holds may be sound.
    pub fn is_unreadable(&self) -> bool {
        matches!(self, Self::Disk { source, .. } if is_unreadable(source))
    }

    pub(crate) fn disk(what: &'static str, path: &str) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Disk { what, path, source }
    }
}

/// As `StoreError::is_unreadable`.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    // Past the page cache the kernel says more closely what the disk has said: an error of the medium, or of its integrity data.
    const SAID: [i32; 3] = [libc::EIO, libc::ENODATA, libc::EILSEQ];
    error.raw_os_error().is_some_and(|code| SAID.contains(&code))
}

/// An error and all its causes in one line.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}
