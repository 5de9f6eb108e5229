//! Finds *unshared* writes. When two sides with different data meet, these are the writes that only the losing side
//! has. An operator can save them before its store is emptied (docs/internals/adr/0044-one-history.md).
//!
//! The search compares the two ancestries, which list the range of entries in each section of a term. Where the
//! ancestries or the log do not reach back far enough, the store is assumed to have such writes.

use super::relation::Relation;
use super::relations::{Heard, PeerRecord};
use super::service::Period;
use holdfast_storage::disk::Disk;
use holdfast_storage::error::LogError;
use holdfast_storage::log::LogReader;
use holdfast_storage::log::effects::{Effect, Entry};
use holdfast_storage::meta::record::Inode;
use holdfast_storage::store::ancestry::{Ancestry, Span};
use holdfast_storage::types::{LogIndex, Time};

/// The number of entries in one read of the log.
const ENTRIES_PER_READ: u64 = 60;

/// The part of this node's log that a peer lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Unshared {
    /// The last entry that both are known to have.
    after: u64,
    /// The last entry of this node's log.
    last: u64,
    /// No unshared write is older than this. It is zero if that is unknown.
    since_ms: u64,
}

impl Unshared {
    /// `recovered_at` is the last entry before this store's forced recovery, or zero. `separated_ms` is the time of the
    /// last change before that recovery.
    pub(super) fn new(
        own: &Ancestry,
        record: &PeerRecord,
        theirs: &Heard,
        recovered_at: u64,
        separated_ms: u64,
    ) -> Self {
        let last = own.tip().map_or(0, |tip| tip.last.0);
        let mut after = last_shared(own, &theirs.ancestry).unwrap_or(recovered_at);
        // The spans do not show where a fork inside a section begins, so the whole section counts as unshared.
        if record.proof.is_some() || (record.relation == Relation::Forked && after >= last) {
            let inside = record.proof.map_or(after, |proof| proof.index.min(after));
            let section = own.0.iter().rfind(|span| span.first.0 <= inside);
            after = section.map_or(0, |span| span.first.0);
        }
        let known = [separated_ms, theirs.separated_ms].into_iter().filter(|ms| *ms != 0);
        Self {
            after,
            last,
            since_ms: known.min().unwrap_or(0),
        }
    }

    /// Returns the period of the writes in this part, or `None` if it has none. A zero in the period means unknown.
    pub(super) fn writes<D: Disk>(self, log: &LogReader<D>) -> Result<Option<Period>, LogError> {
        let (first, end) = (log.first_index().0, self.last.min(log.last_index().0) + 1);
        let starts = || Vec::from_iter(((self.after + 1).max(first)..end).step_by(ENTRIES_PER_READ as usize));
        let times_from = |start: u64| write_times(log, start, end.min(start + ENTRIES_PER_READ));
        // Search from both ends, so that the entries between the first and the last write need not be read.
        let earliest = starts()
            .into_iter()
            .find_map(|at| times_from(at).map(|all| all.first().copied()).transpose());
        let latest = starts()
            .into_iter()
            .rev()
            .find_map(|at| times_from(at).map(|all| all.last().copied()).transpose());
        let (earliest, until_ms) = (earliest.transpose()?, latest.transpose()?.unwrap_or(0));
        // If the log no longer has the first unshared entries, they may have been writes.
        let is_trimmed = self.after + 1 < first;
        let from_ms = if is_trimmed { Some(self.since_ms) } else { earliest };
        Ok(from_ms.map(|from_ms| Period { from_ms, until_ms }))
    }
}

/// Returns the times of the writes in these entries. Every write sets the change time of an inode.
fn write_times<D: Disk>(log: &LogReader<D>, from: u64, end: u64) -> Result<Vec<u64>, LogError> {
    let entries = log.read_outlines(LogIndex(from), LogIndex(end), usize::MAX)?;
    let decoded = entries
        .iter()
        .filter_map(|entry| Entry::decode(entry.index, &entry.data).ok());
    // A key that starts with `i` is an inode's record (see the table in `holdfast_storage::meta::key`).
    let time_of = |effect: Effect| match effect {
        Effect::Put { key, value } if key.first() == Some(&b'i') => Some(unix_ms(Inode::decode(&value).ok()?.ctime)),
        _ => None,
    };
    let latest_of = |entry: Entry| entry.effects.into_iter().filter_map(time_of).max();
    Ok(decoded.filter_map(latest_of).collect())
}

/// Converts a time to Unix milliseconds. A time before 1970 gives zero.
pub(super) fn unix_ms(time: Time) -> u64 {
    u64::try_from(time.secs).map_or(0, |secs| secs.saturating_mul(1000) + u64::from(time.nanos / 1_000_000))
}

/// Returns the last entry that both have, or `None` if their records do not overlap.
fn last_shared(own: &Ancestry, theirs: &Ancestry) -> Option<u64> {
    let oldest = theirs.0.first()?.first;
    let mut shared = None;
    for span in own.0.iter().filter(|span| span.last >= oldest) {
        let is_same_section = |other: &&Span| {
            let is_known = span.section != 0 && other.section != 0;
            other.term == span.term && (!is_known || (other.section, other.first) == (span.section, span.first))
        };
        let Some(other) = theirs.0.iter().rfind(is_same_section) else {
            return Some(shared.unwrap_or(0));
        };
        if span.fingerprint != 0 && other.section != 0 && span.fingerprint != other.fingerprint {
            return Some(span.first.0);
        }
        shared = Some(span.last.min(other.last).0);
        if span.last > other.last {
            break;
        }
    }
    shared
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::history::relation::tests::ancestry;

    #[test]
    fn the_shared_entries_end_at_the_first_difference() {
        let theirs = ancestry(&[(2, 41, 60, 5), (3, 61, 90, 6), (5, 91, 99, 0)]);
        let shared = |own: &[_]| last_shared(&ancestry(own), &theirs);
        assert_eq!(shared(&[(1, 1, 40, 4), (2, 41, 50, 5)]), Some(50), "a prefix");
        assert_eq!(shared(&[(2, 41, 70, 5), (5, 91, 95, 0)]), Some(60), "a longer term");
        assert_eq!(
            shared(&[(2, 41, 60, 5), (3, 61, 70, 9)]),
            Some(61),
            "another use of a term"
        );
        assert_eq!(shared(&[(2, 41, 55, 5), (4, 56, 70, 9)]), Some(55), "another term");
        assert_eq!(shared(&[(1, 1, 50, 4)]), Some(0), "nothing in common");
        assert_eq!(shared(&[(1, 1, 40, 4)]), None, "their record starts later");
    }
}
