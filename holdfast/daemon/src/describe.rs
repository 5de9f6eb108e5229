//! The parts of the status that need no replica, which a node also reports during its resync.

use holdfast_config::{Config, Node, summary};
use holdfast_health::status::leadership;
use holdfast_proto::control::{ClusterStatus, NodeStatus, PeerView};

/// Describes a node that has never answered.
pub(crate) fn unheard(id: u64, node: &Node) -> PeerView {
    PeerView {
        status: Some(NodeStatus {
            name: node.name.clone(),
            id,
            ..NodeStatus::default()
        }),
        address: node.address.to_string(),
        removed: node.removed,
        ..PeerView::default()
    }
}

pub(crate) fn cluster_status(config: &Config, nodes: Vec<PeerView>) -> ClusterStatus {
    let active = leadership::active(&nodes);
    ClusterStatus {
        cluster: config.cluster.name.clone(),
        cluster_id: config.cluster.id.clone(),
        term: nodes[config.this].status.as_ref().map_or(0, |own| own.term),
        why: leadership::why(&nodes, active),
        active: active.map(|status| status.name.clone()).unwrap_or_default(),
        vip: config
            .vip
            .as_ref()
            .map(|vip| format!("{}/{}", vip.address, vip.prefix))
            .unwrap_or_default(),
        additional_vips: summary::additional_vips(config),
        asked: config.cluster.nodes[config.this].name.clone(),
        needs_agent: config.vip.is_some() || !config.units.is_empty(),
        nodes,
    }
}

pub(crate) fn resident_bytes() -> u64 {
    let sizes = procfs::process::Process::myself().and_then(|process| process.statm());
    sizes.map_or(0, |pages| pages.resident * procfs::page_size())
}
