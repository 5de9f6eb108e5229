//! Carries out `holdfast switchover` on the active node, and reports its steps.

use std::time::Duration;

use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::peers::Peers;
use holdfast_health::catalog::{Finding, Findings};
use holdfast_health::placement::{Facts, Node, Reason, Switchover, place};
use holdfast_health::status::software;
use holdfast_proto::control::{NodeStatus, SwitchoverEvent, SwitchoverRequest};
use holdfast_replicator::node::SwitchoverError;
use holdfast_system::clock::boottime_ms;
use tokio::sync::mpsc;
use tonic::Status;

use crate::readiness::Recheck;

/// How long a new active node may take until it serves.
const SERVING_MS_MAX: u64 = 30_000;
/// How long a switchover waits for a package update on its target. It reports the wait every `REPEAT_WAIT_MS`.
const UPDATE_WITHIN_MS: u64 = 30 * 60_000;
const REPEAT_WAIT_MS: u64 = 20_000;
/// The timeout for the replicator's next view. It is needed because a replicator that has stopped publishes no more
/// views.
const VIEW_WITHIN_MS: u64 = 2_000;
/// An operator who forces a move away from an ailing node must not wait for that node.
const FORCED_RECHECK_WITHIN: Duration = Duration::from_secs(3);
const POLL_EVERY: Duration = Duration::from_millis(50);

type Events = mpsc::Sender<Result<SwitchoverEvent, Status>>;
/// The name of the node that has taken the role.
type Outcome = Result<String, SwitchoverError>;

/// Reports a step to the client. The switchover continues even if the client has disconnected.
async fn report_step(events: &Events, step: String) {
    let _ = events
        .send(Ok(SwitchoverEvent {
            step,
            ..SwitchoverEvent::default()
        }))
        .await;
}

pub(crate) async fn run(recheck: Recheck, request: SwitchoverRequest, events: Events) {
    let Recheck { local, peers, .. } = &recheck;
    if !request.force && !await_turn(local, &request.to, &events).await {
        return;
    }
    let limit = if request.force {
        FORCED_RECHECK_WITHIN
    } else {
        Duration::MAX
    };
    let _ = tokio::time::timeout(limit, recheck.run()).await;
    for warning in recheck.warnings(&request.to) {
        report_step(&events, warning).await;
    }
    peers.await_findings().await;
    let _ = events.send(carry_out(local, peers, request, &events).await).await;
}

/// Requests the switchover and waits for its outcome. The replicator decides whether it is allowed, because the
/// published view may be out of date. After a refusal, the view is used to explain it or, with `--force`, to choose the
/// target of a second, forced request.
async fn carry_out(
    local: &LocalNode,
    peers: &Peers,
    request: SwitchoverRequest,
    events: &Events,
) -> Result<SwitchoverEvent, Status> {
    let outcome = switch_over(local, request.to.clone(), false, events).await;
    if matches!(outcome, Err(SwitchoverError::NoStandby | SwitchoverError::Unfit { .. })) {
        await_next_view(local).await;
        if let Some((name, is_forcible)) = worse_target(local, &request.to)
            && let Some(target) = peers.fresh_status(&name).await.or_else(|| peers.last_status(&name))
        {
            return match is_forcible && request.force {
                true => force(local, peers, target, events).await,
                false => Err(refusal(&target)),
            };
        }
    }
    await_serving(local, peers, outcome).await
}

async fn await_next_view(local: &LocalNode) {
    let since_ms = boottime_ms();
    while local.view().at_ms <= since_ms && boottime_ms() < since_ms + VIEW_WITHIN_MS {
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// Waits while a procedure keeps the PBX down, and while a package update runs on the target, because the package's
/// scripts would stop a PBX that has just moved there. Returns false if the operator has given up waiting.
async fn await_turn(local: &LocalNode, to: &str, events: &Events) -> bool {
    let (began_ms, mut reported_ms) = (boottime_ms(), None);
    let obstacle = || match decide(local, to)?.0 {
        Reason::AwaitsUpdate(node) if boottime_ms() < began_ms + UPDATE_WITHIN_MS => {
            let name = &local.config.cluster.nodes[node.index()].name;
            Some(format!("a package update is running on {name}"))
        }
        Reason::AwaitsProcedure => Some("a procedure keeps the PBX down; see `holdfast status`".to_owned()),
        _ => None,
    };
    while let Some(why) = obstacle() {
        if reported_ms.is_none_or(|reported_ms| boottime_ms() >= reported_ms + REPEAT_WAIT_MS) {
            reported_ms = Some(boottime_ms());
            report_step(events, format!("Waiting: {why}")).await;
        }
        tokio::time::sleep(POLL_EVERY).await;
        if events.is_closed() {
            return false;
        }
    }
    true
}

/// Returns what `place` says to a switchover without `--force`, and the facts on which it has decided.
fn decide(local: &LocalNode, to: &str) -> Option<(Reason, Facts)> {
    let (view, nodes) = (local.view(), &local.config.cluster.nodes);
    let mut facts = view.placement.as_deref().filter(|_| view.handover.is_none())?.clone();
    let to = match to {
        "" => None,
        name => Some(
            Node::ALL
                .into_iter()
                .find(|node| nodes[node.index()].name == name && Some(*node) != facts.holder())?,
        ),
    };
    facts.orders.switchover = Some(Switchover { to, force: false });
    Some((place(&facts).reason, facts))
}

/// Returns the target's name if the placement function `place` refuses it for a reason whose details only the target
/// knows. The flag is true if `--force` would override the refusal.
fn worse_target(local: &LocalNode, to: &str) -> Option<(String, bool)> {
    let ((reason, facts), nodes) = (decide(local, to)?, &local.config.cluster.nodes);
    match reason {
        Reason::NeedsForce(to) | Reason::AwaitsUpdate(to) => Some((nodes[to.index()].name.clone(), true)),
        Reason::Refused(to) if facts.findings(to).contains(Finding::ImageMissing) => {
            Some((nodes[to.index()].name.clone(), false))
        }
        _ => None,
    }
}

fn drawbacks(target: &NodeStatus) -> String {
    let (name, software) = (&target.name, target.software_differences.join("; "));
    let findings = Findings::from_bits(target.findings.unwrap_or(0));
    match target.cannot_because.as_slice() {
        [_] if !software.is_empty() => format!("the software of {name} differs: {software}"),
        [] => format!(
            "{name} is not ready: {}",
            findings.worst().map_or("`holdfast why` shows why", Finding::clause)
        ),
        reasons => format!(
            "{name} is not ready: {}",
            [reasons, &target.software_differences].concat().join("; ")
        ),
    }
}

fn refusal(target: &NodeStatus) -> Status {
    let why = match software::missing_required(target) {
        Some(image) => format!(
            "the PBX could not start on {}, which lacks {}; copy the image first",
            target.name, image.name
        ),
        None => format!("{}. Correct that, or add --force if it is harmless", drawbacks(target)),
    };
    Status::failed_precondition(format!("{why}. Nothing was changed"))
}

async fn force(
    local: &LocalNode,
    peers: &Peers,
    target: NodeStatus,
    events: &Events,
) -> Result<SwitchoverEvent, Status> {
    report_step(events, format!("Warning: {}", drawbacks(&target))).await;
    let is_forced = true;
    await_serving(local, peers, switch_over(local, target.name, is_forced, events).await).await
}

async fn switch_over(local: &LocalNode, to: String, is_forced: bool, events: &Events) -> Outcome {
    let from = local.node().name.clone();
    let to = Some(to).filter(|to| !to.is_empty());
    let mut handing_over = std::pin::pin!(local.handle.switch_over(to, is_forced));
    // The first step is announced only when the switchover has begun, because the request may be refused.
    let has_begun = || local.view().handover.is_some();
    let was_running_before = has_begun();
    let ended = loop {
        match tokio::time::timeout(POLL_EVERY, &mut handing_over).await {
            Ok(outcome) => break Some(outcome),
            Err(_) if has_begun() && !was_running_before => break None,
            Err(_) => {}
        }
    };
    if !matches!(ended, Some(Err(_))) {
        let stopping = format!("{from}: stopping the PBX and releasing the VIP");
        report_step(events, stopping).await;
    }
    let outcome = match ended {
        Some(outcome) => outcome,
        None => handing_over.await,
    };
    let active = outcome?;
    report_step(events, format!("{active} has taken the active role")).await;
    Ok(active)
}

/// Waits until the new active node serves the files and holds the VIP, because the operator expects to use that node
/// when the command returns. The PBX's units may take longer to start.
async fn await_serving(local: &LocalNode, peers: &Peers, outcome: Outcome) -> Result<SwitchoverEvent, Status> {
    let active = outcome.map_err(|why| Status::failed_precondition(why.to_string()))?;
    let until_ms = boottime_ms() + SERVING_MS_MAX;
    let is_serving = |status: &NodeStatus| {
        status.writable
            && (local.running().vip.is_none() || status.agent.as_ref().is_some_and(|report| report.vip_held))
    };
    while boottime_ms() < until_ms {
        if peers.fresh_status(&active).await.as_ref().is_some_and(is_serving) {
            return Ok(SwitchoverEvent {
                step: String::new(),
                done: true,
                active,
            });
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
    Err(Status::deadline_exceeded(format!(
        "{active} has the active role, but after {} s it does not serve the files or hold the VIP; `holdfast status` shows why",
        SERVING_MS_MAX / 1000
    )))
}
