//! The replicated log on disk. It is a ring of segment files that are zeroed in advance. Entries are appended in
//! batches, which are chained by hashes. Each batch takes one write and one sync.
//!
//! The log stores what it is given and makes no Raft decisions. The module `format` describes the layout.
//!
//! Each operation survives a crash as follows:
//! - *Creating a log.* The segments are zeroed and synced first. `log/format` is created last, by a rename. A crash
//!   before that leaves no log, and the log is created again.
//! - *Growing.* New segments are zeroed and synced under temporary names. Then `log/format` is updated to count them,
//!   and then they get their final names. After a crash, the next start removes them if `log/format` was not yet
//!   updated, and renames them if it was.
//! - *Appending.* A batch is written only after the previous batch is synced. A crash leaves the last batch complete,
//!   torn or absent. If it is torn or absent, the log ends before it. A batch can be torn only if `append` has not
//!   returned for it. If an append needs several batches, a crash may leave only the first ones.
//! - *Replacing entries* after a Raft conflict. The first index of the new batch shows which entries it replaces, and
//!   nothing is overwritten. The old entries stay valid until the new batch is durable.
//! - *Starting the next segment.* The file is renamed to its new number, the directory is synced, and then the first
//!   batch is written. A crash before the sync leaves either number. With the old number, the file's old entries are
//!   still valid. With the new number, no batch in the file has the matching segment number, so the segment is empty.
//! - *Reusing a segment.* This happens only when a new segment is needed and all entries of the oldest one are at or
//!   below the trimmed index (see `Log::trim`). Every segment starts with the hard state, so the hard state is not
//!   lost.
//! - *Truncating a torn tail.* The torn batch's header is zeroed and synced. Otherwise a block that was unreadable once
//!   could become readable later and bring the batch back. After a crash before that sync, the next start truncates the
//!   tail again.
//! - *Skipping corruption* in checkpointed entries. The segments up to the end of the corruption are reused before any
//!   others, lowest number first. Until all of them are reused, each start finds and skips the remaining corruption.
//! - *Reading the older segments* after a start changes nothing on disk.
//!
//! After a failed write or sync during an append, the log writes nothing more (`LogError::Failed`), and the caller ends
//! the process. A failed write of bypassed blocks is the exception: that data goes through the log instead.

pub mod admission;
mod ahead;
pub(crate) mod bypass;
mod create;
pub mod effects;
mod format;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod grow;
mod index;
pub(crate) mod last_change;
mod older;
mod reader;
mod recover;
mod segments;
mod writer;

pub use bypass::Thresholds;
pub use create::was_used;
pub use format::{Geometry, Hash};
pub use reader::LogReader;
pub(crate) use segments::DESCRIPTION;
pub use writer::Log;

use crate::types::{LogIndex, Term};
use bytes::Bytes;

/// The maximum size of a batch, including header and padding. A batch must also fit into one segment.
pub const MAX_BATCH: u64 = 8 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    pub index: LogIndex,
    pub term: Term,
    pub kind: u8,
    pub data: Bytes,
}

/// The state that Raft must keep on disk in addition to the entries.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct HardState {
    pub term: Term,
    pub vote: u64,
    pub commit: LogIndex,
}

/// Proof that all entries up to an index are synced on this node. Only `Log` can create it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Synced {
    index: LogIndex,
}

impl Synced {
    pub fn index(&self) -> LogIndex {
        self.index
    }
}

/// How much of a log is read to open it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    All,
    /// Reads the entries that are not checkpointed, and a few before them. Older entries are unavailable until
    /// `LogReader::read_older` has run.
    Recent,
}

/// What was found when the log was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    pub hard_state: HardState,
    /// The oldest entry in the log, or `last` + 1 if the log is empty.
    pub first: LogIndex,
    pub last: LogIndex,
    /// The term of the last entry. It is 0 if the term is unknown because this log has never stored an entry.
    pub last_term: Term,
    /// A message that describes the torn tail, if one was truncated.
    pub torn: Option<String>,
    /// A message that describes the corruption, if corrupt segments were skipped because they were no longer needed.
    pub passed: Option<String>,
}
