//! The decisions about *membership*, which is the nodes' addresses and whether a node was removed. They are: which
//! change an operator may make, which revision the change gets, and when a node adopts a peer's membership.
//!
//! The membership is in each node's configuration file, not in the log
//! (docs/internals/adr/0017-addresses-and-certificates.md). Everything here is a function of a [`Snapshot`] of what one
//! node knows. Nothing reads a file, a clock or a socket.

mod change;
mod revision;

pub use change::{ChangeRefusal, Hindrance};
pub use revision::{Adoption, MembershipError, REVISION_MAX, Spread, adopted, changed, spread};

use crate::NodeId;
use holdfast_proto::control::{Member, Members, NodeStatus};
use std::collections::BTreeMap;

/// What a node knows about itself and its peers at one moment.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub id: NodeId,
    /// The membership in this node's configuration file.
    pub members: Members,
    /// The history of this node's file system, or 0 if its store is empty.
    pub history: u64,
    /// True if the log has entries. After a crash, the history may be unknown until they are applied again.
    pub has_log: bool,
    /// True if the store is empty and another node is known to have the data.
    pub is_data_elsewhere: bool,
    /// True after `holdfast recover`, until there is a quorum again.
    pub is_recovering: bool,
    /// True if the disk has failed, so that this node no longer listens to its peers.
    pub is_out: bool,
    /// True while this node does not vote after an unclean shutdown.
    pub has_unclean_start: bool,
    pub role: holdfast_proto::control::Role,
    pub active: Option<NodeId>,
    pub peers: BTreeMap<NodeId, Peer>,
}

/// What a node knows about one peer.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// The peer's last status, however old.
    pub status: Option<NodeStatus>,
    /// True if the last request for the peer's status failed.
    pub is_silent: bool,
    /// True if the replication stream reaches the peer, whether or not its control port answers.
    pub is_connected: bool,
    /// True if the peer's data conflicts with this node's. Such a peer's membership says nothing about this cluster.
    pub is_foreign: bool,
}

/// Returns true if the node with this status has no data, or is being resynced.
fn is_empty(status: &NodeStatus) -> bool {
    status.applied == 0 && status.sequenced == 0
}

impl Snapshot {
    fn nodes(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        (1..).map(NodeId).zip(&self.members.nodes)
    }

    /// Returns the status of a peer, if it has answered the last request.
    fn answer(&self, node: NodeId) -> Option<&NodeStatus> {
        self.peers.get(&node).filter(|peer| !peer.is_silent)?.status.as_ref()
    }

    /// Returns the statuses of all peers that answer and were not removed.
    fn answers(&self) -> impl Iterator<Item = (NodeId, &NodeStatus)> {
        let members = self.nodes().filter(|(_, member)| !member.removed);
        members.filter_map(|(node, _)| Some((node, self.answer(node)?)))
    }

    /// Returns true if this node's store has no data.
    fn is_empty(&self) -> bool {
        self.history == 0 && !self.has_log
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.is_connected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::control::Role;
    use holdfast_proto::control::change_request::Change;

    const N2: NodeId = NodeId(2);
    const N3: NodeId = NodeId(3);

    fn members(revision: u64, third: &str) -> Members {
        let member = |(name, address): (&str, &str)| Member {
            name: name.into(),
            address: address.into(),
            ..Member::default()
        };
        let nodes = [("n1", "10.0.0.1"), ("n2", "10.0.0.2"), ("n3", third)]
            .map(member)
            .into();
        Members { revision, nodes }
    }

    fn status(members: Members) -> NodeStatus {
        NodeStatus {
            role: Role::Standby.into(),
            leader: "n1".into(),
            applied: 9,
            history: 7,
            members: Some(members),
            ..NodeStatus::default()
        }
    }

    /// The active node n1 of a healthy cluster.
    fn healthy() -> Snapshot {
        let peer = Peer {
            status: Some(status(members(5, "10.0.0.3"))),
            is_silent: false,
            is_connected: true,
            is_foreign: false,
        };
        Snapshot {
            id: NodeId(1),
            members: members(5, "10.0.0.3"),
            history: 7,
            has_log: true,
            is_data_elsewhere: false,
            is_recovering: false,
            is_out: false,
            has_unclean_start: false,
            role: Role::Active,
            active: Some(NodeId(1)),
            peers: [(N2, peer.clone()), (N3, peer)].into(),
        }
    }

    fn without(mut known: Snapshot, node: NodeId) -> Snapshot {
        let peer = known.peers.get_mut(&node).unwrap();
        (peer.is_silent, peer.is_connected) = (true, false);
        known
    }

    #[test]
    fn a_change_must_not_cut_off_what_is_in_use() {
        use Change::{Move, Remove, Replace};
        use ChangeRefusal::*;
        let (known, degraded) = (healthy(), without(healthy(), N3));
        assert_eq!(known.permits("n3", Move, false), Ok(()));
        assert!(matches!(known.permits("n1", Move, false), Err(MovesActive(_))));
        assert!(matches!(known.permits("n3", Remove, false), Err(StillAnswers(_))));
        assert!(matches!(known.permits("n4", Move, false), Err(UnknownNode { .. })));
        assert_eq!(degraded.permits("n3", Replace, false), Ok(()));
        assert!(matches!(degraded.permits("n2", Move, false), Err(NeedsBoth { .. })));
        let alone = without(degraded, N2);
        assert!(matches!(alone.permits("n3", Replace, false), Err(OtherSilent { .. })));
    }

    #[test]
    fn a_later_revision_is_adopted_unless_an_empty_store_reports_it() {
        let (mut known, mut later) = (healthy(), status(members(6, "10.0.0.9")));
        assert_eq!(known.adoption(N2, &later), Some(Adoption::Later));
        later.applied = 0;
        assert_eq!(known.adoption(N2, &later), None);
        let earlier = status(members(4, "10.0.0.9"));
        assert_eq!(known.adoption(N2, &earlier), None);
        known.history = 0;
        assert_eq!(
            known.adoption(N2, &earlier),
            None,
            "it has crashed before its first checkpoint"
        );
        known.has_log = false;
        assert_eq!(known.adoption(N2, &earlier), Some(Adoption::Serving));
        let taken = adopted(&known.members, known.id, &members(4, "10.0.0.9"), Adoption::Serving);
        assert_eq!(taken, Ok(members(5, "10.0.0.9")), "the revision never falls");
    }

    #[test]
    fn a_node_may_announce_only_its_own_move_and_only_from_there() {
        let (known, moved) = (healthy(), status(members(6, "10.0.0.9")));
        assert!(known.accepts_announcement(N3, "10.0.0.9", &moved));
        assert!(!known.accepts_announcement(N3, "10.0.0.3", &moved));
        assert!(!known.accepts_announcement(N2, "10.0.0.2", &moved));
        let mut removed = healthy();
        removed.members.nodes[2].removed = true;
        assert!(!removed.accepts_announcement(N3, "10.0.0.9", &moved));

        let third = Snapshot {
            id: N3,
            members: members(6, "10.0.0.9"),
            ..healthy()
        };
        assert!(third.must_announce_to(&status(known.members)) && !third.must_announce_to(&moved));
    }

    #[test]
    fn an_empty_node_can_move_only_itself_and_only_while_the_cluster_serves_without_it() {
        let moved = NodeStatus {
            applied: 0,
            ..status(members(6, "10.0.0.9"))
        };
        let mut known = without(healthy(), N3);
        assert_eq!(known.adoption(N3, &moved), Some(Adoption::Later));
        assert_eq!(healthy().adoption(N3, &moved), None, "another machine is connected");
        assert_eq!(without(healthy(), N2).adoption(N2, &moved), None);
        known.active = None;
        assert_eq!(known.adoption(N3, &moved), None);
    }

    #[test]
    fn a_resync_waits_until_the_third_node_has_the_same_addresses() {
        let mut known = healthy();
        assert_eq!(known.permits_resync(N3), Ok(()));
        known.members = members(6, "10.0.0.9");
        assert!(known.permits_resync(N3).is_err());
    }

    #[test]
    fn a_concurrent_change_is_not_taken_for_this_one() {
        let ours = members(5, "10.0.0.3");
        let of = |revision, third| spread(Some(&members(revision, third)), &ours);
        assert_eq!(spread(None, &ours), Spread::NotYet);
        assert_eq!(of(4, "10.0.0.3"), Spread::NotYet);
        assert_eq!(of(5, "10.0.0.3"), Spread::Adopted);
        assert_eq!(of(6, "10.0.0.9"), Spread::Adopted);
        assert_eq!(of(5, "10.0.0.9"), Spread::Conflict);
    }
}
