//! The state machine of one node: consensus, the active role, switchovers and the admission of requests.
//!
//! [`Node::step`] takes the time and one event, and returns actions for a driver to carry out. The daemon's driver is
//! `runtime::driver`; the simulator has another. A node has no clock, channel or socket, and leaves the disk to the
//! [`worker`]s, so that a slow disk cannot delay the renewal of the lease.
//!
//! A driver feeds all events that are ready and then starts a round with [`Event::ROUND`], so that one write and one
//! sync serve all of them.
//!
//! This file has the state. The methods of `Node` are spread over the submodules, by subject:
//!
//! - The main loop is in the files of this directory: `event`, `tick`, `round`, `peers`, `start` and `stop`.
//!   `advertise` collects what this node tells its peers, and [`role`] has the states of the active role.
//! - `disk` tracks the health and the free space of the disks.
//! - `history` keeps out peers with other data.
//! - `status` shows the node's state to the rest of the daemon.
//! - [`worker`] does the disk I/O.
//! - `active` takes the active role, and gives it away.
//! - `requests` handles commands and admits file system requests.
//!
//! Each directory imports only from the files of this directory and from the directories above it in this list. A
//! method of `Node` may call any other.
//!
//! docs/internals/glossary.md defines the terms. Points in time are milliseconds of CLOCK_BOOTTIME, unless they are
//! said to be wall clock times.

mod active;
mod advertise;
mod config;
mod disk;
pub(crate) mod election_timeout;
mod event;
mod history;
mod peers;
mod recipient;
mod requests;
pub mod role;
mod round;
mod shared;
mod start;
mod status;
mod stop;
#[cfg(test)]
pub(crate) mod tests;
mod tick;
pub mod worker;

pub use active::agent::AgentFacts;
pub use active::drill::DrillError;
pub use active::switchover;
pub use active::switchover_driver::SwitchoverError;
pub use config::{Config, Limits};
pub use disk::{disk_health, retention};
pub use event::{Action, Actions, Command, Event, Handshake, Observation, PeerEvent, Phase};
pub use history::bootstrap::BootstrapError;
pub use history::{lineage, store_ids};
pub(crate) use history::{lineage_files, relation, service, span};
pub use lineage_files::record_confirmation;
pub use recipient::{Recipient, ReplyTo};
pub use relation::Relation;
pub(crate) use requests::checks;
pub use requests::checks::CheckError;
#[cfg(any(test, fuzzing))]
pub(crate) use requests::checks::decode_result;
pub use requests::direct_write::DirectWrite;
pub use service::Period;
pub use shared::Shared;
pub use start::Started;
pub use status::{dropped, lag, last_changed, view};
pub use stop::{Shutdown, Stopped};

use crate::id::NodeId;
use crate::raft::core::Core;
use crate::raft::wire::PeerMessage;
use crate::write::apply_buffer::ApplyBuffer;
use crate::write::epoch::RoleEpoch;
use crate::write::fanout::Fanout;
use crate::write::group_commit::GroupCommit;
use crate::write::sequencer::{Now, Sequencer};
use holdfast_storage::disk::Disk;
use holdfast_storage::log::LogReader;
use holdfast_storage::meta::Meta;
use role::Role;
use std::collections::BTreeMap;
use std::sync::Arc;
use view::{Failover, PeerView, View};

/// One of the three nodes of a cluster.
pub struct Node<D: Disk, M: Meta> {
    config: Config,
    shared: Arc<Shared<D, M>>,
    /// Runs Raft and keeps the lease.
    core: Core<LogReader<D>>,
    /// Turns requests into log entries, and answers them when the entries are safe enough.
    sequencer: Sequencer<D, M>,
    /// Batches the entries on their way to the standbys.
    fanout: Fanout,
    /// Batches the writes to this node's log.
    group_commit: GroupCommit,
    /// Batches the committed entries for the apply worker.
    apply_buffer: ApplyBuffer,
    store_ids: store_ids::StoreIds,
    own_store: history::store_state::OwnStore,
    /// True while an operator's confirmation that empty nodes may create a file system is in force (see
    /// `history::bootstrap`).
    bootstrap_confirmed: bool,
    /// The bytes of the log that entries may use. The rest is kept for votes.
    log_capacity: u64,

    /// The time of the current step.
    now: Now,
    /// The actions that the current step has produced so far.
    actions: Actions,
    started_ms: u64,
    ticks: u64,

    role: Role,
    /// True if the last `step_role` left the role suspended. A role that is lost between two rounds is still reported
    /// as suspended until the next one.
    suspended_in_last_round: bool,
    /// The role epoch of the current active role, or of the next one. A request with another epoch fails.
    epoch: RoleEpoch,
    /// The timeline of this node's last promotion.
    failover: Option<Failover>,
    /// This node must not add the virtual IP before this time, because the previous holder may still have it.
    vip_not_before_ms: u64,
    /// When another node was last heard as the leader. A failover to this node begins there.
    previous_leader_heard_ms: u64,
    switchover: Option<active::switchover_driver::Running>,
    /// A failover drill drops all messages to and from the peers until this time.
    isolated_until_ms: u64,
    /// True once the root directory is in the store or in a committed entry.
    has_root: bool,
    /// The last term in which this node has proposed to delete the record that names a lone survivor (see
    /// `history::survivor`).
    survivor_deletion_term: u64,

    /// The last report of this node's vip-agent.
    agent: AgentFacts,
    observed: active::findings::Observed,
    moves: active::failover::Moves,
    stall: active::hold::Stall,
    /// When this node last served the phones. A switchover reports the time without service from then on.
    served_ms: u64,
    /// Since when this node has had an active role without a break.
    serving_since_ms: Option<u64>,
    /// The node, possibly this one, whose replica is known to differ from the other two.
    divergent: Option<NodeId>,
    disk_trouble: Option<disk_health::DiskTrouble>,
    /// A disk that has had a fault is not trusted before this time.
    disk_distrusted_until_ms: u64,
    /// The latest measurement of the store's free space.
    probe: worker::Probe,
    /// What `update_room` has last computed from `probe`. It is `None` until then.
    own_space: Option<crate::raft::core::OwnSpace>,
    /// The bytes that both this node and the standby with more space can still store.
    room: u64,
    /// Why this node cannot serve. It still keeps the log and votes, unless it is `withdrawn` as well.
    halted: Option<String>,
    /// True once this node has left the cluster, because its disk has failed or its store is obsolete. It then ignores
    /// its peers and sends them nothing.
    withdrawn: bool,

    /// What the view shows about each peer, by Raft id.
    peers: BTreeMap<u64, PeerView>,
    parked: requests::commands::Parked,
    checks: checks::Checks,

    /// The core has output left that it did not hand out in the last round.
    has_more_output: bool,
    /// The leader has asked this node to sync its log now.
    is_sync_requested: bool,
    /// As the leader, this node has asked for a sync up to this index.
    sync_requested_up_to: u64,
    /// The tick at which an unreadable log was last reported.
    unreadable_logged_at_tick: u64,

    /// How far this node's log is behind the leader's.
    lag: lag::Lag,
    /// How far applying is behind this node's own log.
    backlog: lag::Lag,
    /// The view that was published last.
    view: Arc<View>,
}

impl<D: Disk, M: Meta> Node<D, M> {
    /// Handles one event. The node checks the lease against `now` before it answers a request, so the driver must read
    /// the clock after the event has arrived, and again before the phases of a round that answer.
    #[must_use]
    pub fn step(&mut self, now: Now, event: Event) -> Actions {
        self.now = now;
        match event {
            Event::Tick { slew_ppm } => self.tick(slew_ppm),
            Event::Peer(peer, event) => self.on_peer(peer, event),
            Event::Worker(report) => self.on_report(report),
            Event::Command(command) => self.on_command(command),
            Event::Round(phase) => self.run_phase(phase),
        }
        std::mem::take(&mut self.actions)
    }

    /// Returns the state that the node shares with its workers and the rest of the daemon.
    pub fn shared(&self) -> &Arc<Shared<D, M>> {
        &self.shared
    }

    /// Returns the view that was published last.
    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    pub fn core(&self) -> &Core<LogReader<D>> {
        &self.core
    }

    pub fn role(&self) -> Role {
        self.role
    }

    /// Returns why this node cannot serve, if it has halted.
    pub fn halted(&self) -> Option<&str> {
        self.halted.as_deref()
    }

    /// Returns the role epoch of the current active role, or of the next one.
    pub fn epoch(&self) -> RoleEpoch {
        self.epoch
    }

    /// Returns the number of requests that wait for room or for a peer.
    pub fn waiting_requests(&self) -> usize {
        self.sequencer.waiting()
    }

    fn name(&self, id: NodeId) -> String {
        let name = self.config.names.get(&id).cloned();
        name.unwrap_or_else(|| format!("node {id}"))
    }

    /// Returns true if this node is active and its lease is valid at the time of the current step.
    fn may_answer(&self) -> bool {
        self.shared.gate.may_answer(self.now.boot_ms)
    }

    /// Sends messages, except to a peer that is ignored and during a drill. Appends and sync requests stay in the
    /// fanout until `release_entries` sends them.
    fn send(&mut self, messages: impl IntoIterator<Item = (u64, PeerMessage)>) {
        for (to, mut message) in messages {
            if self.may_send(to, &mut message)
                && !self.is_isolated()
                && let Some(message) = self.fanout.push(NodeId(to), message)
            {
                self.actions.push(Action::Send(NodeId(to), message));
            }
        }
    }
}
