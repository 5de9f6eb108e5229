//! Why a replica could not be compared or repaired.

use holdfast_storage::apply::{BEHIND, REDOING};
use holdfast_storage::types::{Ino, LogIndex};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum IntegrityError {
    #[error("no node is active, so the replicas cannot be compared")]
    NoActiveNode,
    #[error("this node lost the active role during the check")]
    RoleLost,
    #[error("the check was cancelled")]
    Cancelled,
    #[error("this node has halted and no longer writes to its disk")]
    Halted,
    #[error("this node applies no changes at present; its disk may be full")]
    Stalled,
    #[error("its role or the term has changed, or it has halted")]
    RoleChanged,
    #[error("it does not answer")]
    NoAnswer,
    #[error("it gave no answer for log entry {index} within {seconds} s")]
    NoAnswerFor { index: LogIndex, seconds: u64 },
    #[error("it is not connected to the active node")]
    Disconnected,
    #[error("it is not a member of the cluster")]
    NotAMember,
    #[error("it is still replaying its log after a restart or a resync")]
    Redoing,
    #[error("it is too far behind to answer")]
    Behind,
    #[error("no reachable node has an intact replica of the block, or the block keeps changing")]
    NoIntactReplica,
    #[error("the disk returned other data than was written: replace the disk")]
    WriteLost,
    #[error("no two nodes agree, so the correct data is unknown")]
    NoAgreement,
    #[error(
        "the replica of {names} is untrusted, so the correct data is unknown (see \"Divergent replica\" in troubleshooting.md)"
    )]
    Untrusted { names: String },
    #[error("it is the divergent replica and it is active: run `holdfast switchover`, then repair again")]
    ActiveIsDivergent,
    #[error("no peer supplied block {number} of inode {ino}; it may have changed during the repair")]
    BlockNotSupplied { ino: Ino, number: u64 },
    #[error("no peer supplied a metadata value; it may have changed during the repair")]
    ValueNotSupplied,
    /// The message of a peer, the transport, the log or the store. No decision depends on its text.
    #[error("{0}")]
    Reported(String),
    /// An error that concerns another node, or that another node will read.
    #[error("{name}: {error}")]
    On { name: String, error: Box<Self> },
}

impl IntegrityError {
    /// Classifies a replica's answer to a check. The stream protocol carries it as text, and these two texts are fixed.
    pub(super) fn from_answer(text: String) -> Self {
        match text.as_str() {
            REDOING => Self::Redoing,
            BEHIND => Self::Behind,
            _ => Self::Reported(text),
        }
    }

    /// True if the replica will be able to answer a later question.
    pub(super) fn is_temporary(&self) -> bool {
        matches!(self, Self::Redoing | Self::Behind)
    }

    /// Adds the name of the node that this error concerns.
    #[must_use]
    pub fn on(self, name: String) -> Self {
        let error = Box::new(self);
        Self::On { name, error }
    }
}
