//! This node's settings, its identity in the cluster and the handle of its replica. The only state that `LocalNode`
//! owns is the number of running drills.
//!
//! There are three views of the configuration:
//! - `config` is the one with which the replica was started.
//! - `running()` adds the VIP and the units that the daemon has adopted since then.
//! - `live.current().config` also has the settings that the daemon reloads, such as the peers' addresses.
//!
//! A node's id is its position in `cluster.nodes` plus one.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use holdfast_config::{Config, Node};
use holdfast_proto::control::NodeStatus;
use holdfast_replicator::exchange::Local;
use holdfast_replicator::node::role::Role;
use holdfast_replicator::node::view::View;
use holdfast_replicator::write::space::Floors;
use holdfast_replicator::{Handle, NodeId};
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::meta::rocks::Rocks;

use crate::node::live::Live;

pub struct LocalNode {
    /// The configuration when the replica was started. `live` has the settings that can change later.
    pub config: Arc<Config>,
    pub live: Arc<Live>,
    pub handle: Handle,
    /// The MAC address of this server's first network card. It is empty if there is none.
    pub mac_address: String,
    /// The number of drills that this node is conducting. A drill is a failover that `holdfast drill` causes as a test.
    pub drills: AtomicUsize,
}

impl LocalNode {
    /// Returns the configuration with the VIP and the units that are in effect. That is `config`, unless the daemon has
    /// started without either and has *adopted* them from the file later, as it does during a migration.
    pub fn running(&self) -> Arc<Config> {
        self.live.adopted().unwrap_or_else(|| self.config.clone())
    }

    pub fn needs_agent(&self) -> bool {
        let config = self.running();
        config.vip.is_some() || !config.units.is_empty()
    }

    /// Filters a status that a peer has sent, and updates the *relation*: how the peer's store relates to this node's.
    /// If the two conflict, it clears the membership, the id of the peer's configuration and the operator's orders in
    /// that status, so that this node does not adopt them.
    pub fn screen(&self, from: NodeId, status: &mut NodeStatus) {
        self.for_exchange(&self.view()).screen(from, status);
    }

    /// Returns the names of all nodes that were not removed.
    pub fn members(&self) -> Vec<String> {
        let current = self.live.current();
        let members = current.config.cluster.nodes.iter().filter(|node| !node.removed);
        members.map(|node| node.name.clone()).collect()
    }

    /// Returns the names of the nodes that may run the PBX: the members with a priority above 0, or only this node
    /// while it serves alone.
    pub fn servers(&self) -> Vec<String> {
        if self.view().alone {
            return vec![self.node().name.clone()];
        }
        let config = &self.live.current().config;
        let nodes = config.cluster.nodes.iter().zip(config.priorities.of_nodes);
        nodes
            .filter(|(node, priority)| !node.removed && *priority > 0)
            .map(|(node, _)| node.name.clone())
            .collect()
    }

    pub fn node(&self) -> &Node {
        &self.config.cluster.nodes[self.config.this]
    }

    /// Returns the other two nodes, even if they were removed, with the addresses that they had at the start.
    pub fn others(&self) -> impl Iterator<Item = &Node> {
        self.config.cluster.nodes.iter().filter(|node| *node != self.node())
    }

    pub fn id(&self) -> NodeId {
        NodeId(self.config.this as u64 + 1)
    }

    pub fn id_of(&self, name: &str) -> Option<NodeId> {
        let mut nodes = (1..).map(NodeId).zip(&self.config.cluster.nodes);
        nodes.find(|(_, node)| node.name == name).map(|(id, _)| id)
    }

    /// Returns the names of these nodes in alphabetical order.
    pub fn names_of(&self, nodes: &[NodeId]) -> Vec<String> {
        let mut names: Vec<_> = nodes.iter().map(|node| self.name_of(node.0)).collect();
        names.sort();
        names
    }

    /// Formats each group of nodes as their joined names, such as `n1+n3`.
    pub fn group_names(&self, groups: &[Vec<NodeId>]) -> Vec<String> {
        groups.iter().map(|nodes| self.names_of(nodes).join("+")).collect()
    }

    /// Returns the name of the node with this id, or an empty string if there is no such node.
    pub fn name_of(&self, id: u64) -> String {
        let node = usize::try_from(id)
            .ok()
            .and_then(|id| self.config.cluster.nodes.get(id.checked_sub(1)?));
        node.map_or_else(String::new, |node| node.name.clone())
    }

    pub fn view(&self) -> Arc<View> {
        self.handle.view().latest()
    }

    /// Returns the state of this node that the status exchange with the peers needs.
    pub fn for_exchange<'a>(&'a self, view: &'a View) -> Local<'a, RealDisk, Rocks> {
        Local {
            id: self.id(),
            shared: self.handle.shared(),
            view,
            members: self.live.current().members(),
        }
    }

    pub fn is_active(&self) -> bool {
        matches!(self.view().role, Role::Active { .. })
    }

    /// Returns the name of the active node, as far as this node knows.
    pub fn active(&self) -> Option<String> {
        self.view().active(self.id()).map(|id| self.name_of(id.0))
    }
}

pub fn floors(config: &Config) -> Floors {
    Floors {
        snapshots_bytes: config.floors.snapshots_bytes,
        logs_bytes: config.floors.logs_bytes,
        recordings_bytes: config.floors.recordings_bytes,
    }
}
