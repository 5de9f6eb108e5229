//! The gRPC service `Agent`, to which vip-agent connects on the daemon's Unix socket.
//!
//! Each connection has two tasks. One streams `LeaseFacts` to the agent: the node's role, its lease and the operator's
//! orders. The agent holds the VIP and runs the PBX only as far as these allow. The other task receives the agent's
//! reports.

use super::AgentLink;
use holdfast_cluster::node::restore::RestoreGuard;
use holdfast_fuse_mount::traffic;
use holdfast_health::status::Key;
use holdfast_proto::control::agent_server::Agent;
use holdfast_proto::control::{self, AgentReport, LeaseFacts};
use holdfast_replicator::node::disk_health::Fault;
use holdfast_replicator::node::role::Role;
use holdfast_replicator::node::view::View;
use holdfast_replicator::register;
use holdfast_system::clock::boottime_ms;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

pub(crate) struct AgentService(pub(crate) Arc<AgentLink>);

#[tonic::async_trait]
impl Agent for AgentService {
    type FollowStream = ReceiverStream<Result<LeaseFacts, Status>>;

    async fn follow(&self, request: Request<Streaming<AgentReport>>) -> Result<Response<Self::FollowStream>, Status> {
        let (sender, stream) = mpsc::channel(8);
        tracing::info!("vip-agent is connected");
        // Nothing is sent on this channel. The receiving task drops its end when it stops, which stops the sending
        // task.
        let (alive, disconnected) = oneshot::channel();
        let connection = Connection {
            link: self.0.clone(),
            _alive: alive,
        };
        tokio::spawn(receive_reports(connection, request.into_inner()));
        tokio::spawn(send_facts(self.0.clone(), sender, disconnected));
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

/// The agent is disconnected after this many seconds without a report. It normally reports at least once a second.
const REPORTS_WITHIN_S: u32 = 5;

/// How often a standby recomputes the facts for its agent. They include the state of the active node's PBX, which can
/// change without a change of the replicator's view.
const STANDBY_FACTS_EVERY: Duration = Duration::from_secs(1);

/// The rate of file accesses (`traffic::scans`) that shows that a starting PBX makes progress. A start that waits for a
/// slow disk still reaches this rate.
const SCANS_PER_S_MIN: u64 = 50;

/// Measures how often programs access files on the mount.
struct ScanRate {
    /// When the last sample was taken, on `CLOCK_BOOTTIME`.
    sampled_ms: u64,
    /// The value of `traffic::scans` at that time.
    scans: u64,
    was_high: bool,
}

impl ScanRate {
    fn new() -> Self {
        Self {
            sampled_ms: boottime_ms(),
            scans: traffic::scans(),
            was_high: false,
        }
    }

    /// Returns true if the rate between the last two samples has reached `SCANS_PER_S_MIN`. It takes a new sample if
    /// the last one is at least a second old.
    fn is_high(&mut self) -> bool {
        let elapsed_ms = boottime_ms() - self.sampled_ms;
        if elapsed_ms >= 1000 {
            let scans = traffic::scans();
            self.was_high = (scans - self.scans) * 1000 / elapsed_ms >= SCANS_PER_S_MIN;
            self.scans = scans;
            self.sampled_ms += elapsed_ms;
        }
        self.was_high
    }
}

/// Waits for the agent's next report. The timeout is counted in steps of one second, so that a pause of the whole
/// machine does not disconnect the agent.
async fn next_report(reports: &mut Streaming<AgentReport>) -> Option<AgentReport> {
    for _ in 0..REPORTS_WITHIN_S {
        if let Ok(report) = tokio::time::timeout(Duration::from_secs(1), reports.message()).await {
            return report.ok().flatten();
        }
    }
    None
}

/// Processes the agent's reports until it disconnects or falls silent.
async fn receive_reports(connection: Connection, mut reports: Streaming<AgentReport>) {
    let link = &*connection.link;
    // An agent that hangs is treated as disconnected. If it resumes, it finds the connection closed and reconnects.
    while let Some(report) = next_report(&mut reports).await {
        link.reload.units.send_replace(report.units_config.clone());
        // A report carries records that the agent wants the cluster to remember. A standby's agent may write only the
        // record about its own node.
        let is_active = link.local.view().role.accepts();
        for (key, value) in register::records(&report, &link.local.node().name, is_active) {
            link.register.set_record(&key, value);
        }
        link.set_report(Some(report));
    }
    tracing::warn!("vip-agent has disconnected");
}

/// Withdraws the agent's report when the connection ends, even by a panic.
struct Connection {
    link: Arc<AgentLink>,
    /// Dropping this ends the task that sends to the agent.
    _alive: oneshot::Sender<()>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.link.set_report(None);
    }
}

/// Streams the lease facts to the agent. The stream ends when `receive_reports` stops accepting the agent's reports, so
/// that the agent reconnects.
async fn send_facts(
    link: Arc<AgentLink>,
    sender: mpsc::Sender<Result<LeaseFacts, Status>>,
    mut disconnected: oneshot::Receiver<()>,
) {
    let mut views = link.local.handle.view();
    let mut orders = link.register.changes();
    let mut reloads = link.reload.revision.subscribe();
    let mut rechecks = link.rechecks.requests();
    let mut is_releasing = link.is_releasing.subscribe();
    let mut last_sent = None;
    let mut restore = RestoreGuard::default();
    let mut scan_rate = ScanRate::new();
    loop {
        let is_scanned = scan_rate.is_high();
        let view = views.take();
        let mut facts = lease_facts(&link, &view, &mut restore);
        facts.recheck = *rechecks.borrow_and_update();
        if *is_releasing.borrow_and_update() && facts.role() == control::Role::Active {
            facts.set_role(control::Role::Handover);
        }
        facts.mount_is_scanned = is_scanned;
        facts.is_full = view.full || view.disk.as_ref().is_some_and(|disk| disk.fault == Fault::Full);
        link.state().is_restoring = restore.is_unfinished;
        // Most changes of the view do not concern the agent, so unchanged facts are not sent again. The exception is a
        // role without a lease, because the agent counts its grace period from the last message.
        let lacks_lease = view.role != Role::None && view.lease_until_ms == 0;
        if last_sent.as_ref() != Some(&facts) || lacks_lease {
            last_sent = Some(facts.clone());
            // The agent may have stopped reading, so the end of the connection must interrupt the send.
            tokio::select! {
                sent = sender.send(Ok(facts)) => if sent.is_err() { return },
                _ = &mut disconnected => return,
            }
        }
        // Wait until one of the inputs of the facts may have changed.
        tokio::select! {
            changed = views.changed() => if !changed { return },
            Ok(()) = orders.changed() => {}
            Ok(()) = reloads.changed() => {}
            Ok(()) = rechecks.changed() => {}
            Ok(()) = is_releasing.changed() => {}
            () = tokio::time::sleep(STANDBY_FACTS_EVERY), if view.role == Role::None => {}
            _ = &mut disconnected => return,
        }
    }
}

/// Builds the facts for the agent from the replicator's view, the peers' status and the register.
fn lease_facts(link: &AgentLink, view: &View, restore: &mut RestoreGuard) -> LeaseFacts {
    // The register holds the operator's orders, such as `holdfast pbx stop`. A newly active node confirms them by
    // reading its peers' copies, and starts no unit before that. Read the confirmation first and the orders afterwards,
    // so that the agent never gets older orders marked as confirmed.
    let orders_unconfirmed = !link.register.is_confirmed_in(view.role.term());
    let config_revision = *link.reload.revision.borrow();
    let facts = LeaseFacts {
        orders_unconfirmed,
        alone: view.alone,
        began_empty: link.began_empty,
        node: link.local.node().name.clone(),
        active: link.local.active().unwrap_or_default(),
        mount_path: link.local.config.mount.path.display().to_string(),
        pid: std::process::id(),
        pbx_stable_elsewhere: link.is_pbx_stable_elsewhere(),
        config_revision,
        vip_served_elsewhere: count_peers(link, keeps_vip) > 0,
        // Both peers probe the VIP, and neither gets an answer.
        vip_unanswered: count_peers(link, |_, agent| agent.vip_unanswered) == 2,
        peer_reach: peer_reach(link),
        ..view.lease_facts()
    };
    let orders = link.register.current();
    // A restore raises one of these revisions after it has set its marker in the file system. `RestoreGuard` uses their
    // sum to avoid reading the marker at every renewal of the lease.
    let revision = register::stop_revision(&orders, &facts.node) + Key::Reserved.revision(&orders);
    restore.refresh(&link.local, &facts, revision);
    register::with_orders(facts, &orders, restore.is_unfinished)
}

/// Returns what the agents of the answering peers report about the gateways and targets that they reach.
fn peer_reach(link: &AgentLink) -> Vec<control::ReachReport> {
    let state = link.peers.state();
    let answering = state.peers.iter().filter(|(name, _)| !state.silent.contains_key(*name));
    answering
        .filter_map(|(_, heard)| heard.status.agent.as_ref()?.reach.clone())
        .collect()
}

/// Returns true for an active node whose agent holds the VIP and has not given up. That makes the VIP the cluster's
/// own, whether or not the PBX serves.
fn keeps_vip(role: control::Role, agent: &AgentReport) -> bool {
    role == control::Role::Active && agent.vip_held && !agent.gives_up
}

/// Counts the reachable peers whose role and agent report satisfy `matches`.
fn count_peers(link: &AgentLink, matches: impl Fn(control::Role, &AgentReport) -> bool) -> usize {
    let state = link.peers.state();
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
