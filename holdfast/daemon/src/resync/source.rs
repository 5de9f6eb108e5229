//! The `Copy` service, with which this node is the source of a resync. Its streams read the store on low-priority
//! threads.

use super::size::SizeCache;
use crate::repair::Repairer;
use holdfast_cluster::node::background;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::peers::calling_peer_id;
use holdfast_cluster::node::sync::blocking;
use holdfast_proto::copy::copy_server::Copy;
use holdfast_proto::copy::{
    BeginRequest, Begun, BlocksAnswer, BlocksRequest, EndRequest, Ended, KeysAnswer, KeysRequest, Piece, PiecesRequest,
};
use holdfast_replicator::NodeId;
use holdfast_replicator::integrity::BlockId;
use holdfast_replicator::resync::{self, BlockAnswers, BlockStep, Pace, PieceAnswers, Session};
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::error::{StoreError, chain};
use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::resync::Source;
use holdfast_system::clock::boottime;
use parking_lot::Mutex;
use rand::RngExt as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::runtime::Handle as Runtime;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// The maximum number of answers in one stream that are read ahead and wait to be sent.
const AHEAD: usize = 4;
/// The maximum number of reader threads. It is twice what two receivers with two streams each need.
const STREAMS_MAX: usize = 8;

#[derive(Clone)]
pub(crate) struct ResyncService {
    local: Arc<LocalNode>,
    repairer: Arc<Repairer>,
    /// Each receiver's session, with the session's number.
    sessions: Arc<Mutex<BTreeMap<NodeId, (u64, Session)>>>,
    streams: Arc<Semaphore>,
    reader: Arc<Source<RealDisk, Rocks>>,
    pace: Arc<Mutex<Pace>>,
    size: SizeCache,
}

type Answers<T> = ReceiverStream<Result<T, Status>>;

fn refused(why: impl std::fmt::Display) -> Status {
    Status::failed_precondition(why.to_string())
}

fn unreadable(error: &StoreError) -> Status {
    if let StoreError::InFlux { .. } = error {
        return Status::unavailable(error.to_string());
    }
    Status::data_loss(format!("it cannot read its store: {}", chain(error)))
}

impl ResyncService {
    pub(crate) fn new(repairer: Arc<Repairer>) -> Self {
        let local = repairer.local.clone();
        Self {
            reader: Arc::new(Source::new(local.handle.store().clone())),
            local,
            repairer,
            sessions: Arc::default(),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            pace: Arc::default(),
            size: SizeCache::default(),
        }
    }

    /// Finds the caller's session, and extends the time for which the log is retained for it.
    fn session<T>(&self, request: &Request<T>, number: u64) -> Result<Session, Status> {
        let node = NodeId(calling_peer_id(&self.local, request, None)?);
        let known = self.sessions.lock().get(&node).cloned();
        let known = known.filter(|known| known.0 == number);
        let (_, session) =
            known.ok_or_else(|| Status::aborted("it no longer knows this resync, which starts again"))?;
        self.local.handle.go_on_copy(node.0, &session.basis);
        Ok(session)
    }

    /// Calls `next` on a dedicated thread and streams the results, until `next` returns `None` or the receiver
    /// disconnects.
    fn stream<T: Send + 'static>(
        &self,
        session: Session,
        mut next: impl FnMut(&Self, &Session) -> Result<Option<T>, StoreError> + Send + 'static,
    ) -> Result<Response<Answers<T>>, Status> {
        let busy = |_| Status::unavailable("it is answering too many resync requests");
        let turn = self.streams.clone().try_acquire_owned().map_err(busy)?;
        let (answers, stream) = mpsc::channel(AHEAD);
        let (service, runtime) = (self.clone(), Runtime::current());
        let read = move || {
            let (_turn, handle) = (turn, &service.local.handle);
            loop {
                let began = boottime();
                let answer = match next(&service, &session) {
                    Ok(Some(answer)) => answer,
                    Ok(None) => return,
                    Err(error) => {
                        handle.read_failed(&error);
                        return drop(answers.blocking_send(Err(unreadable(&error))));
                    }
                };
                handle.go_on_copy(session.receiver.0, &session.basis);
                let (now, sequenced) = (boottime(), service.local.view().sequenced);
                let mut pace = service.pace.lock();
                let rest = pace.rest(now.saturating_sub(began), sequenced, now.as_millis() as u64);
                drop(pace);
                if let Some(rest) = rest {
                    let _ = runtime.block_on(async { tokio::time::timeout(rest, answers.closed()).await });
                }
                if answers.blocking_send(Ok(answer)).is_err() {
                    return;
                }
            }
        };
        background::spawn("hf-side-resync", read)
            .map_err(|error| Status::unavailable(format!("it cannot start a thread to read its store: {error}")))?;
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    /// Repairs the blocks and returns true if all are intact. The repair runs in a task, because the calling thread may
    /// outlive the runtime, whose timers would then panic.
    fn repair(&self, runtime: &Runtime, blocks: Vec<BlockId>) -> bool {
        let (repairer, (sender, result)) = (self.repairer.clone(), oneshot::channel());
        runtime.spawn(async move { sender.send(repairer.repair_for_reader(&blocks).await) });
        result.blocking_recv().unwrap_or(false)
    }
}

#[tonic::async_trait]
impl Copy for ResyncService {
    type PiecesStream = Answers<Piece>;
    type BlocksStream = Answers<BlocksAnswer>;

    async fn begin(&self, request: Request<BeginRequest>) -> Result<Response<Begun>, Status> {
        let local = &self.local;
        let receiver = NodeId(calling_peer_id(local, &request, Some(&request.get_ref().node))?);
        let request = request.into_inner();
        holdfast_config::version::check(&request.node, &request.version).map_err(refused)?;
        let membership = self.repairer.peers.membership();
        membership.permits_resync(receiver).map_err(refused)?;
        let is_divergent = self.repairer.integrity.trust().divergent.node == Some(local.id());
        let session = (local.handle).as_source(|source| source.begin(receiver, &request, is_divergent));
        let session = session.map_err(refused)?;
        let size = self.size.get(local).await;
        let begun = Begun {
            session: rand::rng().random(),
            source: local.node().name.clone(),
            ..resync::begun(&self.reader, &session, size).map_err(|error| unreadable(&error))?
        };
        let (checkpoint, keys) = (begun.checkpoint, begun.keys);
        // A node that only answers an offer may decline, and then asks again every second.
        if request.begun {
            tracing::info!(to = request.node, checkpoint, keys, "a resync from this node begins");
        }
        // A receiver that begins again has abandoned its earlier session.
        self.sessions.lock().insert(receiver, (begun.session, session));
        Ok(Response::new(begun))
    }

    async fn pieces(&self, request: Request<PiecesRequest>) -> Result<Response<Self::PiecesStream>, Status> {
        let session = self.session(&request, request.get_ref().session)?;
        let mut pieces = PieceAnswers::default();
        self.stream(session, move |service, _| pieces.next(&service.reader))
    }

    async fn keys(&self, request: Request<KeysRequest>) -> Result<Response<KeysAnswer>, Status> {
        self.session(&request, request.get_ref().session)?;
        let reader = self.reader.clone();
        let read = blocking(move || resync::keys(&reader, request.get_ref())).await?;
        read.map(Response::new).map_err(|error| unreadable(&error))
    }

    async fn blocks(&self, request: Request<BlocksRequest>) -> Result<Response<Self::BlocksStream>, Status> {
        let session = self.session(&request, request.get_ref().session)?;
        let blocks = BlockAnswers::new(request.into_inner().ranges);
        let mut blocks = blocks.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let runtime = Runtime::current();
        self.stream(session, move |service, session| {
            loop {
                match blocks.step(&service.reader, session)? {
                    BlockStep::Send(answer) => return Ok(Some(answer)),
                    BlockStep::Done => return Ok(None),
                    BlockStep::Repair(corrupt) => {
                        let are_intact = service.repair(&runtime, corrupt.clone());
                        blocks.repaired(&service.reader, &corrupt, are_intact);
                    }
                }
            }
        })
    }

    async fn end(&self, request: Request<EndRequest>) -> Result<Response<Ended>, Status> {
        let (local, session) = (&self.local, self.session(&request, request.get_ref().session)?);
        let (receiver, to) = (session.receiver, local.name_of(session.receiver.0));
        let membership = self.repairer.peers.membership();
        membership.permits_resync(receiver).map_err(refused)?;
        let joint = local.handle.end_resync(local.id(), session).await.map_err(refused)?;
        self.sessions.lock().remove(&receiver);
        if let Some(joint) = joint {
            let integrity = &self.repairer.integrity;
            integrity.update_trust(|trust| trust.note_resync(receiver, joint.joined));
            // A failure to save is ignored, so that a source with a full disk can still finish the resync. The receiver
            // records the resync too.
            integrity.save_trust().await;
            tracing::info!(to, joined = %joint.joined, "the receiver has read all data of the resync");
        } else {
            tracing::info!(
                to,
                "the resync took longer than the log reaches back; it needs another pass"
            );
        }
        Ok(Response::new(resync::ended(joint)))
    }
}
