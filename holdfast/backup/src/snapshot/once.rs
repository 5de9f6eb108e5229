//! Lets a job that all nodes start at about the same time run on only one of them.
//!
//! The nodes take turns until a success is recorded, so one of them takes over after a failure. They claim their turns
//! in the register, which is the replicated key-value store for state outside the log.

use super::Context;
use super::registry::Reservation;
use holdfast_cluster::node::orders::Register;
use holdfast_health::status::jobs;
use holdfast_proto::snapshot::CreateRequest;
use holdfast_replicator::register::turns;
use holdfast_system::clock::unix_ms;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::Status;

/// A success on another node within this time of the request counts as the same run of the job, because the nodes'
/// timers do not fire together.
const SAME_ROUND_MS: u64 = 5 * 60 * 1000;
/// The active node waits this long before each attempt, so that a standby gets the job first.
const ACTIVE_WAITS: Duration = Duration::from_secs(5);

pub(super) enum Turn<'a> {
    Mine(Reservation<'a>, Claim<'a>),
    DoneBy(String),
}

/// A job's turn among the nodes, and among the callers on this node. Dropping it ends the turn.
pub(super) struct Claim<'a> {
    // This is dropped first, because the next caller on this node writes the same key.
    pub(super) in_cluster: turns::Turn<'a, Register>,
    _on_node: LocalClaim<'a>,
}

struct LocalClaim<'a>(&'a Context, String);

impl Drop for LocalClaim<'_> {
    fn drop(&mut self) {
        self.0.claimed.lock().remove(&self.1);
    }
}

/// Makes one attempt. The error names the node that has the turn.
pub(super) async fn claim<'a>(
    context: &'a Context,
    job: &str,
    rivals: &mut turns::Rivals,
) -> Result<Claim<'a>, String> {
    if !context.claimed.lock().insert(job.to_owned()) {
        return Err(context.local.node().name.clone());
    }
    Ok(Claim {
        _on_node: LocalClaim(context, job.to_owned()),
        in_cluster: turns::Turn::claim(&*context.register, job, rivals).await?,
    })
}

/// Waits before the next claim. The delay is random, so that two nodes that have both withdrawn their claims do not
/// collide again.
pub(super) async fn pause_between_claims() {
    sleep(Duration::from_millis(rand::random_range(300..1500))).await;
}

/// Waits until this node may run the job, or another node has completed it. `waiting` receives a description of what
/// the request is waiting for. The future may be cancelled.
pub(super) async fn wait_for_turn<'a>(
    context: &'a Context,
    request: &CreateRequest,
    waiting: &watch::Sender<String>,
) -> Result<Turn<'a>, Status> {
    let name = &request.name;
    let (began_unix_ms, revision_before) = (unix_ms(), jobs::revision(&context.register.current(), name));
    let mut rivals = turns::Rivals::default();
    loop {
        if context.local.is_active() {
            sleep(ACTIVE_WAITS).await;
        }
        let claimed = match claim(context, name, &mut rivals).await {
            Ok(turn) => {
                let temporary = true;
                Ok(Turn::Mine(context.snapshots.reserve(name, temporary)?, turn))
            }
            Err(rival) => Err(rival),
        };
        if let Some(success) = jobs::last_success(&context.register.current(), name) {
            // A node that is asked again after its own success runs the job again.
            let is_recent =
                success.node != context.local.node().name && success.unix_ms.abs_diff(began_unix_ms) < SAME_ROUND_MS;
            let is_new = success.revision > revision_before && success.unix_ms > began_unix_ms;
            if (is_recent || is_new) && !request.even_if_done {
                return Ok(Turn::DoneBy(success.node.clone()));
            }
        }
        let rival = match claimed {
            Ok(mine) => return Ok(mine),
            Err(rival) => rival,
        };
        waiting.send_replace(format!(
            "{name} is running on {rival}; this node takes over if it fails"
        ));
        pause_between_claims().await;
    }
}
