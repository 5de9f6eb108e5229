//! Decides whether nodes with empty stores may create a file system, which is called the *bootstrap*
//! (docs/internals/adr/0044-one-history.md).
//!
//! 1. They do so without a confirmation only if none of them has ever known a file system, and each has found both
//!    peers empty. A reinstalled machine looks like a new one, so the third node might have the data.
//! 2. Otherwise an operator must confirm it on one of them. The confirmation is only in that daemon's memory, so it is
//!    used once, and no copy of a disk repeats it.
//! 3. No confirmation counts while a peer that has the data is connected.
//! 4. A node normally ignores a peer that returns with a new store (see `store_ids`), but an empty store has nothing to
//!    protect. It accepts a peer's new store if that peer leads, or if both are empty and the confirmation is in force.

use crate::id::NodeId;
use crate::node::Node;
use holdfast_proto::stream::NodeState;
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;

/// Nodes that are started together have met within this time.
const START_TOGETHER_MS: u64 = 10_000;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    #[error("this node's store is not empty")]
    NotEmpty,
    #[error(
        "{0} is running and has the data. Follow \"Two nodes are lost\" in docs/troubleshooting.md there, or stop it first"
    )]
    DataElsewhere(String),
    #[error("the daemon is stopping")]
    Stopping,
}

impl<D: Disk, M: Meta> Node<D, M> {
    /// Returns the reason why no confirmation can count on this node, if there is one.
    fn bootstrap_obstacle(&self) -> Option<BootstrapError> {
        let has_data = self.peers.iter().find(|(_, peer)| peer.up && peer.has_data);
        match has_data {
            _ if self.core.last() > 0 => Some(BootstrapError::NotEmpty),
            Some((id, _)) => Some(BootstrapError::DataElsewhere(self.name(NodeId(*id)))),
            None => None,
        }
    }

    /// Returns a peer that has not shown an empty store since this node's start.
    pub(in crate::node) fn peer_that_may_have_data(&self) -> Option<NodeId> {
        let is_empty = |id: &NodeId| {
            self.peers
                .get(&id.0)
                .is_some_and(|peer| peer.has_handshake && !peer.has_data)
        };
        self.config.peers().find(|id| !is_empty(id))
    }

    /// Returns the peer whose absence alone keeps a new cluster from creating its file system.
    pub(in crate::node) fn peer_awaited_for_bootstrap(&self) -> Option<NodeId> {
        let has_quorum = self.peers.values().any(|peer| peer.up);
        let is_overdue = self.now.boot_ms >= self.started_ms + START_TOGETHER_MS;
        self.peer_that_may_have_data()
            .filter(|_| self.core.last() == 0 && has_quorum && is_overdue)
    }

    /// Records the operator's confirmation (rule 2). With `dry_run`, it only checks.
    pub(in crate::node) fn confirm_bootstrap(&mut self, dry_run: bool) -> Result<(), BootstrapError> {
        self.bootstrap_obstacle().map_or(Ok(()), Err)?;
        self.bootstrap_confirmed |= !dry_run;
        self.advertise();
        Ok(())
    }

    /// Applies rule 4 to the peer that has sent this state.
    pub(in crate::node) fn accept_store_while_empty(&mut self, from: NodeId, state: &NodeState) {
        if self.core.last() > 0 || self.own_store.history != 0 {
            return;
        }
        let is_confirmed = state.founding_confirmed || self.core.is_bootstrap_confirmed();
        let may_bootstrap = state.last_index == 0 && self.core.may_bootstrap && is_confirmed;
        if (may_bootstrap || state.leader == from.0) && self.store_ids.accept_shown_store(from.0, state.store) {
            tracing::info!(
                peer = self.name(from),
                "this node's store is empty, so it accepts this peer's new store"
            );
        }
    }

    /// Applies rules 1 and 3, and discards a confirmation that no longer counts. The node calls this at each tick, and when a
    /// peer connects.
    pub(in crate::node) fn update_bootstrap(&mut self) {
        self.core.may_bootstrap = self.core.last() == 0 && self.bootstrap_obstacle().is_none();
        self.core.peer_may_have_data = self.peer_that_may_have_data().is_some();
        self.bootstrap_confirmed &= self.core.may_bootstrap;
        self.advertise();
    }
}
