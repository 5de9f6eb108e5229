//! Chooses the placement facts with which status and `holdfast why` explain the cluster.
//!
//! The facts are the input of `crate::placement::place`, which decides where the PBX runs. Nodes publish their own
//! view of them in their status, and the leader's view is the one that counts.

use crate::placement::Facts;
use holdfast_proto::control::Role;

use crate::status::view::{Cluster, Node};

impl<'a> Cluster<'a> {
    /// Returns the facts on which the leader decides. If the leader does not answer, it returns those of the first of
    /// these nodes that has any: a suspended node, one that still sees an active node, the one that was asked, and any
    /// other.
    pub fn placement(&self) -> Option<Facts> {
        self.placement_with_source().map(|(facts, _)| facts)
    }

    /// Returns the result of `placement`, and the node that has reported those facts.
    pub(crate) fn placement_with_source(&self) -> Option<(Facts, &Node<'a>)> {
        let facts = |node: &Node<'a>| serde_json::from_str::<Facts>(&node.status.placement).ok();
        match self.leader().filter(|node| node.reachable) {
            Some(leader) => Some((facts(leader)?, leader)),
            None => {
                let suspended = self.nodes.iter().filter(|node| node.role == Role::Suspended);
                let follows_active = |node: &&Node<'a>| facts(node).is_some_and(|known| known.holder().is_some());
                let followers = self.answering().filter(follows_active);
                // The node that was asked has no facts during its resync, so the other nodes follow it.
                let mut sources = suspended.chain(followers).chain(self.asked()).chain(self.answering());
                sources.find_map(|node| Some((facts(node)?, node)))
            }
        }
    }
}
