//! Keeps a resync from overwriting committed entries that its source lacks.
//!
//! A store's *ancestry* records which term each committed entry has, as *spans* of consecutive entries. It shows
//! whether one replica has all entries of another. Two logs have *forked* if they have different entries at one index.
//! See rule 2 in docs/internals/adr/0044-one-history.md.

use super::ResyncError;
use crate::node::relation::Relation;
use crate::node::span::decode;
use crate::raft::fingerprints::Fingerprints;
use holdfast_proto::copy::Begun;
use holdfast_storage::store::ancestry::{Ancestry, Containment};

/// Returns the last index of each span. The entries' hashes are compared at these indexes, because the last entry that
/// two logs share by index and term ends a span in one of them.
pub(super) fn span_ends(ancestry: &Ancestry) -> Vec<u64> {
    ancestry.0.iter().map(|span| span.last.0).collect()
}

/// Returns the ancestry that the source has sent.
pub(super) fn of_source(begun: &Begun) -> Ancestry {
    Ancestry(begun.ancestry.iter().map(decode).collect())
}

/// Checks that a replica with this history and ancestry loses no committed entry by a resync from the source that has
/// answered with `begun`.
///
/// If the ancestries cannot show that, the source must lead a quorum of three voters, and must not be known to have
/// forked.
pub(super) fn check(history: u64, own: &Ancestry, begun: &Begun, relation: Relation) -> Result<(), ResyncError> {
    if history != begun.history {
        // The store is empty, or an operator has replaced its history.
        return Ok(());
    }
    match of_source(begun).contains(own) {
        Containment::All => Ok(()),
        Containment::LacksSome => Err(ResyncError::SourceLacksEntries),
        Containment::Unknown if relation == Relation::Forked => Err(ResyncError::SourceLacksEntries),
        Containment::Unknown if begun.has_quorum() => Ok(()),
        Containment::Unknown => Err(ResyncError::UnknownAncestry),
    }
}

/// Checks that the source has not forked from this replica's log, whose entries may be committed without its knowledge.
/// Raft guarantees that a leader has all committed entries only if no term was used twice, and restored machines can
/// use a term again.
pub(super) fn check_log(history: u64, logged: &Fingerprints, begun: &Begun) -> Result<(), ResyncError> {
    let mut spans = begun.ancestry.iter().map(decode);
    let has_forked = spans.any(|span| logged.ancestry.has_other_use_of_term(&span))
        || begun.hashes.iter().any(|theirs| logged.differ_at(theirs));
    if history == begun.history && has_forked {
        return Err(ResyncError::SourceLacksEntries);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use holdfast_proto::history as proto;
    use holdfast_storage::log::effects::{Effect, Entry};
    use holdfast_storage::types::{LogIndex, Term};

    #[test]
    fn a_source_that_differs_inside_a_section_is_refused() {
        let log_with = |value: &'static [u8]| {
            let (term, key, value) = (Term(1), Bytes::from_static(b"k"), Bytes::from_static(value));
            let effects = vec![Effect::Put { key, value }];
            let mut log = Fingerprints::default();
            for (index, data) in [(1, Bytes::new()), (2, Entry { term, effects }.encode())] {
                log.ancestry.append(LogIndex(index), term, &data);
                log.hashes.append(LogIndex(index), &data);
            }
            log
        };
        let own = log_with(b"own");
        let from = |source: Fingerprints| Begun {
            history: 7,
            hashes: Vec::from_iter(
                span_ends(&own.ancestry)
                    .into_iter()
                    .filter_map(|index| source.hash_at(index)),
            ),
            ..Begun::default()
        };
        assert_eq!(check_log(7, &own, &from(log_with(b"own"))), Ok(()));
        assert_eq!(
            check_log(7, &own, &from(log_with(b"other"))),
            Err(ResyncError::SourceLacksEntries)
        );
    }

    #[test]
    fn only_a_quorum_is_trusted_where_the_ancestry_is_unknown() {
        let span = |term, first, last| proto::Span {
            term,
            first,
            last,
            fingerprint: 0,
            section: 0,
        };
        let own = Ancestry(vec![decode(&span(2, 50, 50))]);
        let from = |spans: &[proto::Span], has_quorum| Begun {
            history: 7,
            ancestry: spans.to_vec(),
            has_quorum: Some(has_quorum),
            ..Begun::default()
        };
        let (covers, later, forked) = ([span(2, 40, 90)], [span(3, 60, 90)], [span(3, 50, 90)]);
        let lacks_entries = Err(ResyncError::SourceLacksEntries);
        assert_eq!(check(7, &own, &from(&later, true), Relation::Forked), lacks_entries);
        let check = |history, own: &Ancestry, begun: &Begun| check(history, own, begun, Relation::Unknown);
        assert_eq!(check(7, &own, &from(&covers, false)), Ok(()));
        assert_eq!(check(7, &own, &from(&later, true)), Ok(()));
        assert_eq!(check(0, &Ancestry::default(), &from(&later, false)), Ok(()));
        assert_eq!(check(7, &own, &from(&later, false)), Err(ResyncError::UnknownAncestry));
        assert_eq!(check(7, &own, &from(&forked, true)), lacks_entries);
    }
}
