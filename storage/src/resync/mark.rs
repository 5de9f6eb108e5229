//! The `copying` file. It marks a store whose resync is unfinished, and holds the Raft state that must survive the
//! resync.

use crate::disk::{Disk, DiskFile, OpenHow, state_file};
use crate::error::StoreError;
use crate::types::{LogIndex, Term};

const FILE: &str = "copying";

/// The contents of the `copying` file, which preserve what the store no longer shows once a resync has begun.
///
/// `term` is the highest term that this node knew, and `vote` is its vote in that term. `history` identifies the file
/// system that it had, and is 0 if it had none. `reached` is the newest checkpoint of any source that may have sent
/// data, or `ZERO` if none has. A file written by an older release lacks the later fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Voted {
    pub(super) term: Term,
    pub(super) vote: u64,
    pub(super) history: Option<u64>,
    pub(super) given_up: GivenUp,
    pub(super) reached: LogIndex,
}

/// Which file system a resync's source has, and how recent its state is.
#[derive(Clone, Copy, Debug)]
pub struct Origin<'a> {
    pub history: u64,
    /// The histories that the source's history has replaced; see `resync::succeeds`.
    pub succeeds: &'a [u64],
    pub checkpoint: LogIndex,
}

impl Voted {
    /// Returns true if the store may be resynced from this source. `had` is the store's history before the resync, or 0
    /// if the store was empty.
    ///
    /// Once data has arrived, the old replica is partly overwritten. The resync may then also continue from a source
    /// whose forced recovery has replaced `had`. That source must be at least as recent as the data already received,
    /// because this node must not discard that data without an operator.
    pub(super) fn accepts(&self, had: u64, from: Origin<'_>) -> bool {
        let has_come = self.reached != LogIndex::ZERO;
        let goes_on = from.history != 0 && has_come && from.succeeds.contains(&had) && from.checkpoint >= self.reached;
        super::may_copy_over(had, from.history) || goes_on
    }
}

/// The store that a resync replaces. `store` is empty if it is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GivenUp {
    /// The id of the store, in hexadecimal.
    pub store: String,
    /// The term and index of the last entry in its log. The index is `ZERO` if there was none.
    pub last: (Term, LogIndex),
}

/// Returns true if the store's last resync is unfinished. Only another resync may open such a store.
pub fn is_copying<D: Disk>(disk: &D) -> Result<bool, StoreError> {
    state_file::exists(disk, FILE)
}

pub(crate) fn read<D: Disk>(disk: &D) -> Result<Voted, StoreError> {
    let file = disk
        .open(FILE, OpenHow::default())
        .map_err(StoreError::disk("opening", FILE))?;
    let mut text = [0; 256];
    let len = file.read_at(&mut text, 0).map_err(StoreError::disk("reading", FILE))?;
    let parse = || {
        let mut words = std::str::from_utf8(&text[..len]).ok()?.split_ascii_whitespace();
        Some(Voted {
            term: Term(words.next()?.parse().ok()?),
            vote: words.next()?.parse().ok()?,
            history: words.next().map(str::parse).transpose().ok()?,
            given_up: match (words.next(), words.next(), words.next()) {
                // A store id has 32 digits, so the file is corrupt.
                (Some(store), ..) if store.len() > 32 => return None,
                (Some(store), Some(term), Some(index)) => GivenUp {
                    store: store.to_owned(),
                    last: (Term(term.parse().ok()?), LogIndex(index.parse().ok()?)),
                },
                _ => GivenUp::default(),
            },
            reached: LogIndex(words.next().map_or(Ok(0), str::parse).ok()?),
        })
    };
    parse().ok_or_else(|| StoreError::Identity {
        path: FILE.into(),
        why: "the file is corrupt (it has no term and vote); empty the store directory and restart this node for a \
             full resync"
            .into(),
    })
}

/// Writes the file atomically, by renaming a temporary file.
pub(crate) fn write<D: Disk>(disk: &D, voted: &Voted) -> Result<(), StoreError> {
    let history = voted.history.map_or_else(String::new, |history| format!(" {history}"));
    let given_up = match &voted.given_up {
        GivenUp { store, .. } if store.is_empty() => String::new(),
        GivenUp { store, last } => format!(" {store} {} {} {}", last.0, last.1, voted.reached),
    };
    let text = format!("{} {}{history}{given_up}\n", voted.term, voted.vote);
    state_file::write_plain(disk, FILE, &text)
}

pub(crate) fn remove<D: Disk>(disk: &D) -> Result<(), StoreError> {
    state_file::remove(disk, FILE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_recovery_a_copy_goes_on_only_with_as_much_as_has_come() {
        let reached = |reached| Voted {
            reached: LogIndex(reached),
            ..Voted::default()
        };
        let from = |history, checkpoint| Origin {
            history,
            succeeds: &[7],
            checkpoint: LogIndex(checkpoint),
        };
        assert!(reached(0).accepts(0, from(9, 1)), "nothing was here");
        assert!(reached(50).accepts(9, from(9, 1)), "it is the same file system");
        assert!(reached(50).accepts(7, from(9, 50)));
        assert!(!reached(50).accepts(7, from(9, 49)), "an old disk was made the truth");
        assert!(!reached(0).accepts(7, from(9, 50)), "what was here is whole");
        assert!(!reached(50).accepts(8, from(9, 50)));
        assert!(!reached(50).accepts(0, from(0, 50)), "the source has nothing");
    }
}
