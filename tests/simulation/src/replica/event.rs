//! The events that a simulated replica receives, and the output that it produces.

use super::workers::Work;
use crate::random::Random;
use bytes::Bytes;
use holdfast_replicator::NodeId;
use holdfast_replicator::node::{self, Command, PeerEvent};
use holdfast_replicator::raft::wire::{PeerMessage, RaftMessage};
use holdfast_replicator::write::sequencer::Now;
use holdfast_storage::apply::Committed;
use holdfast_storage::integrity::check::Part;
use holdfast_storage::plan::op::Op;
use holdfast_storage::types::{LogIndex, Term};

#[expect(clippy::large_enum_variant, reason = "most events are of the large kind")]
pub enum Event {
    /// An event that is passed to the node unchanged.
    Node(node::Event),
    Tick,
    /// A round is due. The node asked for it, or the simulator put it off to handle several messages in one round.
    Wake,
    /// The simulated duration of a worker's job has passed.
    Work(Work),
}

impl From<Command> for Event {
    fn from(command: Command) -> Self {
        Self::Node(node::Event::Command(command))
    }
}

impl Event {
    pub fn peer(peer: u64, event: PeerEvent) -> Self {
        Self::Node(node::Event::Peer(NodeId(peer), event))
    }

    pub fn message(&self) -> Option<(NodeId, &PeerMessage)> {
        match self {
            Self::Node(node::Event::Peer(from, PeerEvent::Message(message))) => Some((*from, message)),
            _ => None,
        }
    }

    /// Returns true if a hung disk delays this event.
    pub fn needs_disk(&self) -> bool {
        matches!(
            self,
            Self::Work(Work::Log | Work::Apply | Work::Checkpoint(_) | Work::Entries(_))
        )
    }

    /// Describes the event for a trace.
    pub fn describe(&self) -> String {
        match self.message() {
            Some((from, PeerMessage::Raft(RaftMessage { message, .. }))) => format!(
                "from n{from}: {:?} term {} log_term {} index {} entries {} commit {} reject {} hint {}",
                message.msg_type,
                message.term,
                message.log_term,
                message.index,
                message.entries.len(),
                message.commit,
                message.reject,
                message.reject_hint,
            ),
            Some((from, message)) => format!("from n{from}: {message:?}"),
            None => self.name().to_owned(),
        }
    }

    pub fn name(&self) -> &'static str {
        match self {
            Self::Tick => "tick",
            Self::Wake => "wake",
            Self::Work(Work::Log) => "log",
            Self::Work(Work::Apply) => "apply",
            Self::Work(Work::PollCheckpoint | Work::Checkpoint(_) | Work::Trim(_)) => "checkpoint",
            Self::Work(Work::Keys(_) | Work::Entries(_)) => "read",
            Self::Node(node::Event::Peer(_, PeerEvent::Message(_))) => "message",
            Self::Node(node::Event::Peer(..)) => "connection",
            Self::Node(node::Event::Command(Command::Submit(..) | Command::Sync { .. })) => "request",
            Self::Node(node::Event::Command(Command::Agent(_))) => "agent",
            Self::Node(_) => "command",
        }
    }
}

/// An entry that a node has made for a client's operation.
pub struct Sequenced {
    pub op: Op,
    pub index: LogIndex,
    pub term: Term,
    pub data: Bytes,
}

/// The context in which a replica handles one event: the current time, and all output that the replica produces.
pub struct Turn<'a> {
    pub now: Now,
    pub slew_ppm: i64,
    pub random: &'a mut Random,
    pub send: Vec<(u64, PeerMessage)>,
    /// The events to schedule, each with its delay in microseconds.
    pub later: Vec<(u64, Event)>,
    pub committed: Vec<Committed>,
    pub sequenced: Vec<Sequenced>,
    /// This replica's results of checks.
    pub parts: Vec<Part>,
    /// True if the node has published a new view, which must be sent to its agent.
    pub publish: bool,
}

impl<'a> Turn<'a> {
    pub fn new((now, slew_ppm): (Now, i64), random: &'a mut Random) -> Self {
        Self {
            now,
            slew_ppm,
            random,
            send: Vec::new(),
            later: Vec::new(),
            committed: Vec::new(),
            sequenced: Vec::new(),
            parts: Vec::new(),
            publish: false,
        }
    }
}
