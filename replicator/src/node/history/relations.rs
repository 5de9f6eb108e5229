//! Keeps the `Relation` with each peer, together with the store that it concerns. A relation ends when either store is
//! replaced. This module does no I/O; `lineage_files` stores the table.
//!
//! *Unshared* writes are those that only the losing side of a conflict has (see `unshared`).

use super::relation::{Own, Relation, Report, relate};
use super::service::Period;
use holdfast_proto::history::EntryHash;
use holdfast_proto::relation::{StrandedWrites, Summary};
use holdfast_storage::store::ancestry::Ancestry;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What is stored about one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerRecord {
    /// The fingerprint of the peer's store id, or zero if it is not known.
    pub(crate) store: u64,
    pub(crate) relation: Relation,
    /// This node's hash of an entry for which the peer has reported another.
    #[serde(with = "proof")]
    pub(crate) proof: Option<EntryHash>,
    /// The period of this store's writes that the peer lacks. It is set while this node is on the losing side.
    #[serde(rename = "own_stranded")]
    pub(crate) own_unshared: Option<Period>,
    /// The period of the peer's writes that this store lacks, as the peer has reported it.
    #[serde(rename = "their_stranded")]
    pub(crate) their_unshared: Option<Period>,
}

/// What a peer has reported since this node started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Heard {
    /// True if its side holds the lease.
    pub(super) serves: bool,
    /// Its newest committed entries.
    pub(super) ancestry: Ancestry,
    /// See `Service::separated_ms`.
    pub(super) separated_ms: u64,
}

/// What this node knows about each peer's store, by Raft id. Only `records` is stored on disk.
#[derive(Debug, Default)]
pub(super) struct Relations {
    pub(super) records: BTreeMap<u64, PeerRecord>,
    pub(super) heard: BTreeMap<u64, Heard>,
}

impl Relations {
    pub(super) fn of(&self, peer: u64) -> PeerRecord {
        self.records.get(&peer).copied().unwrap_or_default()
    }

    /// Updates the relation with the sender of a report, and returns it.
    pub(super) fn hear(&mut self, own: &Own, theirs: &Report) -> Relation {
        let mut record = self.of(theirs.id);
        if theirs.store != 0 && theirs.store != record.store {
            // The peer has a new store, so the old record ends. If no store was known, the record stays: a proof that
            // the peer gave before it named its store still holds.
            if record.store != 0 {
                record = PeerRecord::default();
                self.heard.remove(&theirs.id);
            }
            record.store = theirs.store;
        }
        let relation = relate(own, theirs, record.relation);
        // The details of a conflict end with it. Only an obsolete store keeps its unshared writes.
        if !relation.is_conflict() {
            record = PeerRecord {
                store: record.store,
                own_unshared: record.own_unshared.filter(|_| own.is_obsolete),
                ..PeerRecord::default()
            };
        }
        self.records.insert(theirs.id, PeerRecord { relation, ..record });
        self.heard.entry(theirs.id).or_default().serves = ![0, own.id].contains(&theirs.leader);
        relation
    }

    /// Does what `hear` does, and also records the details that only a summary has.
    pub(super) fn hear_summary(&mut self, own: &Own, id: u64, summary: &Summary) -> Relation {
        let report = Report::of_summary(id, summary);
        let relation = self.hear(own, &report);
        let heard = self.heard.entry(id).or_default();
        heard.ancestry = report.ancestry;
        heard.separated_ms = summary.service.as_ref().map_or(0, |service| service.separated_ms);
        let unshared = summary.stranded.iter().find(|writes| writes.store == own.store);
        let period = unshared
            .and_then(|writes| writes.period)
            .filter(|_| relation.is_conflict());
        self.records.entry(id).or_default().their_unshared = period.map(Period::from);
        relation
    }

    /// Records a fork that a message or a resync has proven. A proof against a store that is empty or unrelated by now
    /// comes from a delayed message of the store before it.
    pub(super) fn prove_fork(&mut self, peer: u64, proof: Option<EntryHash>) {
        let record = self.records.entry(peer).or_default();
        if !matches!(record.relation, Relation::Empty | Relation::Unrelated) {
            (record.relation, record.proof) = (Relation::Forked, proof.or(record.proof));
        }
    }

    /// Returns the stores that have forked from this node's.
    pub(super) fn forked(&self) -> Vec<u64> {
        let forked = self
            .records
            .values()
            .filter(|record| record.relation == Relation::Forked);
        forked.map(|record| record.store).collect()
    }

    /// Returns this store's unshared writes for each peer that lacks some.
    pub(super) fn unshared(&self) -> Vec<StrandedWrites> {
        let unshared_of = |record: &PeerRecord| {
            Some(StrandedWrites {
                store: record.store,
                period: Some(record.own_unshared?.into()),
            })
        };
        self.records.values().filter_map(unshared_of).collect()
    }
}

/// Stores a proof as its index, term and hash.
mod proof {
    use holdfast_proto::history::EntryHash;
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

    pub(super) fn serialize<S: Serializer>(proof: &Option<EntryHash>, to: S) -> Result<S::Ok, S::Error> {
        proof.map(|hash| (hash.index, hash.term, hash.hash)).serialize(to)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Option<EntryHash>, D::Error> {
        Ok(Option::deserialize(from)?.map(|(index, term, hash)| EntryHash { index, term, hash }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::history::relation::tests::{own, report};

    #[test]
    fn a_fork_lasts_until_the_peer_has_another_store() {
        let (own, theirs) = (own(&[(1, 1, 70, 5)]), report(&[(1, 1, 70, 5)]));
        let mut relations = Relations::default();
        assert_eq!(relations.hear(&own, &theirs), Relation::Compatible);
        relations.prove_fork(2, None);
        assert_eq!(relations.hear(&own, &theirs), Relation::Forked);
        let unnamed = Report {
            store: 0,
            ..theirs.clone()
        };
        assert_eq!(relations.hear(&own, &unnamed), Relation::Forked);
        assert_eq!(relations.forked(), [200]);
        let resynced = Report { store: 201, ..theirs };
        assert_eq!(relations.hear(&own, &resynced), Relation::Compatible);
    }

    #[test]
    fn a_delayed_proof_does_not_shut_out_an_emptied_store() {
        let mut relations = Relations::default();
        let emptied = Report {
            history: 0,
            is_empty: true,
            ..report(&[])
        };
        relations.hear(&own(&[(1, 1, 70, 5)]), &emptied);
        relations.prove_fork(2, None);
        assert_eq!(relations.of(2).relation, Relation::Empty);
    }
}
