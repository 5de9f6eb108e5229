//! What the loop shows to everyone else: status, vip-agent's facts, the mount's owner. A plain snapshot.

use crate::node::disk_health::DiskTrouble;
use crate::node::lag::Lag;
use crate::node::role::Role;
use crate::write::epoch::RoleEpoch;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Clone, Debug, Default)]
pub struct View {
    pub at_ms: u64,
    pub role: Role,
    /// Of that role, or the next one.
    pub reign: RoleEpoch,
    pub term: u64,
    /// Raft id of the leader that this node follows or is.
    pub leader: Option<u64>,
    /// An election is on: no leader is known.
    pub candidate: bool,
    pub sequenced: u64,
    pub durable: u64,
    pub committed: u64,
    pub applied: u64,
    pub checkpointed: u64,
    pub first: u64,
    pub lease_until_ms: u64,
    pub vip_not_before_ms: u64,
    pub forgetful: bool,
    pub durable_alone_ms: Option<u64>,
    pub crashed_together_ms: Option<u64>,
    pub peers: BTreeMap<u64, PeerView>,
    /// With which store each peer is known, as `StoreIds::prints`.
    pub stores: BTreeMap<u64, u64>,
    /// Followers: log bytes behind the leader, and since when.
    pub lag: Lag,
    /// Peers that fell behind the retained log.
    pub left_behind: Vec<u64>,
    pub halted: Option<String>,
    /// Its disk has refused what it mustn't: it says nothing more to its peers.
    pub out: bool,
    pub disk: Option<DiskTrouble>,
    pub full: bool,
    pub failover: Option<Failover>,
    pub handover: Option<String>,
    pub waiting: usize,
    /// Its disk is above its reserve, as far as this is known.
    pub has_room: bool,
    /// Entries that this node has yet to apply.
    pub unapplied: Lag,
    /// Bytes that this node and the better standby can still take before changes are refused.
    pub room: u64,
}

#[derive(Clone, Debug, Default)]
pub struct PeerView {
    pub up: bool,
    /// Why there is no connection, and since when (CLOCK_BOOTTIME).
    pub down: Option<(String, u64)>,
    pub heard_ms: u64,
    /// This node leads, and its entries do not arrive at the peer.
    pub stall: Option<crate::raft::core::Stall>,
    pub last_index: u64,
    pub eligible: bool,
    pub forgetful: bool,
    /// It was started without so many of the entries that it had confirmed to be on its disk, at this CLOCK_BOOTTIME.
    pub forgot: Option<(u64, u64)>,
    /// Its store isn't the one that it had before.
    pub strange: bool,
    /// It holds another file system than this node.
    pub other_history: bool,
    /// The histories from which its own goes on.
    pub succeeds: Arc<[u64]>,
}

/// Moments of this node's last promotion, CLOCK_BOOTTIME in ms; 0: not yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failover {
    pub term: u64,
    pub began_ms: u64,
    pub detected_ms: u64,
    pub lease_ms: u64,
    pub mounted_ms: u64,
    pub vip_ms: u64,
    pub units_ms: u64,
    pub first_write_ms: u64,
    pub from: Option<u64>,
    /// Why the former active node gave the role away, in its words; `planned` if it was told to.
    pub given_away: Option<String>,
}
