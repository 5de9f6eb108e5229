//! The peers' last answers to status requests. `crate::peers` writes them.

use super::Shared;
use holdfast_proto::control::{self as proto, NodeStatus};
use std::collections::BTreeMap;
use std::sync::MutexGuard;

#[derive(Default)]
pub(crate) struct PeerState {
    /// Each peer's last answer, by its name.
    pub(crate) peers: BTreeMap<String, Heard>,
    /// Why a peer does not answer, by its name.
    pub(crate) silent: BTreeMap<String, String>,
}

#[derive(Clone)]
pub(crate) struct Heard {
    pub(crate) status: NodeStatus,
    /// The time of the answer, for display.
    pub(crate) unix_ms: u64,
    /// The same on CLOCK_BOOTTIME, for comparisons, because the wall clock may step.
    pub(crate) at_ms: u64,
}

impl Shared {
    pub(crate) fn peer_state(&self) -> MutexGuard<'_, PeerState> {
        self.peers.lock().expect("no panic under the lock")
    }

    /// What a peer said that answers.
    pub(crate) fn heard(&self, peer: &str) -> Option<NodeStatus> {
        let state = self.peer_state();
        let known = state.peers.get(peer).filter(|_| !state.silent.contains_key(peer));
        known.map(|heard| heard.status.clone())
    }

    pub(crate) fn silent(&self, peer: &str, why: &str) {
        self.peer_state().silent.insert(peer.to_owned(), why.to_owned());
    }

    /// After a forced recovery: this node or one that it follows is active again.
    pub(crate) fn has_recovered(&self) -> bool {
        let leader = self.view().leader.map(|id| self.name_of(id));
        let state = self.peer_state();
        let follows = leader.and_then(|name| state.peers.get(&name));
        self.is_active() || follows.is_some_and(|heard| heard.status.role() == proto::Role::Active)
    }
}
