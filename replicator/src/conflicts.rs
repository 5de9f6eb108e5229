//! Lists what status must report about stores that disagree. The daemon turns each conflict into a problem, and the
//! simulated operator acts on them.
//!
//! After a forced recovery or the restore of a machine, two *sides* may have different data. One side continues.
//! Acknowledged writes that only the other side has are *unshared*. See docs/internals/adr/0044-one-history.md.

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
    Unshared {
        holder: NodeId,
        winner: NodeId,
        period: Period,
    },
    /// The machine that was this node until it was replaced or removed has writes that this side lacks.
    UnsharedOnFormer(NodeId, Period),
}

impl<D: Disk, M: Meta> Local<'_, D, M> {
    /// Returns the conflicts that this node reports. `answers` returns whether a peer's status is available. A peer
    /// that answers reports its own unshared writes; otherwise this node reports them.
    pub fn conflicts(&self, now_ms: u64, answers: impl Fn(NodeId) -> bool) -> Vec<Conflict> {
        let lineage = &self.shared.lineage;
        let mut found = Vec::new();
        if let Some(by) = lineage.outlived() {
            found.push(Conflict::Obsolete(by.to_owned()));
        }
        if self.view.alone && lineage.has_rival() {
            found.push(Conflict::Undecided);
        }
        let mut own_unshared = None;
        for (peer, member) in (1..)
            .map(NodeId)
            .zip(&self.members.nodes)
            .filter(|(id, _)| *id != self.id)
        {
            let record = lineage.record(peer.0);
            if own_unshared.is_none()
                && let Some(period) = record.own_unshared
            {
                own_unshared = Some(Conflict::Unshared {
                    holder: self.id,
                    winner: peer,
                    period,
                });
            }
            if let Some(period) = lineage.unshared_on_former(peer.0, now_ms) {
                found.push(Conflict::UnsharedOnFormer(peer, period));
            }
            if member.removed {
                continue;
            }
            if let Some(period) = record.their_unshared
                && !answers(peer)
            {
                found.push(Conflict::Unshared {
                    holder: peer,
                    winner: self.id,
                    period,
                });
            }
            if lineage.outlived().is_some() {
                continue;
            }
            let peer_view = self.view.peers.get(&peer.0);
            let has_new_store = peer_view.is_some_and(|view| view.strange && !view.other_history);
            match record.relation {
                Relation::Forked => found.push(Conflict::Forked(peer)),
                Relation::Unrelated => found.push(Conflict::Unrelated(peer)),
                _ if has_new_store => found.push(Conflict::StoreChanged(peer)),
                _ => {}
            }
        }
        found.extend(own_unshared);
        found
    }
}
