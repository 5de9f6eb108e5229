//! Chooses the placement facts with which status and `holdfast why` explain the cluster.

use holdfast_placement::Facts;
use holdfast_proto::control::Role;

use crate::network::Links;
use crate::view::{Cluster, Node};

impl<'a> Cluster<'a> {
    /// Returns the facts on which the leader decides. If it does not answer, those of another node are returned: a
    /// held one, one that still follows the leader, or the one that was asked.
    pub fn placement(&self) -> Option<Facts> {
        self.placement_with_source().map(|(facts, _)| facts)
    }

    /// Returns the result of `placement`, and the node that knows it.
    pub(crate) fn placement_with_source(&self) -> Option<(Facts, &Node<'a>)> {
        let facts = |node: &Node<'a>| serde_json::from_str::<Facts>(&node.status.placement).ok();
        let (mut facts, source) = match self.leader().filter(|node| node.reachable) {
            Some(leader) => (facts(leader)?, leader),
            None => {
                let held = self.nodes.iter().filter(|node| node.role == Role::Suspended);
                let answering = self.nodes.iter().filter(|node| node.reachable);
                let follows_active = |node: &&Node<'a>| facts(node).is_some_and(|it| it.holder().is_some());
                let followers = answering.clone().filter(follows_active);
                // The node that was asked has no facts during its resync.
                let mut sources = held.chain(followers).chain(self.asked()).chain(answering);
                sources.find_map(|node| Some((facts(node)?, node)))?
            }
        };
        // A leader of release 0.3.0 does not know the links.
        for [one, other] in Links::of(self).cut_pairs() {
            if facts.are_linked(one, other) {
                facts.cut_links.push([one, other]);
            }
        }
        Some((facts, source))
    }
}
