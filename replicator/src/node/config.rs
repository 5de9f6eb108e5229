//! The settings of one node, already validated.

use crate::id::NodeId;
use crate::raft::lease::Timing;
use crate::write::space::Floors;
use holdfast_storage::log::Thresholds;
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
pub struct Config {
    pub id: NodeId,
    /// The names of all three nodes.
    pub names: BTreeMap<NodeId, String>,
    /// The interval of `Event::Tick`.
    pub tick_ms: u64,
    pub heartbeat_ticks: u32,
    pub election_ticks: u32,
    pub lease_ms: u64,
    /// How long a role stays suspended without a lease before it is held or lost.
    pub grace_ms: u64,
    /// How long the role is held after the grace period, with the PBX frozen. Zero disables the hold.
    pub hold_ms: u64,
    /// How long two nodes wait for the third after an unclean shutdown.
    pub unclean_wait_ms: u64,
    /// How long the previous holder may keep the virtual IP after its lease has expired.
    pub vip_wait_ms: u64,
    /// How long the PBX's units may take to stop, one after the other.
    pub units_stop_ms: u64,
    /// A write that takes longer counts as stalled.
    pub disk_stall_ms: u64,
    /// True if this node is ineligible until vip-agent reports.
    pub needs_agent: bool,
    pub has_vip: bool,
    /// True if this node has priority 0. Other priorities can change, and come with `AgentFacts`.
    pub never_serves: bool,
    /// True if a record outside the store says that the cluster has had a file system.
    pub was_member: bool,
    /// Seeds the election timeouts, and tells the starts of this node apart.
    pub seed: u64,
    /// The amounts of free space below which snapshots, logs and new recordings give way.
    pub floors: Floors,
    pub limits: Limits,
    /// True if the driver wants `Action::Observe`.
    pub observe: bool,
}

/// Thresholds that depend on the size of the machine. The simulator scales them down to its small disks.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Above this many queued bytes, the apply worker reads entries back from the log.
    pub apply_queue_bytes: u64,
    /// The space that is kept for writes in flight, above the level at which applying stops.
    pub in_flight_bytes: u64,
    /// The free space that a checkpoint needs for the metadata that is still in memory.
    pub checkpoint_room_bytes: u64,
    /// The number of polls between two checkpoints of an idle node.
    pub idle_checkpoint_polls: u32,
    /// Decides which writes bypass the log and go directly to their files.
    pub placement: Thresholds,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            apply_queue_bytes: 64 << 20,
            in_flight_bytes: 256 << 20,
            checkpoint_room_bytes: 16 << 20,
            idle_checkpoint_polls: 120,
            placement: Thresholds::default(),
        }
    }
}

impl Config {
    /// Returns the timers that this node announces in its handshake.
    pub fn timing(&self) -> Timing {
        Timing {
            lease_ms: self.lease_ms,
            after_lease_ms: self.vip_wait_ms,
        }
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.names.keys().copied().filter(|id| *id != self.id)
    }

    pub(super) fn vip_wait_ticks(&self) -> u64 {
        self.vip_wait_ms.div_ceil(self.tick_ms)
    }

    pub(super) fn election_ms(&self) -> u64 {
        self.tick_ms * u64::from(self.election_ticks)
    }
}
