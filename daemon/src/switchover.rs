//! Carries out `holdfast switchover` on the active node, and reports its steps.

use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::control::{NodeStatus, SwitchoverEvent, SwitchoverRequest};
use holdfast_replicator::runtime::clock::boottime_ms;
use holdfast_status::software;
use tokio::sync::mpsc;
use tonic::Status;

use crate::local::LocalNode;
use crate::orders;
use crate::orders::Register;
use crate::peers::Peers;

/// How long a new active node may take until it serves.
const SERVING_MS_MAX: u64 = 30_000;
const LOOK_EVERY: Duration = Duration::from_millis(50);

type Events = mpsc::Sender<Result<SwitchoverEvent, Status>>;

/// The switchover continues if the client has gone.
async fn report_step(events: &Events, step: String) {
    let _ = events
        .send(Ok(SwitchoverEvent {
            step,
            ..SwitchoverEvent::default()
        }))
        .await;
}

pub(crate) async fn run(
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    register: Arc<Register>,
    request: SwitchoverRequest,
    events: Events,
) {
    peers.refresh().await;
    let last = match differing_target(&peers, &register, &request.to) {
        None => switch_over(&local, &peers, request.to, &events).await,
        Some(target) => switch_to_differing(&local, &peers, &register, target, request.force, &events).await,
    };
    let _ = events.send(last).await;
}

/// Returns the standby that would take over, if it differs from the active node or lacks an image.
fn differing_target(peers: &Peers, register: &Register, to: &str) -> Option<NodeStatus> {
    let state = peers.state();
    let asked = state
        .peers
        .iter()
        .filter(|(name, _)| (to.is_empty() || to == *name) && !state.silent.contains_key(*name));
    let candidates = asked
        .map(|(_, heard)| &heard.status)
        .filter(|it| it.could_take_over || differences(it) > 0);
    let is_drained = |status: &NodeStatus| register.is_on(&orders::drain(&status.name));
    let best = candidates
        .filter(|it| !is_drained(it))
        .min_by_key(|it| (lacks_required(it), it.obstacles.len(), differences(it)))?;
    (lacks_required(best) || differences(best) > 0).then(|| best.clone())
}

fn differences(status: &NodeStatus) -> usize {
    status.software_differences.len() + status.obstacles.len()
}

fn lacks_required(status: &NodeStatus) -> bool {
    software::missing_required(status).is_some()
}

async fn switch_to_differing(
    local: &LocalNode,
    peers: &Peers,
    register: &Register,
    target: NodeStatus,
    is_forced: bool,
    events: &Events,
) -> Result<SwitchoverEvent, Status> {
    let warning = if target.obstacles.is_empty() {
        format!(
            "the software of {} differs: {}",
            target.name,
            target.software_differences.join("; ")
        )
    } else {
        format!(
            "{} is not ready: {}",
            target.name,
            [&target.obstacles[..], &target.software_differences]
                .concat()
                .join("; ")
        )
    };
    let refuse = |why| Err(Status::failed_precondition(format!("{why}. Nothing was changed")));
    if let Some(image) = software::missing_required(&target) {
        return refuse(format!(
            "the PBX could not start on {}, which lacks {}; copy the image first",
            target.name, image.name
        ));
    } else if !is_forced {
        return refuse(format!(
            "{warning}. Make it equal, or add --force if the difference is harmless"
        ));
    }
    report_step(events, format!("Warning: {warning}")).await;
    let key = orders::force(&target.name);
    register.announce(&key, local.view().term.to_string()).await;
    // If the standby has not become eligible by then, the switchover is refused below.
    let timers = &local.config.timers;
    tokio::time::sleep(timers.tick * timers.heartbeat_ticks * 3).await;
    let last = switch_over(local, peers, target.name, events).await;
    register.set_value(&key, String::new());
    last
}

async fn switch_over(local: &LocalNode, peers: &Peers, to: String, events: &Events) -> Result<SwitchoverEvent, Status> {
    let from = local.node().name.clone();
    let to = Some(to).filter(|to| !to.is_empty());
    let mut handing_over = std::pin::pin!(local.handle.switch_over(to));
    // The first step is announced only when the switchover has begun, because the request may be refused.
    let has_begun = || local.view().handover.is_some();
    let is_anothers = has_begun();
    let ended = loop {
        match tokio::time::timeout(LOOK_EVERY, &mut handing_over).await {
            Ok(outcome) => break Some(outcome),
            Err(_) if has_begun() && !is_anothers => break None,
            Err(_) => {}
        }
    };
    if !matches!(ended, Some(Err(_))) {
        let stopping = format!("{from}: stopping the PBX gracefully and releasing the VIP");
        report_step(events, stopping).await;
    }
    let outcome = match ended {
        Some(outcome) => outcome,
        None => handing_over.await,
    };
    let active = outcome.map_err(|why| Status::failed_precondition(why.to_string()))?;
    report_step(events, format!("{active} has taken the active role")).await;
    serving(local, peers, active).await
}

/// Says so when the new active node serves the files and has the address: who asked for it would go there now. The PBX's units
/// may take longer.
async fn serving(local: &LocalNode, peers: &Peers, active: String) -> Result<SwitchoverEvent, Status> {
    let until_ms = boottime_ms() + SERVING_MS_MAX;
    let is_serving = |status: &NodeStatus| {
        status.writable && (local.config.vip.is_none() || status.agent.as_ref().is_some_and(|report| report.vip_held))
    };
    while boottime_ms() < until_ms {
        if peers.fresh(&active).await.as_ref().is_some_and(is_serving) {
            return Ok(SwitchoverEvent {
                step: String::new(),
                done: true,
                active,
            });
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Err(Status::deadline_exceeded(format!(
        "{active} has the active role, but after {} s it does not serve the files or hold the VIP; `holdfast status` shows why",
        SERVING_MS_MAX / 1000
    )))
}
