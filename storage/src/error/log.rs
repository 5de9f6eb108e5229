//! The errors of the log.

use crate::types::LogIndex;
use std::io;

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("log: {what} {path}")]
    Io {
        what: &'static str,
        path: String,
        #[source]
        source: io::Error,
    },
    #[error("log: it does not exist, or its creation was interrupted; it never held data and can be created again")]
    NotFormatted,
    #[error("log: it already exists and is never overwritten")]
    AlreadyFormatted,
    #[error("log: invalid size: {segments} segments of {segment_bytes} bytes")]
    BadGeometry { segment_bytes: u64, segments: u32 },
    #[error("log: cannot read log/format; it is corrupt, or a later release wrote it")]
    BadFormat,
    #[error(
        "log: it belongs to another store (expected id {expected}, got {found}); check whether files of two stores \
         were mixed"
    )]
    OtherLog { found: String, expected: String },
    #[error(
        "log: corrupt at {path} offset {offset}: {what}. The later entries are unusable here, but the other nodes \
         have them. Keep this store and see \"Resync a node\" in docs/operations.md"
    )]
    Damaged { path: String, offset: u64, what: String },
    #[error(
        "log: it ends at {last}, but this node had stored up to {needed}. The end of the log is lost or corrupt, but \
         the other nodes have its entries. Keep this store and see \"Resync a node\" in docs/operations.md"
    )]
    Lost { last: LogIndex, needed: LogIndex },
    #[error("log: full; every segment holds entries that are not checkpointed yet")]
    Full,
    #[error("log: entry {index} has {bytes} bytes, but a batch holds at most {most}")]
    TooBig { index: LogIndex, bytes: u64, most: u64 },
    #[error("log: cannot append entry {index}: {why}")]
    OutOfOrder { index: LogIndex, why: String },
    #[error("log: an earlier write failed, so the state of the disk is unknown and nothing more is written")]
    Failed,
    #[error("log: entry {index} is no longer kept; the oldest entry is {first}")]
    Trimmed { index: LogIndex, first: LogIndex },
    #[error("log: entry {index} does not exist yet; the last entry is {last}")]
    Beyond { index: LogIndex, last: LogIndex },
    #[error("log: the data of entry {index} was stored only in its file, which has since changed or become corrupt")]
    Superseded { index: LogIndex },
    #[error("log: cannot sync or remove the data that it has written directly to a file")]
    Reclaim(#[source] Box<super::StoreError>),
}

impl LogError {
    pub(crate) fn io(what: &'static str, path: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { what, path, source }
    }
}
