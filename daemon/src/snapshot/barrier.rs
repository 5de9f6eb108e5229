//! Takes a snapshot that contains everything that was committed when it was requested.
//!
//! A standby cannot know what is committed. The active node, while it holds the lease, therefore appends an entry to the
//! log: the barrier. Once this node has applied that index, it has all that came before. The entry is a check of the
//! digest, because every release understands it and every node applies it without delay.

use super::directories;
use crate::peers::{Peers, asking};
use crate::shared::Shared;
use crate::words;
use bytes::Bytes;
use holdfast_proto::control::check_event::Event;
use holdfast_proto::control::{CheckRequest, NodeStatusRequest};
use holdfast_proto::snapshot::barrier_server::{Barrier, BarrierServer};
use holdfast_proto::snapshot::{PlaceAnswer, PlaceRequest};
use holdfast_replicator::clock::boottime_ms;
use holdfast_storage::log::effects::CheckPart;
use holdfast_storage::snapshot::RealSnapshot;
use holdfast_storage::types::LogIndex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::{Code, Request, Response, Status};

/// The request is refused after this long without any progress. That is enough for a failover.
const PATIENCE_MS: u64 = 10_000;
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const COMMIT_WITHIN: Duration = Duration::from_secs(2);
const RETRY_EVERY: Duration = Duration::from_millis(200);
const LOOK_EVERY: Duration = Duration::from_millis(10);

pub(crate) struct BarrierService(Arc<Shared>);

pub(crate) fn server(shared: &Arc<Shared>) -> BarrierServer<BarrierService> {
    BarrierServer::new(BarrierService(shared.clone()))
}

#[tonic::async_trait]
impl Barrier for BarrierService {
    async fn place(&self, request: Request<PlaceRequest>) -> Result<Response<PlaceAnswer>, Status> {
        asking(&self.0, &request, None)?;
        let LogIndex(index) = place_here(&self.0).await?;
        Ok(Response::new(PlaceAnswer { index }))
    }
}

fn no_lease() -> Status {
    Status::unavailable("it does not hold the lease")
}

async fn place_here(shared: &Shared) -> Result<LogIndex, Status> {
    // Without the lease, another node may already have committed entries beyond the end of this log.
    if !shared.handle.gate().may_answer(boottime_ms()) {
        return Err(no_lease());
    }
    let digest = CheckPart::Meta {
        from: Bytes::new(),
        limit: 0,
    };
    let placed = shared.handle.begin_check(digest).await;
    let (index, mut results) = placed.map_err(|error| Status::unavailable(error.to_string()))?;
    // The standbys are told of the commit at once only while somebody waits for a result.
    let _ = timeout(COMMIT_WITHIN, results.recv()).await;
    Ok(index)
}

async fn place_on(peers: &Peers, active: &str) -> Result<LogIndex, Status> {
    let clients = peers.barrier_client(active).zip(peers.client(active));
    let (mut barrier, mut control) = clients.ok_or_else(|| Status::not_found("it is not a member of the cluster"))?;
    match barrier.place(PlaceRequest {}).await {
        Err(status) if status.code() == Code::Unimplemented => {}
        answer => return Ok(LogIndex(answer?.into_inner().index)),
    }
    // An older release appends the same entry for a quick check.
    if !control.get_node_status(NodeStatusRequest {}).await?.get_ref().writable {
        return Err(no_lease());
    }
    let quick = CheckRequest {
        quick: true,
        ..CheckRequest::default()
    };
    let mut events = control.check(quick).await?.into_inner();
    while let Some(event) = events.message().await? {
        if let Some(Event::Verdict(verdict)) = event.event
            && verdict.at_index > 0
        {
            return Ok(LogIndex(verdict.at_index));
        }
    }
    Err(Status::unavailable("it did not report a log index"))
}

async fn place(shared: &Shared, peers: &Peers) -> Result<LogIndex, String> {
    let active = shared.active().ok_or("it knows no active node")?;
    let placed = async {
        match active == shared.node().name {
            true => place_here(shared).await,
            false => place_on(peers, &active).await,
        }
    };
    let why = match timeout(ANSWER_WITHIN, placed).await {
        Ok(Ok(index)) => return Ok(index),
        Ok(Err(status)) => words::refusal(&status),
        Err(_) => "no answer".to_owned(),
    };
    Err(format!(
        "the active node {active} did not confirm the end of the log ({why})"
    ))
}

/// A backup must not come from a replica that is known to be wrong.
fn check_replica(shared: &Shared) -> Result<(), Status> {
    let why = if shared.view().halted.is_some() {
        "this node has halted"
    } else if shared.integrity.trust().divergent.node == Some(shared.id()) {
        "this node's replica differs from the other two"
    } else {
        return Ok(());
    };
    Err(Status::failed_precondition(format!(
        "{why}; take the snapshot on another node, and see `holdfast status`"
    )))
}

/// `waiting` receives what the request waits for. The function may be cancelled.
pub(super) async fn take(
    shared: &Shared,
    peers: &Peers,
    id: u64,
    waiting: &watch::Sender<String>,
) -> Result<Arc<RealSnapshot>, Status> {
    let store = shared.handle.store();
    let (mut applied, mut progress_ms) = (store.applied(), boottime_ms());
    // A new leader may have dropped the barrier, so each term needs its own.
    let mut barrier: Option<(u64, LogIndex)> = None;
    loop {
        check_replica(shared)?;
        let term = shared.view().term;
        let why = match barrier {
            Some((_, index)) if store.applied() >= index => {
                let taken = timeout(ANSWER_WITHIN, shared.handle.snapshot(directories::preserved(id))).await;
                if let Ok(Some(snapshot)) = taken {
                    return Ok(snapshot);
                }
                "it has not finished applying its log".to_owned()
            }
            Some((placed_in, index)) if placed_in == term => {
                format!("it has applied the log up to entry {applied} of {index}")
            }
            _ => match place(shared, peers).await {
                Ok(index) => {
                    (barrier, progress_ms) = (Some((term, index)), boottime_ms());
                    continue;
                }
                Err(why) => {
                    sleep(RETRY_EVERY).await;
                    why
                }
            },
        };
        // Entries that keep arriving are no progress while there is no barrier to reach.
        if store.applied() > applied && barrier.is_some_and(|(placed_in, _)| placed_in == term) {
            progress_ms = boottime_ms();
        }
        applied = store.applied();
        if boottime_ms() > progress_ms + PATIENCE_MS {
            return Err(Status::unavailable(format!(
                "this node cannot be sure that it has every committed change, because {why}; try another node, and \
                 see `holdfast status`"
            )));
        }
        waiting.send_replace(format!("this node is not up to date yet: {why}"));
        sleep(LOOK_EVERY).await;
    }
}
