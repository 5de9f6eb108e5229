//! Decides what becomes of a record that another process has left. This is pure.
//!
//! 1. A record whose end is known is neither continued nor undone. It may come from a restored disk.
//! 2. Only a quorum can tell that there is no such end, so without one the record waits.
//! 3. Setup, `join` and `leave` do not wait, and neither does the undo of a migration, which starts the old PBX.

use holdfast_status::internal::End;

/// What a node could learn about the last procedure of one kind that has ended on it.
pub(crate) struct KnownEnd {
    pub end: Option<End>,
    /// Why no quorum could be asked.
    pub no_quorum: Option<String>,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum WithoutQuorum {
    Continue,
    Undo,
    Wait,
}

#[derive(Debug, PartialEq)]
pub(super) enum Takeover {
    Drop,
    Continue,
    Undo(String),
    Wait(String),
}

pub(super) fn decide(id: u64, known: KnownEnd, without_quorum: WithoutQuorum, is_committed: bool) -> Takeover {
    match (known.no_quorum, without_quorum) {
        _ if known.end.is_some_and(|end| end.covers(id)) => Takeover::Drop,
        (None, _) | (_, WithoutQuorum::Continue) => Takeover::Continue,
        (Some(why), WithoutQuorum::Undo) if !is_committed => Takeover::Undo(why),
        (Some(why), _) => Takeover::Wait(why),
    }
}
