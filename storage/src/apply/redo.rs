//! Tracks the end of redo, which is the replay of the log from the checkpoint after a start.

use crate::types::{LogIndex, Term};

/// The extent of redo.
///
/// Entries up to `until` may already be in the store, partly and in any order, from before a crash or from a resync.
/// Their blocks may be torn until redo has passed them, so a checksum mismatch in an old block does not prove
/// corruption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Redo {
    pub until: LogIndex,
    /// The term of the last entry that was in the log at the start.
    pub last_term: Term,
    /// The index at which the last resync ended. The store may hold changes up to it, so redo never ends earlier.
    pub joined: LogIndex,
}

impl Redo {
    /// Call this for each entry before it is applied.
    ///
    /// An entry with a term above `last_term` has replaced the uncommitted end of the log. This node never applied the
    /// replaced entries, so redo can end before this index.
    pub(super) fn meet(&mut self, index: LogIndex, term: Term) {
        if term > self.last_term && index <= self.until {
            self.until = self.joined.max(LogIndex(index.0 - 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_ends_where_a_later_leader_has_replaced_the_end_of_the_log() {
        let of = |joined: u64| Redo {
            until: LogIndex(1100),
            last_term: Term(5),
            joined: LogIndex(joined),
        };
        let after = |joined: u64, met: &[(u64, u64)]| {
            let mut redo = of(joined);
            met.iter()
                .for_each(|(index, term)| redo.meet(LogIndex(*index), Term(*term)));
            redo.until.0
        };
        assert_eq!(after(0, &[(1000, 4), (1001, 5)]), 1100);
        assert_eq!(after(0, &[(1000, 5), (1001, 6), (1002, 6)]), 1000);
        assert_eq!(after(1050, &[(1001, 6)]), 1050, "a copy is whole only there");
        assert_eq!(after(0, &[(1101, 6)]), 1100);
    }
}
