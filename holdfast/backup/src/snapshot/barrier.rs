//! Takes a snapshot that contains everything that was committed when it was requested.
//!
//! A standby cannot know how much of the log is committed. The active node therefore appends an entry, the barrier,
//! while it holds the lease. Once this node has applied the barrier, it has every earlier change. The entry is a digest
//! check, because every node applies that entry without delay.

use super::directories;
use bytes::Bytes;
use holdfast_cluster::node::integrity::Integrity;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::peers::{Peers, calling_peer_id, within};
use holdfast_proto::snapshot::barrier_client::BarrierClient;
use holdfast_proto::snapshot::barrier_server::{Barrier, BarrierServer};
use holdfast_proto::snapshot::{PlaceAnswer, PlaceRequest};
use holdfast_storage::log::effects::CheckPart;
use holdfast_storage::snapshot::RealSnapshot;
use holdfast_storage::types::LogIndex;
use holdfast_system::clock::boottime_ms;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status};

/// The request is refused after this long without any progress. That is enough for a failover.
const PATIENCE_MS: u64 = 10_000;
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const COMMIT_WITHIN: Duration = Duration::from_secs(2);
const RETRY_EVERY: Duration = Duration::from_millis(200);
const POLL_EVERY: Duration = Duration::from_millis(10);

pub struct BarrierService(Arc<LocalNode>);

pub fn server(local: &Arc<LocalNode>) -> BarrierServer<BarrierService> {
    BarrierServer::new(BarrierService(local.clone()))
}

#[tonic::async_trait]
impl Barrier for BarrierService {
    async fn place(&self, request: Request<PlaceRequest>) -> Result<Response<PlaceAnswer>, Status> {
        calling_peer_id(&self.0, &request, None)?;
        let LogIndex(index) = insert_here(&self.0).await?;
        Ok(Response::new(PlaceAnswer { index }))
    }
}

fn no_lease() -> Status {
    Status::unavailable("it does not hold the lease")
}

async fn insert_here(local: &LocalNode) -> Result<LogIndex, Status> {
    // Without the lease, another node may already have committed entries beyond the end of this log.
    if !local.handle.gate().may_answer(boottime_ms()) {
        return Err(no_lease());
    }
    let digest = CheckPart::Meta {
        from: Bytes::new(),
        limit: 0,
    };
    let inserted = local.handle.begin_check(digest).await;
    let (index, mut results) = inserted.map_err(|error| Status::unavailable(error.to_string()))?;
    // The leader tells the standbys of the commit at once only while a caller waits for the check's result.
    let _ = timeout(COMMIT_WITHIN, results.recv()).await;
    Ok(index)
}

async fn insert_on(peers: &Peers, active: &str) -> Result<LogIndex, Status> {
    let channel = peers
        .client
        .channel(active)
        .map_err(|why| Status::not_found(why.to_string()))?;
    let placed = BarrierClient::new(channel).place(PlaceRequest {}).await?;
    Ok(LogIndex(placed.into_inner().index))
}

async fn insert(local: &LocalNode, peers: &Peers) -> Result<LogIndex, String> {
    let active = local.active().ok_or("it knows no active node")?;
    let inserted = async {
        match active == local.node().name {
            true => insert_here(local).await,
            false => insert_on(peers, &active).await,
        }
    };
    let inserted = within(ANSWER_WITHIN, inserted).await;
    inserted.map_err(|why| format!("the active node {active} did not confirm the end of the log ({why})"))
}

/// Fails if this node has halted or is divergent, because a backup must not come from a replica that is known to be
/// wrong.
fn check_replica(local: &LocalNode, integrity: &Integrity) -> Result<(), Status> {
    let why = if local.view().halted.is_some() {
        "this node has halted"
    } else if integrity.trust().divergent.node == Some(local.id()) {
        "this node's replica differs from the other two"
    } else {
        return Ok(());
    };
    Err(Status::failed_precondition(format!(
        "{why}; take the snapshot on another node, and see `holdfast status`"
    )))
}

/// Waits until this node has applied a barrier, and takes the snapshot. `waiting` receives a description of what the
/// request is waiting for. The future may be cancelled.
pub(super) async fn take(
    super::Context {
        local,
        peers,
        integrity,
        ..
    }: &super::Context,
    id: u64,
    waiting: &watch::Sender<String>,
) -> Result<Arc<RealSnapshot>, Status> {
    let store = local.handle.store();
    let (mut applied, mut progress_ms) = (store.applied(), boottime_ms());
    // A new leader may have dropped the barrier, so each term needs its own.
    let mut barrier: Option<(u64, LogIndex)> = None;
    loop {
        check_replica(local, integrity)?;
        let term = local.view().term;
        let why = match barrier {
            Some((_, index)) if store.applied() >= index => {
                let taken = timeout(ANSWER_WITHIN, local.handle.snapshot(directories::preserved(id))).await;
                if let Ok(Some(snapshot)) = taken {
                    return Ok(snapshot);
                }
                "it has not finished applying its log".to_owned()
            }
            Some((inserted_in, index)) if inserted_in == term => {
                format!("it has applied the log up to entry {applied} of {index}")
            }
            _ => match insert(local, peers).await {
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
        // Applied entries count as progress only while there is a barrier of the current term to reach.
        if store.applied() > applied && barrier.is_some_and(|(inserted_in, _)| inserted_in == term) {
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
        sleep(POLL_EVERY).await;
    }
}
