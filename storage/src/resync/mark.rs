//! The mark of a store that is being copied, and what Raft must not forget meanwhile.

use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::StoreError;
use crate::types::{LogIndex, Term};
use std::io::ErrorKind;

const FILE: &str = "copying";
const NEW: &str = "copying.new";

/// The highest term that this node knew, and whom it gave its vote to in it; which file system it had, 0: none; and which
/// store, with the last entry of its log. What is stored doesn't say that any more as soon as the copy has begun. `reached`: the newest checkpoint of a source of which
/// something may have come, `ZERO`: none. A mark of an older release ends sooner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Voted {
    pub(super) term: Term,
    pub(super) vote: u64,
    pub(super) history: Option<u64>,
    pub(super) given_up: GivenUp,
    pub(super) reached: LogIndex,
}

/// Whose file system a source has, and how new it is.
#[derive(Clone, Copy, Debug)]
pub struct Origin<'a> {
    pub history: u64,
    /// As `copy::succeeds`.
    pub succeeds: &'a [u64],
    pub checkpoint: LogIndex,
}

impl Voted {
    /// `had`: the history of what was here before, 0: nothing was. Half of that has been written over as soon as something has come, so the copy may go on
    /// with what was made the truth since; but not with less than what has come: whether that is to be given up isn't for this node to decide.
    pub(super) fn accepts(&self, had: u64, from: Origin<'_>) -> bool {
        let has_come = self.reached != LogIndex::ZERO;
        let goes_on = from.history != 0 && has_come && from.succeeds.contains(&had) && from.checkpoint >= self.reached;
        super::may_copy_over(had, from.history) || goes_on
    }
}

/// What a copy takes the place of. Empty: it isn't known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GivenUp {
    /// Id of the store, in hex.
    pub store: String,
    /// The last entry of its log; `ZERO`: none.
    pub last: (Term, LogIndex),
}

/// Nothing but a copy may go on with this store: the last one isn't complete.
pub fn is_copying<D: Disk>(disk: &D) -> Result<bool, StoreError> {
    match disk.open(FILE, OpenHow::default()) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(StoreError::disk("opening", FILE)(error)),
    }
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
                // More digits than an id has: it isn't one.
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

/// By rename: it is there as a whole or not at all.
pub(crate) fn write<D: Disk>(disk: &D, voted: &Voted) -> Result<(), StoreError> {
    let how = OpenHow {
        create: true,
        direct: false,
    };
    let file = disk.open(NEW, how).map_err(StoreError::disk("making", NEW))?;
    file.set_len(0).map_err(StoreError::disk("emptying", NEW))?;
    let history = voted.history.map_or_else(String::new, |history| format!(" {history}"));
    let given_up = match &voted.given_up {
        GivenUp { store, .. } if store.is_empty() => String::new(),
        GivenUp { store, last } => format!(" {store} {} {} {}", last.0, last.1, voted.reached),
    };
    let text = format!("{} {}{history}{given_up}\n", voted.term, voted.vote);
    file.write_at(text.as_bytes(), 0)
        .map_err(StoreError::disk("writing", NEW))?;
    file.sync_data().map_err(StoreError::disk("syncing", NEW))?;
    disk.rename(NEW, FILE).map_err(StoreError::disk("renaming", NEW))?;
    disk.sync_dir("")
        .map_err(StoreError::disk("syncing", "the store directory"))
}

pub(super) fn remove<D: Disk>(disk: &D) -> Result<(), StoreError> {
    crate::disk::state_file::remove(disk, FILE)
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
