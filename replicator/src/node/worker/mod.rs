//! The workers that use the disk on behalf of a node.
//!
//! Each does one piece of work per call and returns a [`Report`] for the node. None has a thread, a channel or a clock:
//! the daemon runs each on a thread of its own, and the simulator interleaves them.

mod apply;
mod checkpoint;
pub mod checkpoint_schedule;
mod log;
pub mod log_batch;
mod reader;
mod repair;

pub(super) use apply::queued_bytes;
pub use apply::{ApplyProgress, ApplyWork, ApplyWorker};
pub use checkpoint::{CheckpointWorker, Checkpointed};
pub use log::{LogOutcome, LogWork, LogWorker};
pub use reader::{KeysWanted, Probe, Reader};
pub use repair::RepairWork;

use crate::raft::core::Persisted;
use crate::raft::memory_log::{Unread, Wanted};
use holdfast_storage::error::{LogError, StoreError};
use holdfast_storage::integrity::check::Part;
use raft::eraftpb::Entry;

/// A driver polls the checkpoint worker, and an apply worker that waits for free space, at this interval.
pub const POLL_EVERY_MS: u64 = 500;

/// What a worker tells the node. The driver passes it on as `Event::Worker`.
pub enum Report {
    /// A batch of the log is synced.
    Persisted(Persisted),
    /// A batch that the node waits for was applied.
    Applied,
    /// The apply worker has reached a check entry, and this is the local result.
    CheckResult(Part),
    /// Applying has failed. The node cannot serve any more, but continues as a voter that keeps the log.
    ApplyFailed(StoreError),
    /// Writing the log has failed. The node leaves the cluster.
    LogFailed(LogError),
    /// A checkpoint has failed. The node leaves the cluster.
    CheckpointFailed(StoreError),
    /// The old entries that a lagging peer needs were read, or could not be read.
    EntriesRead(Wanted, Result<Vec<Entry>, Unread>),
    /// The keys for the request with this number are in memory now, or could not be read.
    KeysRead(u64, Result<(), StoreError>),
    Probed(Probe),
}
