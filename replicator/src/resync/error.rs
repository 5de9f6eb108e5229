//! Why a resync does not begin or continue. Each of these is temporary from the receiver's point of view.

use crate::NodeId;
use holdfast_storage::error::{LogError, chain};
use holdfast_storage::store::size::Size;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResyncError {
    #[error("it is not the active node, or its lease has expired")]
    NotActive,
    #[error(
        "`holdfast recover` was run on it, but another running node has the earlier file system. An empty node cannot decide which is correct: stop the wrong one"
    )]
    DisputedRecovery,
    #[error(
        "its replica is divergent, so it cannot be the source. Make the third node active once it is up to date (`holdfast switchover`). If the third node's disk is lost, `holdfast recover` on the divergent node declares its data correct"
    )]
    DivergentSource,
    #[error("it sees no need for a resync: the node can catch up from the log, or has not connected yet")]
    NotNeeded,
    #[error("its log no longer reaches back to its last checkpoint")]
    LogTrimmed,
    #[error("no quorum confirmed the end of the resync")]
    NoQuorum,
    #[error("the active node changed during the resync")]
    RoleChanged,
    #[error("it is stopping")]
    Stopping,
    #[error("the request has too many ranges, or a range that no file can have")]
    InvalidRanges,
    #[error(
        "it has another file system than this node; they were created at different times. This node's data is not overwritten (see \"Resync a node\" in operations.md)"
    )]
    OtherHistory,
    #[error("it has other node addresses than this node, which adopts them first")]
    OtherMembership,
    #[error("its answer is incomplete or does not match the request")]
    BadAnswer,
    #[error(
        "the store's disk has {} MiB free, and the resync needs at least {}. Check that the right volume is mounted. If it is, enlarge it or remove files on the active node",
        .free >> 20,
        more(*.missing)
    )]
    DiskFull { free: u64, missing: Size },
    /// The message of a peer, the transport, the log or the store. No decision depends on its text.
    #[error("{0}")]
    Reported(String),
    #[error(
        "it lacks changes that this node has, and that may have been acknowledged. This node's data is not overwritten"
    )]
    SourceLacksEntries,
    #[error("it cannot show that it has all changes that this node has committed. This node's data is not overwritten")]
    UnknownAncestry,
    #[error("its metadata database is corrupt, so the resync could not finish. This node's data is not overwritten")]
    CorruptSource,
    #[error("it is not healthy, and corrupt metadata is repaired only while both other nodes are")]
    UnhealthyPeer,
}

/// Describes an amount of space that is missing.
fn more(missing: Size) -> String {
    let mib = missing.bytes.div_ceil(1 << 20);
    match missing.files {
        0 => format!("{mib} MiB more"),
        files if mib == 0 => format!("{files} more inodes"),
        files => format!("{mib} MiB and {files} inodes more"),
    }
}

impl From<LogError> for ResyncError {
    fn from(error: LogError) -> Self {
        Self::Reported(chain(&error))
    }
}

/// An error and the node that it concerns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub node: NodeId,
    pub error: ResyncError,
}
