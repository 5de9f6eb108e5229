//! The inputs and outputs of `Node::step`.

use super::status::view::View;
use super::worker::{ApplyWork, KeysWanted, LogWork, RepairWork, Report};
use super::{AgentFacts, BootstrapError, CheckError, DrillError, ReplyTo, SwitchoverError};
use crate::id::NodeId;
use crate::raft::core::Leadership;
use crate::raft::lease::Timing;
use crate::raft::memory_log::Wanted;
use crate::raft::wire::PeerMessage;
use crate::write::epoch::RoleEpoch;
use crate::write::request::{Done, Request, Scope};
use bytes::Bytes;
use holdfast_storage::apply::Committed;
use holdfast_storage::integrity::check::Part;
use holdfast_storage::log::effects::CheckPart;
use holdfast_storage::plan::op::Op;
use holdfast_storage::types::{LogIndex, Term};
use std::sync::Arc;

/// An input to the node.
pub enum Event {
    /// One tick has passed. After a stall there is one tick, not as many as were missed.
    Tick {
        /// How much faster the kernel runs this machine's clocks to correct them, in parts per million.
        slew_ppm: i64,
    },
    Peer(NodeId, PeerEvent),
    /// A worker has finished a piece of disk I/O.
    Worker(Report),
    Command(Command),
    Round(Phase),
}

impl Event {
    /// Starts a round.
    pub const ROUND: Self = Self::Round(Phase::Output);
}

/// The phases of a round, in the order in which they run.
///
/// A round acts on the events that came before it. Each phase is a step of its own, so that the clock is read again
/// before requests are admitted and before they are answered. A process that was frozen in between must not rely on a
/// lease that has expired since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Distributes the output of the Raft core, and advances the active role and a running switchover.
    Output,
    /// Sequences the requests that waited, and asks for a sync if a caller waits for one.
    Admit,
    /// Answers the requests whose entries are received or committed, and publishes the view.
    Reply,
}

/// Something that has happened on the connections to one peer.
pub enum PeerEvent {
    /// A connection in either direction has completed its handshake.
    Handshake(Handshake),
    /// This node's connection to the peer is up.
    Connected,
    Disconnected {
        why: String,
    },
    Message(PeerMessage),
}

/// What a peer reports about itself when a connection opens.
#[derive(Clone, Debug)]
pub struct Handshake {
    pub store_id: String,
    /// The log index at which the peer's last resync ended, or zero.
    pub joined: LogIndex,
    /// Identifies the peer's file system. It is zero if the peer has none yet.
    pub history: u64,
    /// The histories whose nodes must stand down, according to the peer.
    pub succeeds: Vec<u64>,
    /// The newest entries whose changes the peer has.
    pub tip: Option<holdfast_proto::history::Span>,
    pub timing: Timing,
}

/// A request from the rest of the daemon. A command that names a role epoch fails if that active role has ended.
pub enum Command {
    /// Submits a change to the file system.
    Submit(Request, RoleEpoch),
    /// Answers when everything in the scope is committed.
    Sync {
        epoch: RoleEpoch,
        scope: Scope,
        deadline_ms: u64,
        done: Done<()>,
    },
    /// Answers as soon as this node holds the lease.
    AwaitLease {
        epoch: RoleEpoch,
        deadline_ms: u64,
        done: Done<()>,
    },
    /// The file system of a new role is mounted.
    Mounted { epoch: RoleEpoch, term: u64 },
    /// Another program has unmounted or aborted the file system.
    MountEnded { term: u64 },
    /// The lost role of this term is fenced: nothing uses it any more.
    Fenced { term: u64 },
    /// Names the node whose replica differs from the other two, if there is one.
    Divergent(Option<NodeId>),
    /// Replaces what the node knows about its vip-agent and the operator's orders.
    Agent(AgentFacts),
    /// Sets whether writes to recordings return as soon as they are sequenced.
    WriteBehind(bool),
    /// Sets whether a `chmod` or `chown` that changes nothing keeps the ctime.
    KeepCtime(bool),
    /// Gives the role to the named standby, or to the best one. The result is the name of the new active node.
    Switchover {
        to: Option<String>,
        /// Accepts a standby with a worse grade than this node's.
        is_forced: bool,
        done: ReplyTo<Result<String, SwitchoverError>>,
    },
    /// A peer's vip-agent reports that the daemon that held this leadership has exited, and that the VIP is released.
    PeerExited(NodeId, Leadership),
    /// Isolates this active node until another one is elected. The result is the longest duration in milliseconds.
    Drill {
        dry_run: bool,
        done: ReplyTo<Result<u64, DrillError>>,
    },
    /// An operator confirms that the empty nodes may create a file system.
    ConfirmBootstrap {
        dry_run: bool,
        done: ReplyTo<Result<(), BootstrapError>>,
    },
    /// Sequences an entry at which each replica hashes one part of its state.
    Check {
        part: CheckPart,
        results: ReplyTo<(NodeId, Part)>,
        sequenced: ReplyTo<Result<LogIndex, CheckError>>,
    },
    /// Passes work to the apply worker. Work that the leader of a term has ordered is dropped unless this node is a
    /// standby in that term, because it may change what an active node has already served.
    Repair { work: RepairWork, ordered_in: Option<Term> },
}

/// The actions of one step. A driver carries them out in order.
pub type Actions = Vec<Action>;

/// Something that the node asks its driver to do.
pub enum Action {
    /// Sends a message to a peer. The message may be lost, as on any network.
    Send(NodeId, PeerMessage),
    /// Passes work to the log worker.
    Log(LogWork),
    /// Passes work to the apply worker.
    Apply(ApplyWork),
    /// Makes a checkpoint due, usually because the log is full.
    RequestCheckpoint,
    /// Loads the metadata that a request needs into memory.
    ReadKeys(KeysWanted),
    /// Reads old entries for these peers. A driver whose link to one of them is congested reports an empty result
    /// instead, because the entries would be dropped. They are requested again with the peer's next answer.
    ReadEntries {
        wanted: Wanted,
        peers: Vec<NodeId>,
    },
    /// Measures the free space. A driver skips this while the previous probe is still running.
    Probe,
    /// Shows the node's new state to the rest of the daemon.
    Publish(Arc<View>),
    /// The driver must feed `Event::Round` with this phase next.
    Continue(Phase),
    Observe(Observation),
}

/// What a checker, such as the simulator's, needs in order to follow the log. It is produced only with
/// `Config::observe`.
pub enum Observation {
    /// This operation has become the log entry with this index and term.
    Sequenced {
        op: Op,
        index: LogIndex,
        term: Term,
        data: Bytes,
    },
    /// These entries are committed, and durable on this node.
    Committed(Vec<Committed>),
}
