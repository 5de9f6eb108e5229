//! Decides what to do with the record of a procedure whose process has ended. It does no I/O.
//!
//! When a procedure ends, its id is stored on a quorum as its *end*. A restored disk can bring back the record of a
//! procedure that has ended, and only the other nodes can then tell.
//!
//! 1. A record whose end is known is dropped. It is neither continued nor undone.
//! 2. Only a quorum can tell that there is no such end, so without a quorum the record waits.
//! 3. `setup`, `join` and `leave` do not wait, and neither does the undo of a migration, which starts the old PBX.

use holdfast_health::status::End;

/// What a node could learn about the last procedure of one kind that has ended on it.
pub struct KnownEnd {
    pub end: Option<End>,
    /// Why no quorum could be asked, or `None` if a quorum has answered.
    pub no_quorum: Option<String>,
}

/// What a kind of procedure may do while no quorum can be asked.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum WithoutQuorum {
    Continue,
    Undo,
    Wait,
}

/// The decision about a record. Each string says why no quorum could be asked.
#[derive(Debug, PartialEq)]
pub(super) enum Takeover {
    Drop,
    Continue,
    Undo(String),
    Wait(String),
}

/// Applies the rules above to the procedure with this id. `is_committed` is true after its point of no return.
pub(super) fn decide(id: u64, known: KnownEnd, without_quorum: WithoutQuorum, is_committed: bool) -> Takeover {
    match (known.no_quorum, without_quorum) {
        _ if known.end.is_some_and(|end| end.covers(id)) => Takeover::Drop,
        (None, _) | (_, WithoutQuorum::Continue) => Takeover::Continue,
        (Some(why), WithoutQuorum::Undo) if !is_committed => Takeover::Undo(why),
        (Some(why), _) => Takeover::Wait(why),
    }
}
