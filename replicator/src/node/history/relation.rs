//! Compares this node's store with a peer's (docs/internals/adr/0044-one-history.md). It does no I/O.
//!
//! The resulting `Relation` alone decides whether the two nodes may share data. Raft, resyncs, the register (the values
//! that the nodes share outside the log), the membership, the trust in replicas and the status all follow it.
//!
//! A *history* identifies a file system, and a *stage* tells how far a store has come since a forced recovery. An
//! *ancestry* lists the ranges of log entries, called spans, that each term has committed.

use super::span;
use holdfast_proto::history::Stage;
use holdfast_proto::relation::Summary;
use holdfast_proto::stream::NodeState;
use holdfast_storage::store::ancestry::{Ancestry, Span};
use serde::{Deserialize, Serialize};

/// How a peer's store relates to this node's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Relation {
    /// The peer has never shown an ancestry that could be compared.
    #[default]
    Unknown,
    /// The peer has no file system.
    Empty,
    /// One log is a prefix of the other, apart from entries that are not committed.
    Compatible,
    /// One of the two serves alone, although the other has seen the quorum return. The lone one is a restored copy.
    Outdated,
    /// The two have the same file system, and each has entries that the other lacks.
    Forked,
    /// The two have different file systems, or a forced recovery lies between them.
    Unrelated,
}

impl Relation {
    /// Returns true if the two nodes must take nothing from each other.
    pub fn is_conflict(self) -> bool {
        self == Self::Outdated || self.is_lasting_conflict()
    }

    /// Returns true if an operator must empty one of the two stores to end the conflict.
    pub fn is_lasting_conflict(self) -> bool {
        matches!(self, Self::Forked | Self::Unrelated)
    }
}

/// This node's store at the last tick.
#[derive(Clone, Debug, Default)]
pub(super) struct Own {
    pub(super) id: u64,
    /// The fingerprint of the store's id.
    pub(super) store: u64,
    pub(super) history: u64,
    pub(super) stage: Stage,
    /// See `NodeState::alone`.
    pub(super) is_alone: bool,
    /// True if another history has superseded this store permanently.
    pub(super) is_obsolete: bool,
    /// The node that holds the lease, or zero.
    pub(super) leader: u64,
    /// All entries in the log, committed or not, and the entries before the log.
    pub(super) logged: Ancestry,
    /// The committed entries, and those whose changes a resync has brought.
    pub(super) committed: Ancestry,
}

impl Own {
    pub(super) fn is_empty(&self) -> bool {
        self.history == 0 && self.logged.0.is_empty()
    }

    /// Returns true if no single log can have both this store's entries and these committed ones.
    fn contradicts(&self, theirs: &Ancestry) -> bool {
        theirs.tip().is_some_and(|tip| self.committed.contradicts(&tip))
            || self.committed.tip().is_some_and(|tip| theirs.contradicts(&tip))
            || theirs.0.iter().any(|span| self.logged.has_other_use_of_term(span))
    }

    /// Returns true if both nodes follow the third, and have committed entries of the same section. Any entries in
    /// which they differed were then never committed, and that leader has replaced them.
    fn has_converged_with(&self, theirs: &Report) -> bool {
        let tips = self.committed.tip().zip(theirs.ancestry.tip());
        let is_same_section = |(own, theirs): (Span, Span)| {
            own == Span {
                last: own.last,
                ..theirs
            }
        };
        theirs.leader == self.leader
            && ![0, self.id, theirs.id].contains(&self.leader)
            && tips.is_some_and(is_same_section)
    }
}

/// What one message shows about its sender's store.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    pub(crate) id: u64,
    /// The fingerprint of the store's id, or zero if the message does not name it.
    pub(crate) store: u64,
    pub(crate) history: u64,
    /// False if the store has a log entry, or if the message does not tell.
    pub(crate) is_empty: bool,
    pub(crate) stage: Stage,
    pub(crate) is_alone: bool,
    pub(crate) leader: u64,
    /// The sender's newest committed entries.
    pub(crate) ancestry: Ancestry,
    /// The fingerprints of the stores that the sender has proven to be forked from its own.
    pub(crate) forked: Vec<u64>,
}

impl Report {
    pub(crate) fn of_summary(id: u64, summary: &Summary) -> Self {
        Self {
            id,
            store: summary.store,
            history: summary.history,
            is_empty: summary.empty,
            stage: summary.stage(),
            is_alone: summary.alone,
            leader: summary.leader,
            ancestry: Ancestry(summary.ancestry.iter().map(span::decode).collect()),
            forked: summary.forked.clone(),
        }
    }

    pub(super) fn of_state(id: u64, state: &NodeState) -> Self {
        Self {
            id,
            store: state.store,
            history: state.history,
            is_empty: state.last_index == 0 && state.history == 0,
            stage: state.stage(),
            is_alone: state.alone,
            leader: state.leader,
            ancestry: Ancestry(state.tip.iter().map(span::decode).collect()),
            forked: Vec::from_iter(state.has_forked.then_some(state.receiver_store)),
        }
    }
}

/// Returns the relation after this report. `known` is the relation with the same store before it.
pub(super) fn relate(own: &Own, theirs: &Report, known: Relation) -> Relation {
    // A store without a checkpoint knows no history until it has applied its log.
    let is_unapplied = theirs.history == 0;
    if theirs.is_empty || (is_unapplied && known == Relation::Empty) {
        return Relation::Empty;
    }
    // After a forced recovery, a peer with a log of unknown history is one of the nodes that were given up.
    let was_given_up = is_unapplied && matches!(own.stage, Stage::Waiting | Stage::Alone);
    let is_same = own.history != 0 && theirs.history == own.history;
    if own.history != 0 && !is_same && (!is_unapplied || was_given_up) {
        return Relation::Unrelated;
    }
    // A fork counts if the ancestries show it, or if either node has proven it before.
    let is_proven = known == Relation::Forked || theirs.forked.contains(&own.store);
    if (is_same && own.contradicts(&theirs.ancestry)) || (is_proven && !own.has_converged_with(theirs)) {
        return Relation::Forked;
    }
    // If one node is alone and the other has seen the quorum return, the lone one was restored from a backup.
    let is_their_copy = theirs.is_alone && own.stage == Stage::Quorum;
    let is_own_copy = own.stage == Stage::Alone && theirs.stage == Stage::Quorum;
    if is_same && (is_their_copy || is_own_copy) {
        return Relation::Outdated;
    }
    // A store that has once shown an ancestry stays `Compatible`, so that a resync notices when it shows none.
    match known == Relation::Compatible || (is_same && theirs.ancestry.tip().is_some()) {
        true => Relation::Compatible,
        false => Relation::Unknown,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use holdfast_storage::types::{LogIndex, Term};

    /// Builds an ancestry from the term, the first and last index, and the fingerprint of each span.
    pub(in crate::node::history) fn ancestry(spans: &[(u64, u64, u64, u64)]) -> Ancestry {
        let span = |&(term, first, last, fingerprint): &(u64, u64, u64, u64)| Span {
            term: Term(term),
            first: LogIndex(first),
            last: LogIndex(last),
            fingerprint,
            section: 1,
        };
        Ancestry(spans.iter().map(span).collect())
    }

    pub(in crate::node::history) fn own(spans: &[(u64, u64, u64, u64)]) -> Own {
        Own {
            id: 1,
            store: 100,
            history: 7,
            stage: Stage::Quorum,
            logged: ancestry(spans),
            committed: ancestry(spans),
            ..Own::default()
        }
    }

    pub(in crate::node::history) fn report(spans: &[(u64, u64, u64, u64)]) -> Report {
        Report {
            id: 2,
            store: 200,
            history: 7,
            stage: Stage::Quorum,
            ancestry: ancestry(spans),
            ..Report::default()
        }
    }

    #[test]
    fn both_the_longer_and_the_shorter_log_see_a_fork() {
        let short = [(1, 1, 70, 5)];
        let long = [(1, 1, 60, 5), (2, 61, 149, 6), (3, 150, 200, 7)];
        for (one, other) in [(&short[..], &long[..]), (&long, &short)] {
            assert_eq!(relate(&own(one), &report(other), Relation::Unknown), Relation::Forked);
        }
        let prefix = [(1, 1, 50, 5)];
        for (one, other) in [(&prefix[..], &long[..]), (&long, &prefix)] {
            assert_eq!(
                relate(&own(one), &report(other), Relation::Unknown),
                Relation::Compatible
            );
        }
    }

    #[test]
    fn the_proof_of_either_node_counts_until_both_follow_the_third() {
        let (mut own, mut theirs) = (own(&[(1, 1, 70, 5)]), report(&[(1, 1, 60, 5)]));
        assert_eq!(relate(&own, &theirs, Relation::Forked), Relation::Forked);
        theirs.forked = vec![999];
        assert_eq!(relate(&own, &theirs, Relation::Compatible), Relation::Compatible);
        theirs.forked = vec![own.store];
        for (leader, relation) in [(0, Relation::Forked), (2, Relation::Forked), (3, Relation::Compatible)] {
            (own.leader, theirs.leader) = (leader, leader);
            assert_eq!(relate(&own, &theirs, Relation::Compatible), relation);
        }
    }

    #[test]
    fn a_store_that_has_shown_an_ancestry_is_never_unknown_again() {
        for known in [Relation::Unknown, Relation::Compatible, Relation::Forked] {
            assert_eq!(relate(&own(&[(1, 1, 70, 5)]), &report(&[]), known), known);
        }
    }

    #[test]
    fn a_recovered_node_accepts_an_unapplied_log_only_from_a_store_that_was_empty() {
        let mut own = own(&[(1, 1, 70, 5)]);
        let unapplied = Report {
            history: 0,
            ..report(&[])
        };
        assert_eq!(relate(&own, &unapplied, Relation::Unknown), Relation::Unknown);
        own.stage = Stage::Alone;
        assert_eq!(relate(&own, &unapplied, Relation::Unknown), Relation::Unrelated);
        assert_eq!(relate(&own, &unapplied, Relation::Empty), Relation::Empty);
    }
}
