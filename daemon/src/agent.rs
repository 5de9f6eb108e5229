//! vip-agent follows the lease here, and its reports come in.

use super::shared::Shared;
use crate::orders;
use holdfast_proto::control::agent_server::Agent;
use holdfast_proto::control::{self, AgentReport, LeaseFacts};
use holdfast_replicator::clock::unix_ms;
use holdfast_replicator::roles::Role;
use holdfast_replicator::view::View;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

pub(crate) struct AgentService(pub(crate) Arc<Shared>);

#[tonic::async_trait]
impl Agent for AgentService {
    type FollowStream = ReceiverStream<Result<LeaseFacts, Status>>;

    async fn follow(&self, request: Request<Streaming<AgentReport>>) -> Result<Response<Self::FollowStream>, Status> {
        let (facts, stream) = mpsc::channel(8);
        tracing::info!("vip-agent is connected");
        let (here, gone) = oneshot::channel();
        tokio::spawn(receive(self.0.clone(), request.into_inner(), here));
        tokio::spawn(send(self.0.clone(), facts, gone));
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

/// It reports at least once a second.
const REPORTS_WITHIN_S: u32 = 5;

/// A standby's facts include news of the active node's PBX, which does not show in the view.
const STANDBY_FACTS_EVERY: Duration = Duration::from_secs(1);

/// The seconds are counted one by one, so that a pause of the whole machine does not disconnect the agent.
async fn next_report(reports: &mut Streaming<AgentReport>) -> Option<AgentReport> {
    for _ in 0..REPORTS_WITHIN_S {
        if let Ok(report) = tokio::time::timeout(Duration::from_secs(1), reports.message()).await {
            return report.ok().flatten();
        }
    }
    None
}

async fn receive(shared: Arc<Shared>, mut reports: Streaming<AgentReport>, _here: oneshot::Sender<()>) {
    // One that stands still is as good as gone. If it goes on, it finds the connection cut and makes another one.
    while let Some(report) = next_report(&mut reports).await {
        shared.reload.hear(&report);
        if shared.view().role.accepts() {
            for (key, value) in &report.records {
                shared.orders.set_value(
                    format!("{}{key}", orders::RECORD_PREFIX),
                    value.clone(),
                    &shared.node().name,
                );
            }
        }
        {
            let mut state = shared.agent_state();
            state.agent = Some(report);
            state.agent_gone_since = None;
        }
        shared.tell_agent_facts();
    }
    {
        let mut state = shared.agent_state();
        state.agent = None;
        state.agent_gone_since = Some(unix_ms());
    }
    tracing::warn!("vip-agent has disconnected");
    shared.tell_agent_facts();
}

/// Ends when its reports aren't taken any more, so that it connects anew.
async fn send(shared: Arc<Shared>, facts: mpsc::Sender<Result<LeaseFacts, Status>>, mut gone: oneshot::Receiver<()>) {
    let mut view = shared.handle.view();
    let mut orders = shared.orders.changes();
    let mut reloads = shared.reload.requests();
    let mut told = None;
    let mut restore = crate::backup::RestoreGuard::default();
    loop {
        let latest = view.take();
        let now = restore.apply(&shared, lease_facts(&shared, &latest));
        // Most changes of the view do not concern the agent. A role without a lease is repeated, because the agent
        // counts its grace period from the last message.
        let lacks_lease = latest.role != Role::None && latest.lease_until_ms == 0;
        if told.as_ref() != Some(&now) || lacks_lease {
            told = Some(now.clone());
            tokio::select! {
                sent = facts.send(Ok(now)) => if sent.is_err() { return },
                _ = &mut gone => return,
            }
        }
        tokio::select! {
            changed = view.changed() => if !changed { return },
            Ok(()) = orders.changed() => {}
            Ok(()) = reloads.changed() => {}
            () = tokio::time::sleep(STANDBY_FACTS_EVERY), if latest.role == Role::None => {}
            _ = &mut gone => return,
        }
    }
}

fn lease_facts(shared: &Shared, view: &View) -> LeaseFacts {
    // This is read first, so that the orders are at least as new.
    let orders_unconfirmed = !shared.orders.is_confirmed_in(view.role.term());
    let given = shared.orders.current();
    LeaseFacts {
        orders_unconfirmed,
        node: shared.node().name.clone(),
        active: shared.active().unwrap_or_default(),
        mount_path: shared.config.mount.path.display().to_string(),

        pid: std::process::id(),
        pbx_stopped: orders::in_force(&given, orders::STOP).is_some(),
        maintenance: orders::in_force(&given, orders::MAINTENANCE).is_some(),
        stop_revision: orders::revision(&given, orders::STOP),
        restart_revision: orders::revision(&given, orders::RESTART),
        clear_revision: orders::revision(&given, orders::CLEAR),
        records: orders::below(&given, orders::RECORD_PREFIX)
            .map(|(key, order)| (key, order.value.clone()))
            .collect(),
        part_restarts: orders::below(&given, orders::RESTART_PREFIX)
            .map(|(key, order)| (key, order.revision))
            .collect(),
        pbx_stable_elsewhere: shared.is_pbx_stable_elsewhere(),
        config_revision: shared.reload.revision(),
        vip_served_elsewhere: count_peers(shared, |role, agent| {
            role == control::Role::Active && agent.vip_held && !agent.gives_up
        }) > 0,
        vip_unanswered: count_peers(shared, |_, agent| agent.vip_unanswered) == 2,
        peer_reach: peer_reach(shared),
        ..view.lease_facts()
    }
}

fn peer_reach(shared: &Shared) -> Vec<control::ReachReport> {
    let state = shared.peer_state();
    let answering = state.peers.iter().filter(|(name, _)| !state.silent.contains_key(*name));
    answering
        .filter_map(|(_, heard)| heard.status.agent.as_ref()?.reach.clone())
        .collect()
}

/// Counts the peers that answer and whose role and agent's report match.
fn count_peers(shared: &Shared, matches: impl Fn(control::Role, &AgentReport) -> bool) -> usize {
    let state = shared.peer_state();
    let answering = state.peers.iter().filter(|(name, _)| !state.silent.contains_key(*name));
    answering
        .filter(|(_, heard)| {
            heard
                .status
                .agent
                .as_ref()
                .is_some_and(|agent| matches(heard.status.role(), agent))
        })
        .count()
}
