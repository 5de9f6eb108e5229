//! The interface between check and repair and the node that runs them. The daemon and the simulator implement it. An
//! implementation only carries requests and decides nothing.

use super::{BlockId, Distrust, IntegrityError, RepairOrder};
use crate::NodeId;
use crate::node::view::View;
use crate::node::worker::RepairWork;
use crate::node::{Command, ReplyTo};
use bytes::Bytes;
use holdfast_storage::data::sums::Sum;
use holdfast_storage::error::StoreError;
use holdfast_storage::integrity::check::Found;
use holdfast_storage::integrity::repair::{self, RepairOutcome, State};
use holdfast_storage::log::effects::CheckPart;
use holdfast_storage::types::{LogIndex, Term};
use std::sync::Arc;

/// The result of waiting for an answer to a check entry.
pub enum Heard {
    /// A replica's result, or its error as the text that the replication stream carries.
    Answer(NodeId, Result<Found, String>),
    /// No answer arrived in time.
    Nothing,
    /// No more answers will come, because this node is no longer active.
    Closed,
}

/// A repair that the apply thread makes between two batches.
pub enum Write {
    /// Corrupt blocks. They were never served, so even the active node may replace them. The index is the one at which
    /// the replicas were compared. It is `None` if each block was fetched by the checksum that this node has stored for
    /// it.
    Corrupt(Option<LogIndex>, Vec<repair::Block>),
    /// Blocks that differ from the other replicas. Only a standby in this term replaces them.
    Divergent(Term, LogIndex, Vec<repair::Block>),
    /// Keys that differ from the other replicas. Only a standby in this term replaces them.
    Keys(Term, LogIndex, Vec<repair::Key>),
}

impl Write {
    /// Returns the command with which the node carries this out. `done` is dropped if the node refuses.
    pub fn into_command(self, done: ReplyTo<Vec<RepairOutcome>>) -> Command {
        let (ordered_in, work) = match self {
            Self::Corrupt(as_of, blocks) => (None, RepairWork::Blocks(as_of, blocks, done)),
            Self::Divergent(term, as_of, blocks) => (Some(term), RepairWork::Blocks(Some(as_of), blocks, done)),
            Self::Keys(term, as_of, keys) => (Some(term), RepairWork::Keys(as_of, keys, done)),
        };
        Command::Repair { work, ordered_in }
    }
}

/// One node's state, clock, disk and connections, as check and repair use them.
pub trait Environment: Sync {
    /// The answers to one check entry.
    type Answers: Send;

    fn id(&self) -> NodeId;
    /// All nodes that were not removed, including this one.
    fn members(&self) -> Vec<NodeId>;
    /// The name of a node in messages.
    fn name(&self, node: NodeId) -> String;
    fn view(&self) -> Arc<View>;
    fn distrust(&self) -> Distrust;
    fn now_ms(&self) -> u64;
    fn pause(&self, ms: u64) -> impl Future<Output = ()> + Send;

    /// Appends a check entry to the log, which every replica answers when it applies it.
    fn ask(&self, part: CheckPart) -> impl Future<Output = Result<(LogIndex, Self::Answers), IntegrityError>> + Send;
    /// Waits at most `within_ms` for the next replica's answer to a check entry.
    fn next_answer(&self, answers: &mut Self::Answers, within_ms: u64) -> impl Future<Output = Heard> + Send;

    /// Returns the state of local blocks as the apply thread sees them. Fails with `Halted` or `Stalled`.
    fn inspect(&self, blocks: Vec<BlockId>) -> impl Future<Output = Result<Vec<State>, IntegrityError>> + Send;
    /// Makes a repair. Returns the outcome for each block or key, or `None` if the node has halted or refuses the
    /// write.
    fn write(&self, write: Write) -> impl Future<Output = Option<Vec<RepairOutcome>>> + Send;
    /// Recomputes the local digest from the stored metadata.
    fn verify_digest(&self) -> impl Future<Output = Result<(), IntegrityError>> + Send;
    /// Marks the local disk as unfit for an active node.
    fn disk_failed(&self, error: &StoreError);

    /// Asks a peer for the block with this checksum. The caller verifies the answer.
    fn fetch_block(&self, peer: NodeId, block: BlockId, sum: Sum) -> impl Future<Output = Option<Bytes>> + Send;
    /// Asks a peer for the metadata value with this hash. The caller verifies the answer.
    fn fetch_value(&self, peer: NodeId, key: Bytes, hash: Sum) -> impl Future<Output = Option<Bytes>> + Send;
    /// Asks the active node, which is a peer, to run [`super::examine`].
    fn examine_on(
        &self,
        active: NodeId,
        blocks: Vec<BlockId>,
        divergent_too: bool,
    ) -> impl Future<Output = Result<(), IntegrityError>> + Send;
    /// Asks a peer to run [`super::carry_out`].
    fn send_order(
        &self,
        peer: NodeId,
        order: RepairOrder,
    ) -> impl Future<Output = Result<Vec<IntegrityError>, IntegrityError>> + Send;
}
