//! The file system's requests to the replicator. Nothing here blocks: each reply comes through a callback, at the
//! deadline at the latest.

pub use holdfast_storage::meta::class::Wait;
use holdfast_storage::plan::op::{Op, Refusal, Reply, SetAttr};
use holdfast_storage::types::Ino;

/// The reason why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// Nothing was changed, because this node is not active.
    #[error("this node is not active")]
    NotActive,
    /// The outcome is unknown: the change may or may not be applied.
    #[error("not acknowledged by a second node before the deadline")]
    Deadline,
    /// The outcome is unknown: this node lost the active role while the request was in progress.
    #[error("the active role was lost")]
    Lost,
    /// The stored data cannot be read back correctly, or cannot be read at all.
    #[error("the local store cannot be read")]
    Unreadable,
    /// The local data is corrupt. A peer may have an intact copy.
    #[error("the local store has corrupt blocks")]
    Corrupt,
}

/// The callback that receives the outcome of a request.
pub type Done<T> = Box<dyn FnOnce(Result<T, Failure>) + Send>;

/// A change to be planned, sequenced and replicated.
pub struct Request {
    pub op: Op,
    /// The minimum to wait for. The class of the changed inodes may require more.
    pub wait: Wait,
    /// The deadline, in milliseconds of `Gate::deadline_clock_ms`.
    pub deadline_ms: u64,
    pub done: Done<Reply>,
}

impl Request {
    /// Returns true for the frequent changes that the caller's thread sequences itself, which saves a switch to the
    /// node's thread (docs/internals/adr/0040-sequence-on-the-fuse-thread.md).
    pub fn is_direct(&self) -> bool {
        matches!(
            self.op,
            Op::Write { .. }
                | Op::SetAttr {
                    set: SetAttr { size: None, .. },
                    ..
                }
        )
    }
}

/// The data that an fsync covers. Directory entries are always covered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    File(Ino),
    All,
}
