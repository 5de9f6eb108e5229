//! A snapshot of the node's state for the status, vip-agent and the owner of the mount.

use super::lag::Lag;
use crate::id::NodeId;
use crate::node::disk::disk_health::DiskTrouble;
use crate::node::history::relation::Relation;
use crate::node::history::relations::PeerRecord;
use crate::node::role::Role;
use crate::write::epoch::RoleEpoch;
use crate::write::space::{Growth, Shortage};
use holdfast_health::catalog::Findings;
use holdfast_health::placement::Facts;
use holdfast_proto::control as proto;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The node's state at one moment. Points in time are milliseconds of CLOCK_BOOTTIME, and docs/internals/glossary.md
/// defines the states of a log entry.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// When the view was built. It is zero before the node's first step.
    pub at_ms: u64,
    /// The random number of this start, by which the peers know it.
    pub boot: u64,
    pub role: Role,
    /// The length of the hold, which is the last part of a suspension. The PBX is frozen during it.
    pub hold_ms: u64,
    /// True if the role is suspended because the disks stall, although the lease is valid.
    pub stalled: bool,
    /// True if writes have waited so long for a commit that a probe of the PBX may fail for that reason.
    pub writes_wait: bool,
    /// The role epoch of the current active role, or of the next one.
    pub role_epoch: RoleEpoch,
    pub term: u64,
    /// The Raft id of the leader, which may be this node.
    pub leader: Option<u64>,
    /// This field and the next four are the last log index that has reached each state.
    pub sequenced: u64,
    pub durable: u64,
    pub committed: u64,
    pub applied: u64,
    pub checkpointed: u64,
    /// The first index that the log still has.
    pub first: u64,
    /// The end of the lease, or zero if this node has no lease or no active role.
    pub lease_until_ms: u64,
    /// The end of the lease of a leader that does not serve. It can still resync the node that would.
    pub idle_lease_until_ms: u64,
    /// The end of the part of the lease under which an agent without a gate may hold the VIP.
    pub ungated_lease_until_ms: u64,
    /// True if no lease in which this node took part can have left a VIP without a gate.
    pub knows_only_gated_vips: bool,
    /// This node must not add the VIP before this time, because the previous holder may still have it.
    pub vip_not_before_ms: u64,
    /// False for one election timeout after the start, during which no leader gives this node the role.
    pub has_settled: bool,
    /// True from a start after an unclean shutdown until this node has caught up or is elected.
    pub unclean_start: bool,
    /// True while this node commits without a quorum, after `holdfast recover --alone`.
    pub alone: bool,
    /// The node on which `holdfast recover --alone` was run, until this replica has recorded that the quorum is back.
    pub survivor: Option<u64>,
    /// True if this node is alone and a peer has caught up. The driver then calls `Shared::end_recovery`.
    pub has_second_replica: bool,
    /// True while this store is empty and no file system may be created without an operator's confirmation.
    pub awaits_bootstrap: bool,
    /// The peer that must show an empty store before this node helps to create a file system.
    pub awaited_for_bootstrap: Option<NodeId>,
    /// When this node took part in an election that the durable logs alone decided. Received entries may be missing.
    pub durable_alone_ms: Option<u64>,
    /// When this node took part in an election after both it and a peer had crashed.
    pub crashed_together_ms: Option<u64>,
    pub peers: BTreeMap<u64, PeerView>,
    /// The fingerprint of each peer's known store; see `StoreIds::fingerprints`.
    pub stores: BTreeMap<u64, u64>,
    /// On a follower, how far its log is behind the leader's.
    pub lag: Lag,
    /// The peers that are behind the retained log.
    pub left_behind: Vec<u64>,
    /// The reason why this node cannot serve, if it has halted.
    pub halted: Option<String>,
    /// True if this node has left the cluster after a fatal disk error, or because its store is obsolete. It sends
    /// nothing more to its peers.
    pub out: bool,
    pub disk: Option<DiskTrouble>,
    /// True if this node, or the standby with more space, has no room for more data.
    pub full: bool,
    pub failover: Option<Failover>,
    /// The step and the target of the running switchover, as text.
    pub handover: Option<String>,
    /// False if the free disk space is known to be below the reserve.
    pub has_room: bool,
    /// How far applying is behind the log.
    pub unapplied: Lag,
    /// The bytes that this node and the standby with more space can still store before changes are refused.
    pub room: u64,
    /// The lowest floor that this node, or the standby with more space, has fallen below.
    pub shortage: Shortage,
    /// The floor of the class `logs`, fitted to the smallest volume.
    pub logs_floor: u64,
    /// True if kept versions must give up their space.
    pub must_release_versions: bool,
    pub growth: Growth,
    /// What counts against this node in its present role.
    pub findings: Findings,
    /// The facts on which this node decides where the PBX runs, or on which it has decided the running switchover. A
    /// follower reports what it knows. It is `None` once the node has left the cluster.
    pub placement: Option<Arc<Facts>>,
}

impl View {
    /// Returns the newest `holdfast pbx stop` that a connected peer obeys, or 0.
    pub fn stop_of_peers(&self) -> u64 {
        self.peers
            .values()
            .filter(|peer| peer.up)
            .map(|peer| peer.stop_order)
            .max()
            .unwrap_or(0)
    }

    /// Returns the role as the control protocol reports it.
    pub fn reported_role(&self) -> proto::Role {
        match self.role {
            Role::Promoting { .. } => proto::Role::Promoting,
            Role::Active { .. } => proto::Role::Active,
            Role::Suspended { .. } => proto::Role::Suspended,
            Role::Lost { .. } => proto::Role::Lost,
            Role::HandOver { .. } => proto::Role::Handover,
            Role::None if self.halted.is_some() => proto::Role::Halted,
            Role::None if self.at_ms == 0 => proto::Role::Starting,
            Role::None if self.leader.is_none() => proto::Role::Candidate,
            Role::None if self.unclean_start || self.lag.is_far() => proto::Role::CatchingUp,
            Role::None => proto::Role::Standby,
        }
    }

    /// Returns the active node if it is this one, and otherwise the known leader. `own` is this node's id.
    pub fn active(&self, own: NodeId) -> Option<NodeId> {
        self.role.accepts().then_some(own).or(self.leader.map(NodeId))
    }
}

/// What the view shows about one peer.
#[derive(Clone, Debug, Default)]
pub struct PeerView {
    /// True while this node's connection to the peer is up.
    pub up: bool,
    /// How often this node has connected to the peer.
    pub connections: u64,
    /// Why there is no connection, and since when, in CLOCK_BOOTTIME.
    pub down: Option<(String, u64)>,
    /// When the peer's last state message arrived.
    pub heard_ms: u64,
    /// Set if this node leads and its entries do not reach the peer.
    pub stall: Option<crate::raft::core::Stall>,
    pub last_index: u64,
    /// See `AgentFacts::stop_order`.
    pub stop_order: u64,
    pub eligible: bool,
    /// True if the peer has not caught up after an unclean shutdown.
    pub unclean_start: bool,
    /// How many entries the peer had confirmed as durable but lacked after a restart, and the CLOCK_BOOTTIME at which
    /// that was detected.
    pub forgot: Option<(u64, u64)>,
    /// True if the peer has a different store than before, or `other_history` is set. This field and the next two only
    /// repeat `Lineage::relation` and the peer's store id.
    pub strange: bool,
    /// True if the peer has a different file system than this node, or `has_forked` is set.
    pub other_history: bool,
    /// True if the peer and this node have committed different entries at one index, or used one term differently.
    pub has_forked: bool,
    /// True once a handshake has arrived from the peer.
    pub has_handshake: bool,
    /// True if its last handshake showed a file system.
    pub has_data: bool,
    /// The histories whose nodes must stand down, according to the peer's last handshake.
    pub succeeds: Arc<[u64]>,
}

impl PeerView {
    /// Sets the fields that describe the peer's store.
    pub(in crate::node) fn show(&mut self, record: &PeerRecord, has_new_store: bool) {
        self.other_history = record.relation.is_lasting_conflict();
        self.strange = has_new_store || self.other_history;
        self.has_forked = record.relation == Relation::Forked;
    }
}

/// The times of the steps of this node's last promotion, in milliseconds of CLOCK_BOOTTIME. Zero means that a step has
/// not happened yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failover {
    pub term: u64,
    /// When the previous leader stopped serving, or was last heard.
    pub began_ms: u64,
    /// When this node began to campaign, or received the handover.
    pub detected_ms: u64,
    /// When this node had the lease and began to mount.
    pub lease_ms: u64,
    pub mounted_ms: u64,
    pub vip_ms: u64,
    /// When the units of the PBX were healthy.
    pub units_ms: u64,
    pub first_write_ms: u64,
    /// The Raft id of the node that handed the role over.
    pub from: Option<u64>,
    /// The reason that the previous active node gave for its handover. It is `planned` if an operator requested it.
    pub given_away: Option<String>,
    /// True if the previous active node's vip-agent reported that its daemon had exited.
    pub after_exit: bool,
    /// True if the previous active node has reported `began_ms`, the end of its service.
    pub is_begin_reported: bool,
    /// True if another node won the election and passed the leadership on without serving.
    pub is_relayed: bool,
    /// The facts on which the previous leader decided for this node, or else those on which this node did.
    pub facts: Option<Arc<Facts>>,
    /// The node got its first VIP and units later, so their start is no step of this promotion.
    pub precedes_pbx: bool,
}

impl Failover {
    /// Returns the term in which the previous active node was replaced.
    pub fn election_term(&self) -> u64 {
        self.term.saturating_sub(self.is_relayed.into())
    }
}
