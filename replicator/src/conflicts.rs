//! Lists what status must report about stores that disagree. The daemon turns each conflict into a problem, and the
//! simulated operator acts on them.
//!
//! After a forced recovery or the restore of a machine, two *sides* may have different data. One side continues.
//! Acknowledged writes that only the other side has are *stranded*. See docs/adr/0044-one-history.md.

use crate::NodeId;
use crate::exchange::Local;
use crate::node::relation::Relation;
use crate::node::service::Period;
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// The side of the named node has superseded this store permanently.
    Obsolete(String),
    /// This node was recovered to serve alone, and it is not yet decided which side continues.
    Undecided,
    /// The peer has the same file system, but each of the two has entries that the other lacks.
    Forked(NodeId),
    /// The peer has another file system.
    Unrelated(NodeId),
    /// The peer has another store than the one that this node knows.
    StoreChanged(NodeId),
    /// `holder` is on the losing side, and has writes that `winner` lacks. A zero in the period means unknown.
    Stranded {
        holder: NodeId,
        winner: NodeId,
        period: Period,
    },
    /// The machine that was this node until it was replaced or removed has writes that this side lacks.
    StrandedOnFormer(NodeId, Period),
}

impl<D: Disk, M: Meta> Local<'_, D, M> {
    /// Returns the conflicts that this node reports. `answers` returns whether a peer's status is available. A peer
    /// that answers reports its own stranded writes; otherwise this node reports them.
    #[doc(hidden)]
    pub fn conflicts(&self, now_ms: u64, answers: impl Fn(NodeId) -> bool) -> Vec<Conflict> {
        let lineage = &self.shared.lineage;
        let mut found = Vec::from_iter(lineage.outlived().map(|by| Conflict::Obsolete(by.to_owned())));
        found.extend((self.view.alone && lineage.has_rival(now_ms)).then_some(Conflict::Undecided));
        let mut own_stranded = None;
        for (peer, member) in (1..)
            .map(NodeId)
            .zip(&self.members.nodes)
            .filter(|(id, _)| *id != self.id)
        {
            let record = lineage.record(peer.0);
            let stranded = |holder, winner| move |period| Conflict::Stranded { holder, winner, period };
            own_stranded = own_stranded.or(record.own_stranded.map(stranded(self.id, peer)));
            let on_former = lineage.stranded_on_former(peer.0, now_ms);
            found.extend(on_former.map(|period| Conflict::StrandedOnFormer(peer, period)));
            if member.removed {
                continue;
            }
            found.extend(
                record
                    .their_stranded
                    .filter(|_| !answers(peer))
                    .map(stranded(peer, self.id)),
            );
            found.extend(match record.relation {
                _ if lineage.outlived().is_some() => None,
                Relation::Forked => Some(Conflict::Forked(peer)),
                Relation::Unrelated => Some(Conflict::Unrelated(peer)),
                _ => (self
                    .view
                    .peers
                    .get(&peer.0)
                    .filter(|view| view.strange && !view.other_history))
                .map(|_| Conflict::StoreChanged(peer)),
            });
        }
        found.extend(own_stranded);
        found
    }
}
