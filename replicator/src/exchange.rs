//! The status exchange. Each node asks its peers for their status once a second, and so learns of membership changes,
//! divergent replicas and offers of a resync. This module writes and reads the fields on which those decisions depend.
//!
//! Fields that are only shown to the operator belong in the daemon.

use crate::NodeId;
use crate::integrity::{Finding, Trust};
use crate::membership::{Peer, Snapshot};
use crate::node::Shared;
use crate::node::view::View;
use holdfast_proto::control::{CopyProgress, Members, NodeStatus, Role, TrustIndexes};
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;
use holdfast_storage::types::LogIndex;

/// The pause between two requests to one peer.
pub const EVERY_MS: u64 = 1_000;

/// This node's state at one moment, from which it builds its status and judges those of its peers.
pub struct Local<'a, D: Disk, M: Meta> {
    pub id: NodeId,
    pub shared: &'a Shared<D, M>,
    pub view: &'a View,
    /// The membership in this node's configuration file.
    pub members: Members,
}

/// Returns the name of a node, or an empty string for `None` or an unknown node.
fn name_of(members: &Members, node: Option<NodeId>) -> String {
    let mut nodes = (1..).map(NodeId).zip(&members.nodes);
    let found = nodes.find(|(id, _)| Some(*id) == node);
    found.map(|(_, member)| member.name.clone()).unwrap_or_default()
}

/// Returns the status of a node that is receiving a resync.
pub fn status_during_resync(id: NodeId, members: Members, progress: CopyProgress) -> NodeStatus {
    NodeStatus {
        name: name_of(&members, Some(id)),
        id: id.0,
        role: Role::CatchingUp.into(),
        copy: Some(progress),
        members: Some(members),
        ..NodeStatus::default()
    }
}

impl<D: Disk, M: Meta> Local<'_, D, M> {
    fn peers(&self) -> impl Iterator<Item = NodeId> {
        let all = (1..=self.members.nodes.len() as u64).map(NodeId);
        all.filter(|node| *node != self.id)
    }

    fn id_of(&self, name: &str) -> Option<NodeId> {
        let mut nodes = (1..).map(NodeId).zip(&self.members.nodes);
        nodes.find(|(_, member)| member.name == name).map(|(id, _)| id)
    }

    /// Returns what this node answers to a peer.
    pub fn status(self, trust: &Trust, now_ms: u64) -> NodeStatus {
        let view = self.view;
        let source = self.shared.as_source(self.view, now_ms);
        let behind = self.peers().filter(|node| source.needs_resync(*node));
        NodeStatus {
            name: name_of(&self.members, Some(self.id)),
            id: self.id.0,
            role: view.reported_role().into(),
            leader: name_of(&self.members, view.leader.map(NodeId)),
            sequenced: view.sequenced,
            committed: view.committed,
            applied: view.applied,
            forgetful: view.unclean_start,
            needs_copy: behind.map(|node| node.0).collect(),
            odd_one_out: name_of(&self.members, trust.divergent.node),
            unheard: name_of(&self.members, trust.resynced.node),
            trust: Some(TrustIndexes {
                divergent: trust.divergent.as_of.0,
                resynced: trust.resynced.as_of.0,
                agreed: trust.agreed.0,
            }),
            recovering: self.shared.awaits_first_peer(),
            alone: view.alone,
            history: self.shared.lineage.history(),
            summary: Some(self.shared.lineage.summary()),
            members: Some(self.members),
            ..NodeStatus::default()
        }
    }

    /// Updates the relation with the peer that has this status, which says whether their stores conflict
    /// (`node::history::relation`). Returns true if this node may adopt anything from the peer.
    pub(crate) fn may_adopt(&self, from: NodeId, status: &NodeStatus) -> bool {
        let lineage = &self.shared.lineage;
        match &status.summary {
            Some(summary) => lineage.may_adopt(from.0, summary),
            // A node that is being resynced reports nothing about its store.
            None => status.copy.is_some() && !lineage.relation(from.0).is_conflict(),
        }
    }

    /// Updates the relation with a peer from its status. If their stores conflict, it removes from the status all that
    /// this node would otherwise adopt: the membership, the configuration and the orders. The daemon and the simulator
    /// call this before they use a status.
    pub fn screen(&self, from: NodeId, status: &mut NodeStatus) {
        if !self.may_adopt(from, status) {
            status.members = None;
            status.configuration_id = status.configuration_id.map(|_| 0);
            if let Some(orders) = &mut status.orders {
                *orders = Default::default();
            }
        }
    }

    /// Merges into `trust` what a peer's status reports about divergent and resynced replicas.
    pub fn hear_trust(&self, trust: &mut Trust, from: NodeId, status: &NodeStatus) {
        if !self.may_adopt(from, status) {
            return;
        }
        // The released name of the divergent replica is `odd_one_out`, and that of the resynced one is `unheard`.
        let divergent = self.id_of(&status.odd_one_out);
        let resynced = self.id_of(&status.unheard);
        let finding = |node, as_of| Finding {
            node,
            as_of: LogIndex(as_of),
        };
        let history = self.shared.lineage.history();
        // Log indexes can be compared only within one history.
        if let Some(indexes) = status.trust
            && history != 0
            && status.history == history
        {
            trust.merge(&Trust {
                divergent: finding(divergent, indexes.divergent),
                resynced: finding(resynced, indexes.resynced),
                agreed: LogIndex(indexes.agreed),
            });
        }
    }

    /// Returns what the decisions about membership need. `heard` gives a peer's last status, and whether the last
    /// request to it failed.
    pub fn membership(self, heard: impl Fn(NodeId) -> (Option<NodeStatus>, bool)) -> Snapshot {
        let view = self.view;
        let lineage = &self.shared.lineage;
        let peer = |node: NodeId| {
            let (status, is_silent) = heard(node);
            Peer {
                status,
                is_silent,
                is_connected: view.peers.get(&node.0).is_some_and(|peer| peer.up),
                is_foreign: lineage.relation(node.0).is_conflict(),
            }
        };
        Snapshot {
            id: self.id,
            history: lineage.history(),
            has_log: view.sequenced > 0,
            is_data_elsewhere: lineage.elsewhere().is_some(),
            is_recovering: self.shared.is_recovering(),
            is_out: view.out,
            has_unclean_start: view.unclean_start,
            role: view.reported_role(),
            active: view.active(self.id),
            peers: self.peers().map(|node| (node, peer(node))).collect(),
            members: self.members,
        }
    }
}
