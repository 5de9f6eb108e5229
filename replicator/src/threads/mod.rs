//! The plain threads beside the loop: one writes and syncs the log, one applies, one checkpoints, a few fetch; one reads the older part of the log after a start, one watches the loop.

pub(crate) mod apply;
pub(crate) mod checkpoint;
pub(crate) mod fetch;
pub(crate) mod log;
pub(crate) mod older;
pub(crate) mod watchdog;

use crate::error::ReplicaError;
use crate::memory_log::{Unread, Wanted};
use holdfast_storage::check::Part;
use raft::eraftpb::Entry;

/// What a thread tells the loop.
pub(crate) enum ThreadEvent {
    /// Everything up to the `Persist` of this number is on stable storage.
    Persisted(u64),
    /// Something was applied.
    Applied,
    /// The answer to a check.
    Found(Part),
    /// An entry couldn't be applied: this node goes on as a voter that keeps the log.
    Halted(String),
    /// The disk refused what it mustn't: nothing that this node says about its disk is true any more.
    Failed(String),
    Fetched(Wanted, Result<Vec<Entry>, Unread>),
    /// The keys that the request of this number needs are in memory now, or why not.
    Warmed(u64, Result<(), String>),
}

pub(crate) type ToLoop = tokio::sync::mpsc::UnboundedSender<ThreadEvent>;

pub(crate) fn spawn(
    name: &'static str,
    run: impl FnOnce() + Send + 'static,
) -> Result<std::thread::JoinHandle<()>, ReplicaError> {
    std::thread::Builder::new()
        .name(name.into())
        .spawn(run)
        .map_err(|error| ReplicaError::Thread(name, error))
}
