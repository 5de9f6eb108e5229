//! Collects what this node tells its peers about itself. `NodeState` in `stream.proto` describes each value.
//!
//! The values of a state message come from three places:
//!
//! 1. `Node::advertise` gives the Raft core every value that comes from the node's state. No other code of the node
//!    touches those fields of the core, which a test in tests/tests/layers.rs checks.
//! 2. The core adds what it knows itself, and sends the message (`send_state` in `raft::core::output`). That is the end
//!    of its log and the hash of that entry, the stored and applied indexes, the leader, the number of this start, an
//!    unclean shutdown, whether it serves alone, the receiver's lag and its report about the third node.
//! 3. `Node::advertise_stores` adds what this node knows about the stores, which differs for each receiver.
//!
//! A handshake does not pass through the core. It takes this node's history and store state from `Lineage`, which
//! `Node::update_store_state` keeps current.

use super::Node;
use super::history::relation::Relation;
use super::history::relations::PeerRecord;
use crate::raft::core::{DEFAULT_PRIORITY, PlacementFacts};
use holdfast_proto::stream::NodeState;
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;

impl<D: Disk, M: Meta> Node<D, M> {
    /// Passes the values that this node reports about itself to the core. Call it after changing any state that it
    /// reads, and before the core is used again, because the core's election rules read some of these values too.
    ///
    /// It measures nothing and reads nothing that another thread changes. An additional call therefore has no effect.
    pub(super) fn advertise(&mut self) {
        self.core.placement = PlacementFacts {
            // `on_agent` stores each report about vip-agent and the operator's orders.
            priority: Some(self.priority()),
            stop_order: self.agent.stop_order,
            // `observe_nodes` collects the findings at each tick, while this node leads without the role, and when it
            // withdraws.
            findings: self.observed.own,
            // `update_room` computes this from each measurement of the free space.
            space: self.own_space,
        };
        // This flag travels in the heartbeats, not in the state message.
        let needs_ungated_lease = self.agent.vip_ungated && !self.config.never_serves;
        self.core.set_vip_ungated(needs_ungated_lease);

        // `step_role` records a suspension in each round, and `update_stall` records a stalled disk at each tick.
        self.core.suspended = self.suspended_in_last_round;
        self.core.disk_stalled = self.stall.is_disk_stalled;

        // `update_store_state` reads these at each tick. `on_probe` adds the history of a file system that has just
        // begun.
        self.core.history = self.own_store.history;
        self.core.stage = self.own_store.stage;
        self.core.tip = self.own_store.tip;

        // `confirm_bootstrap` sets this for an operator, and `update_bootstrap` clears it.
        self.core.bootstrap_confirmed = self.bootstrap_confirmed;
    }

    /// Fills in the fields of a state message that concern the stores. `record` is this node's record of the receiver.
    pub(super) fn advertise_stores(&self, receiver: u64, record: &PeerRecord, state: &mut NodeState) {
        state.store = self.shared.lineage.store();
        state.receiver_store = record.store;
        state.third_store = self.store_ids.vouches(receiver);
        state.has_forked = record.relation == Relation::Forked;
        // A peer with a shorter log cannot compare this node's last entry.
        state.hash = record.proof.or(state.hash);
    }

    /// Returns this node's priority, which is 0 only if it never serves.
    pub(super) fn priority(&self) -> u32 {
        if self.config.never_serves {
            0
        } else {
            self.agent.priority.max(DEFAULT_PRIORITY)
        }
    }
}
