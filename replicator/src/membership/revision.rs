//! Decides how a change of the membership spreads. Each change gets a higher revision, and a node adopts the highest
//! revision that it finds in its peers' status. Nodes with an empty store are the exception: their revision counts for
//! less.

use super::{Snapshot, is_empty};
use crate::NodeId;
use holdfast_proto::control::change_request::Change;
use holdfast_proto::control::{Member, Members, NodeStatus};

/// No series of real changes comes near this revision.
pub const REVISION_MAX: u64 = 1 << 32;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("the peer reports revision {0}, which is invalid")]
    InvalidRevision(u64),
    #[error("the peer's configuration has other nodes: {0}")]
    OtherNodes(String),
    #[error("no node is named {0:?} in the configuration file")]
    UnknownNode(String),
    #[error(
        "{third} has not adopted the addresses that {own} has (revision {revision}), so it may take another machine for the node to be resynced. Run `holdfast status` on {third} to see why"
    )]
    NotAdopted { third: String, own: String, revision: u64 },
}

/// Why a peer's membership is adopted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Adoption {
    /// The peer's membership has a higher revision.
    Later,
    /// This node's store is empty and the peer is in service, so its addresses count whatever their revision.
    Serving,
}

/// Whether a peer has adopted a change that was made on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spread {
    NotYet,
    Adopted,
    /// The peer has another change with the same revision.
    Conflict,
}

impl Snapshot {
    /// Returns why this node should adopt the membership in a peer's status, or `None` if it should not.
    ///
    /// Normally the higher revision wins. A node with an empty store, however, may have a configuration that was
    /// changed apart from the cluster:
    ///
    /// - If this node is empty, it adopts the addresses of a peer that is in service, whatever their revision.
    /// - If only the peer is empty, this node adopts nothing but the peer's own move, and only while the cluster serves
    ///   without that peer.
    pub fn adoption(&self, from: NodeId, status: &NodeStatus) -> Option<Adoption> {
        let theirs = status.members.as_ref()?;
        let later = (theirs.revision > self.members.revision).then_some(Adoption::Later);
        let serving = || later.or_else(|| self.differs_for_other_nodes(theirs).then_some(Adoption::Serving));
        match (self.is_empty(), is_empty(status)) {
            (false, true) => later.filter(|_| self.has_only_moved(from, theirs) && self.serves_without(from)),
            // `holdfast recover` may have been run on the peer by mistake, so the third node must not contradict it.
            (true, false) if status.recovering => serving().filter(|_| self.is_undisputed(from, status)),
            (true, false) if !status.leader.is_empty() => serving(),
            _ => later,
        }
    }

    /// Returns true if this node must send its status to the peer unasked, because the peer still has an earlier
    /// address for it. Such a peer cannot ask this node, and the third node may have lost its data before it passed the
    /// move on.
    pub fn must_announce_to(&self, status: &NodeStatus) -> bool {
        let at = self.id.0 as usize - 1;
        let is_outdated = |theirs: &Members| {
            theirs.revision < self.members.revision && theirs.nodes.get(at) != self.members.nodes.get(at)
        };
        status.members.as_ref().is_some_and(is_outdated)
    }

    /// Returns true if a status that node `from` has sent unasked, from the address `source`, may be treated like an
    /// answer. The sender is not at its configured address and could be a retired machine, so it may change nothing but
    /// its own address.
    pub fn accepts_announcement(&self, from: NodeId, source: &str, status: &NodeStatus) -> bool {
        let is_allowed = |theirs: &Members| {
            let mut rows = (1..).map(NodeId).zip(&theirs.nodes);
            self.has_only_moved(from, theirs) && rows.any(|(node, row)| node == from && row.address == source)
        };
        from != self.id && status.members.as_ref().is_some_and(is_allowed)
    }

    /// Returns true if `theirs` differs from this node's membership at most in where `peer` listens.
    fn has_only_moved(&self, peer: NodeId, theirs: &Members) -> bool {
        let is_allowed = |((node, ours), theirs): ((NodeId, &Member), &Member)| {
            if node == peer {
                !ours.removed && !theirs.removed
            } else {
                ours == theirs
            }
        };
        theirs.nodes.len() == self.members.nodes.len() && self.nodes().zip(&theirs.nodes).all(is_allowed)
    }

    /// Returns true if another node than `peer` is active, and no machine is connected as `peer`.
    fn serves_without(&self, peer: NodeId) -> bool {
        self.active.is_some_and(|active| active != peer) && !self.is_connected(peer)
    }

    /// True if the third node is known to be silent, to be empty, or to have the same file system as `from`.
    fn is_undisputed(&self, from: NodeId, status: &NodeStatus) -> bool {
        let agrees = |other: &NodeStatus| other.applied == 0 || other.history == status.history;
        let mut others = self.peers.iter().filter(|(node, _)| **node != from);
        others.all(|(_, peer)| peer.is_silent || peer.status.as_ref().is_some_and(agrees))
    }

    /// Returns true if `theirs` differs from this node's membership for some other node. This node's own row is
    /// ignored, because a node knows its own address best.
    fn differs_for_other_nodes(&self, theirs: &Members) -> bool {
        let mut rows = self.nodes().zip(&theirs.nodes);
        rows.any(|((node, ours), theirs)| ours != theirs && node != self.id)
    }

    /// True if this node is empty and must adopt the source's addresses before it is resynced.
    pub fn must_adopt_before_resync(&self, source: NodeId) -> bool {
        let theirs = self.answer(source).and_then(|status| status.members.as_ref());
        self.is_empty() && theirs.is_some_and(|theirs| self.differs_for_other_nodes(theirs))
    }

    /// Checks that this node may be the source of a resync. The third node must have the same membership. Otherwise the
    /// two could take different machines for the receiver.
    pub fn permits_resync(&self, receiver: NodeId) -> Result<(), MembershipError> {
        let is_third = |node: NodeId, member: &Member| node != self.id && node != receiver && !member.removed;
        let mut nodes = self.nodes();
        match nodes.find(|(node, member)| is_third(*node, member) && !self.agrees(*node)) {
            Some((_, third)) if !self.is_recovering => Err(MembershipError::NotAdopted {
                third: third.name.clone(),
                own: self.members.nodes[self.id.0 as usize - 1].name.clone(),
                revision: self.members.revision,
            }),
            _ => Ok(()),
        }
    }

    /// Returns true if this peer's membership is no obstacle to a resync. A peer with conflicting data does not count.
    /// Nor does one that was never heard and is unreachable, because it adopts the membership before it takes part.
    fn agrees(&self, node: NodeId) -> bool {
        let peer = self.peers.get(&node);
        if peer.is_some_and(|peer| peer.is_foreign) {
            return true;
        }
        match peer.and_then(|peer| peer.status.as_ref()) {
            Some(status) => status
                .members
                .as_ref()
                .is_some_and(|theirs| theirs.nodes == self.members.nodes),
            None => !self.is_connected(node),
        }
    }

    /// Returns the highest valid revision that this node or a peer has.
    pub fn newest_revision(&self) -> u64 {
        let peers = self.peers.values();
        let theirs = peers.filter_map(|peer| Some(peer.status.as_ref()?.members.as_ref()?.revision));
        let valid = theirs.filter(|revision| *revision < REVISION_MAX);
        valid.fold(self.members.revision, u64::max)
    }
}

/// Returns the membership of node `own` after it has adopted a peer's. The caller reads `ours` again just before it
/// replaces the file, so the revisions are compared again here.
pub fn adopted(ours: &Members, own: NodeId, theirs: &Members, why: Adoption) -> Result<Members, MembershipError> {
    let is_later = theirs.revision > ours.revision;
    if !is_later && why == Adoption::Later {
        return Ok(ours.clone());
    }
    if theirs.revision >= REVISION_MAX {
        return Err(MembershipError::InvalidRevision(theirs.revision));
    }
    let names = |members: &Members| members.nodes.iter().map(|node| node.name.clone()).collect::<Vec<_>>();
    if names(ours) != names(theirs) {
        return Err(MembershipError::OtherNodes(names(theirs).join(", ")));
    }
    let mut members = theirs.clone();
    if !is_later {
        // Keep this node's own row, because it knows its address best. Keep its revision too, because a lower one would
        // look like a restored old file.
        let at = own.0 as usize - 1;
        members.nodes[at].clone_from(&ours.nodes[at]);
        members.revision = ours.revision;
    }
    Ok(members)
}

/// Returns the membership after an operator's change. An empty address or a port of 0 in `wanted` keeps the current
/// value. `newest` is the result of [`Snapshot::newest_revision`].
pub fn changed(ours: &Members, wanted: &Member, change: Change, newest: u64) -> Result<Members, MembershipError> {
    let mut members = ours.clone();
    members.revision = ours.revision.max(newest) + 1;
    let node = members.nodes.iter_mut().find(|node| node.name == wanted.name);
    let node = node.ok_or_else(|| MembershipError::UnknownNode(wanted.name.clone()))?;
    node.removed = change == Change::Remove;
    if !node.removed {
        if wanted.replication_port != 0 {
            node.replication_port = wanted.replication_port;
        }
        if wanted.control_port != 0 {
            node.control_port = wanted.control_port;
        }
        if !wanted.address.is_empty() {
            node.address.clone_from(&wanted.address);
        }
    }
    Ok(members)
}

/// Compares a peer's membership with the one that this node has just written.
pub fn spread(theirs: Option<&Members>, ours: &Members) -> Spread {
    match theirs {
        Some(theirs) if theirs.revision == ours.revision && theirs.nodes != ours.nodes => Spread::Conflict,
        Some(theirs) if theirs.revision >= ours.revision => Spread::Adopted,
        _ => Spread::NotYet,
    }
}
