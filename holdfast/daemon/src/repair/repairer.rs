//! Connects check and repair to this node's replica, its clock and its peers.

use super::wire;
use bytes::Bytes;
use holdfast_cluster::node::background;
use holdfast_cluster::node::integrity::Integrity;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::peers::{PeerError, Peers, within};
use holdfast_monitoring::Monitor;
use holdfast_proto::repair::repair_client::RepairClient;
use holdfast_proto::repair::{BlockNumber, BlockRequest, ExamineRequest, ValueRequest};
use holdfast_replicator::NodeId;
use holdfast_replicator::integrity::{
    self, BlockId, Distrust, Environment, Heard, IntegrityError, RepairOrder, Repaired, Write,
};
use holdfast_replicator::node::view::View;
use holdfast_storage::data::sums::Sum;
use holdfast_storage::error::{StoreError, chain};
use holdfast_storage::integrity::check::Part;
use holdfast_storage::integrity::repair::{RepairOutcome, State};
use holdfast_storage::log::effects::CheckPart;
use holdfast_storage::meta::digest;
use holdfast_storage::types::LogIndex;
use holdfast_system::clock::{boottime_ms, unix_ms};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Response, Status};

const FETCH_WITHIN: Duration = Duration::from_secs(2);
const ORDER_WITHIN: Duration = Duration::from_secs(20);
/// The timeout of a repair order that verifies the digest, which reads all metadata.
const VERIFY_WITHIN: Duration = Duration::from_secs(3600);
/// The timeout for inspecting blocks on the apply thread. A full or stalled disk can stop that thread for longer.
const INSPECT_WITHIN: Duration = Duration::from_secs(30);
/// A read waits this long for a repair. The wait counts towards the read's deadline.
pub(super) const READER_WAITS: Duration = Duration::from_secs(4);

pub(crate) struct Repairer {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) integrity: Arc<Integrity>,
    pub(crate) scrubber: Arc<super::Scrubber>,
    monitor: Arc<Monitor>,
    /// Serializes verifications, because two tasks that find the same wrong digest must not both correct it.
    verifying: Arc<tokio::sync::Mutex<()>>,
}

impl Repairer {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        peers: Arc<Peers>,
        integrity: Arc<Integrity>,
        monitor: Arc<Monitor>,
    ) -> Self {
        Self {
            local,
            peers,
            integrity,
            scrubber: Arc::default(),
            monitor,
            verifying: Arc::default(),
        }
    }

    /// Repairs the corrupt blocks among `blocks`, and records the result for the status.
    pub(super) async fn repair(&self, blocks: &[BlockId]) -> Repaired {
        let repaired = integrity::repair(self, blocks).await;
        self.integrity.damage().note(blocks, &repaired, unix_ms());
        repaired
    }

    /// Repairs for as long as a reader can wait, and leaves the rest for later. Returns whether all blocks are intact.
    pub(crate) async fn repair_for_reader(&self, blocks: &[BlockId]) -> bool {
        let repaired = timeout(READER_WAITS, self.repair(blocks)).await;
        if repaired.is_err() {
            self.integrity.damage().defer(blocks);
        }
        repaired.is_ok_and(|repaired| repaired.is_complete())
    }

    /// Returns whether the stored metadata matches the digest. If it does not, the digest is corrected, so that the
    /// next comparison with the peers shows the difference. `pause` is called between batches of keys.
    pub(super) async fn verify_at_pace(&self, mut pause: impl FnMut() + Send + 'static) -> Result<bool, StoreError> {
        let (handle, turn) = (self.local.handle.clone(), self.verifying.clone());
        let verify = async move {
            let _one_at_a_time = turn.lock().await;
            let store = handle.store().clone();
            let verified = background::run("hf-side-verify", move || {
                digest::verify_at_pace(&store.meta, &mut pause)
            })
            .await;
            let Some(mismatch) = verified.ok_or_else(no_thread)?? else {
                return Ok(true);
            };
            tracing::error!(
                "the stored metadata does not match its digest; the next comparison shows whether this replica is divergent"
            );
            if handle.correct_digest(mismatch).await.is_none() {
                tracing::warn!(why = %IntegrityError::Halted, "could not correct the digest");
            }
            Ok(false)
        };
        // A separate task finishes the verification even if the caller is cancelled.
        tokio::spawn(verify).await.map_err(|_| no_thread())?
    }

    fn client(&self, peer: NodeId) -> Result<RepairClient<Channel>, IntegrityError> {
        let channel = self.peers.client.channel(&self.name(peer));
        channel.map(RepairClient::new).map_err(integrity_error)
    }
}

async fn answer<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, IntegrityError> {
    Ok(within(limit, call).await.map_err(integrity_error)?.into_inner())
}

fn integrity_error(error: PeerError) -> IntegrityError {
    match error {
        PeerError::NotAMember => IntegrityError::NotAMember,
        PeerError::Timeout(_) => IntegrityError::NoAnswer,
        other => IntegrityError::Reported(other.to_string()),
    }
}

impl Environment for Repairer {
    type Answers = mpsc::UnboundedReceiver<(NodeId, Part)>;

    fn id(&self) -> NodeId {
        self.local.id()
    }

    fn members(&self) -> Vec<NodeId> {
        self.local.live.current().member_ids()
    }

    fn name(&self, node: NodeId) -> String {
        self.local.name_of(node.0)
    }

    fn view(&self) -> Arc<View> {
        self.local.view()
    }

    fn distrust(&self) -> Distrust {
        self.integrity.trust().distrust()
    }

    fn now_ms(&self) -> u64 {
        boottime_ms()
    }

    async fn pause(&self, ms: u64) {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    async fn ask(&self, part: CheckPart) -> Result<(LogIndex, Self::Answers), IntegrityError> {
        let asked = self.local.handle.begin_check(part).await;
        asked.map_err(|error| IntegrityError::Reported(error.to_string()))
    }

    async fn next_answer(&self, answers: &mut Self::Answers, within_ms: u64) -> Heard {
        match timeout(Duration::from_millis(within_ms), answers.recv()).await {
            Ok(Some((node, part))) => Heard::Answer(node, part.found),
            Ok(None) => Heard::Closed,
            Err(_) => Heard::Nothing,
        }
    }

    async fn inspect(&self, blocks: Vec<BlockId>) -> Result<Vec<State>, IntegrityError> {
        let states = timeout(INSPECT_WITHIN, self.local.handle.look(blocks)).await;
        states
            .map_err(|_| IntegrityError::Stalled)?
            .ok_or(IntegrityError::Halted)
    }

    async fn write(&self, write: Write) -> Option<Vec<RepairOutcome>> {
        let outcomes = self.local.handle.write_repair(write).await?;
        let done = outcomes.iter().filter(|outcome| **outcome == RepairOutcome::Done);
        self.monitor.repaired(done.count() as u64);
        Some(outcomes)
    }

    async fn verify_digest(&self) -> Result<(), IntegrityError> {
        let verified = self.verify_at_pace(|| {}).await;
        verified
            .map(drop)
            .map_err(|error| IntegrityError::Reported(chain(&error)))
    }

    fn disk_failed(&self, error: &StoreError) {
        self.local.handle.read_failed(error);
    }

    async fn fetch_block(&self, peer: NodeId, (ino, number): BlockId, sum: Sum) -> Option<Bytes> {
        let (ino, sum) = (ino.0, Bytes::copy_from_slice(&sum));
        let mut client = self.client(peer).ok()?;
        let block = answer(FETCH_WITHIN, client.block(BlockRequest { ino, number, sum })).await;
        block.ok().filter(|block| block.found).map(|block| block.data)
    }

    async fn fetch_value(&self, peer: NodeId, key: Bytes, hash: Sum) -> Option<Bytes> {
        let hash = Bytes::copy_from_slice(&hash);
        let mut client = self.client(peer).ok()?;
        let value = answer(FETCH_WITHIN, client.value(ValueRequest { key, hash })).await;
        value.ok().filter(|value| value.found).map(|value| value.value)
    }

    async fn examine_on(&self, active: NodeId, blocks: Vec<BlockId>, differing: bool) -> Result<(), IntegrityError> {
        let blocks = blocks
            .into_iter()
            .map(|(ino, number)| BlockNumber { ino: ino.0, number });
        let blocks = blocks.collect();
        let mut client = self.client(active)?;
        let examined = answer(ORDER_WITHIN, client.examine(ExamineRequest { blocks, differing })).await;
        examined.map(drop)
    }

    async fn send_order(&self, peer: NodeId, order: RepairOrder) -> Result<Vec<IntegrityError>, IntegrityError> {
        let within = if order.verify { VERIFY_WITHIN } else { ORDER_WITHIN };
        let request = wire::encode(order, |node| self.name(node));
        let done = answer(within, self.client(peer)?.mend(request)).await?;
        Ok(done.left.into_iter().map(IntegrityError::Reported).collect())
    }
}

/// Returns the error for a reader thread that could not be started. The disk is not at fault.
pub(super) fn no_thread() -> StoreError {
    StoreError::Disk {
        what: "starting a thread to read",
        path: "the store".into(),
        source: rustix::io::Errno::NOMEM.into(),
    }
}
