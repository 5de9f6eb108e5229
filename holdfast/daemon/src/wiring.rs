//! Creates the parts of a serving node, and gives each task and service only the parts that it needs.
//!
//! `serve` in `lib.rs` calls [`create`] for the shared parts, [`routes`] for the gRPC services and [`Tasks::start`] for
//! the background tasks.

use std::sync::Arc;

use holdfast_backup::snapshot;
use holdfast_cluster::node::integrity::{self, Integrity};
use holdfast_cluster::node::live::Live;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::{self, Register};
use holdfast_cluster::node::peers::Peers;
use holdfast_cluster::node::restore;
use holdfast_health::status::Key;
use holdfast_monitoring::panics::{essential, restarting};
use holdfast_monitoring::{Monitor, role_events};
use holdfast_proto::backups::holds_server::HoldsServer;
use holdfast_proto::configure::coordinator_server::CoordinatorServer;
use holdfast_proto::configure::participant_server::ParticipantServer;
use holdfast_proto::connections::connections_server::ConnectionsServer;
use holdfast_proto::control::agent_server::AgentServer;
use holdfast_proto::control::control_server::ControlServer;
use holdfast_proto::control::operator_server::OperatorServer;
use holdfast_proto::control::places_server::PlacesServer;
use holdfast_proto::control::waiting_orders_server::WaitingOrdersServer;
use holdfast_proto::control::{NodeStatus, Role};
use holdfast_proto::copy::copy_server::CopyServer;
use holdfast_proto::diagnostics::diagnostics_server::DiagnosticsServer;
use holdfast_proto::failover::drill_server::DrillServer;
use holdfast_proto::failover::exits_server::ExitsServer;
use holdfast_proto::joining::joining_server::JoiningServer;
use holdfast_proto::local_files::local_files_server::LocalFilesServer;
use holdfast_proto::recordings::recordings_server::RecordingsServer;
use holdfast_proto::recordings::retention_server::RetentionServer;
use holdfast_proto::recovery::founding_server::FoundingServer;
use holdfast_proto::recovery::moves_server::MovesServer;
use holdfast_proto::repair::repair_server::RepairServer;
use holdfast_proto::setup::host_server::HostServer;
use holdfast_proto::setup::machine_server::MachineServer;
use holdfast_proto::software::software_server::SoftwareServer;
use holdfast_recordings::service::Sessions;
use holdfast_replicator::NodeId;
use holdfast_replicator::runtime::net::reach::Reach;
use holdfast_storage::error::StoreError;
use holdfast_system::clock::unix_ms;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::service::Routes;

use crate::agent::{AgentLink, AgentService};
use crate::configure::{CoordinatorService, ParticipantService};
use crate::connections::ConnectionsService;
use crate::control::ControlService;
use crate::diagnostics::DiagnosticsService;
use crate::drill::DrillService;
use crate::exits::ExitService;
use crate::host::HostService;
use crate::local_files::LocalFilesService;
use crate::membership::{self, MembershipService};
use crate::mounts::{self, Mounts};
use crate::operator::OperatorService;
use crate::recovery::{self, BootstrapService, MovesService};
use crate::repair::{self, RepairService, Repairer};
use crate::replacement::Replacements;
use crate::resync::{Offers, ResyncService};
use crate::status::{self, Sources};
use crate::used_files::UsedFiles;
use crate::waiting::WaitingService;
use crate::{classes, last_heard, procedures, readiness, software, space};

/// Creates the parts that tasks and services share. They are returned as `Sources`, because the node's status is built
/// from them.
pub(crate) fn create(local: Arc<LocalNode>, monitor: Arc<Monitor>) -> Result<Arc<Sources>, StoreError> {
    procedures::note_start(&local.config.file, &monitor);
    let peers = Arc::new(Peers::new(local.clone()));
    let register = Arc::new(Register::open(local.clone(), peers.clone()));
    let agent = Arc::new(AgentLink::new(local.clone(), peers.clone(), register.clone()));
    let integrity = Arc::new(Integrity::open(local.clone())?);
    let repairer = Arc::new(Repairer::new(
        local.clone(),
        peers.clone(),
        integrity.clone(),
        monitor.clone(),
    ));
    let backup = Arc::<restore::Facts>::default();
    let recordings = Arc::new(Sessions::new(
        local.clone(),
        peers.clone(),
        register.clone(),
        backup.clone(),
    ));
    let used_files = UsedFiles::new(
        local.clone(),
        peers.clone(),
        register.clone(),
        agent.clone(),
        monitor.clone(),
    );
    let parts = Sources {
        recheck: readiness::Recheck {
            local: local.clone(),
            peers: peers.clone(),
            agent: agent.clone(),
            used_files: Arc::new(used_files),
        },
        mounts: Arc::new(Mounts {
            local: local.clone(),
            agent: agent.clone(),
            recordings: recordings.clone(),
            monitor: monitor.clone(),
            state: Mutex::default(),
        }),
        installer: ParticipantService::new(local.clone(), agent.clone(), register.clone(), recordings.clone()),
        offers: Arc::new(Offers::new(local.clone(), peers.clone())),
        changed_files: status::ChangedFiles::new(local.handle.clone()),
        repairer,
        snapshots: Arc::default(),
        local_files: LocalFilesService::new(local.clone()),
        server: Arc::default(),
        space: Arc::default(),
        backup,
        memory: status::Memory::default(),
        started_ms: unix_ms(),
        local,
        peers,
        register,
        agent,
        integrity,
        recordings,
        monitor,
    };
    Ok(Arc::new(parts))
}

/// Returns the gRPC services of the Unix socket and those of the control port, in that order. Local commands and
/// vip-agent use the socket, and the other nodes use the port.
pub(crate) fn routes(parts: &Arc<Sources>, replacements: &Replacements) -> (Routes, Routes) {
    let Sources {
        local, peers, register, ..
    } = &**parts;
    let host = HostService {
        agent: parts.agent.clone(),
        monitor: parts.monitor.clone(),
        local: local.clone(),
        peers: peers.clone(),
        register: register.clone(),
    };
    // These services are offered on both the socket and the port.
    let both = Routes::new(ControlServer::new(ControlService {
        local: local.clone(),
        peers: peers.clone(),
        repairer: parts.repairer.clone(),
        status: parts.clone(),
    }))
    .add_service(OperatorServer::new(OperatorService {
        local: local.clone(),
        peers: peers.clone(),
        register: register.clone(),
    }))
    .add_service(DrillServer::new(DrillService {
        recheck: parts.recheck.clone(),
        monitor: parts.monitor.clone(),
        local: local.clone(),
        peers: peers.clone(),
        register: register.clone(),
    }))
    .add_service(HostServer::new(host.clone()))
    .add_service(MachineServer::new(host))
    .add_service(LocalFilesServer::new(parts.local_files.clone()))
    .add_service(RetentionServer::from_arc(parts.recordings.clone()))
    .add_service(HoldsServer::from_arc(parts.recordings.clone()))
    .add_service(SoftwareServer::new(software::SoftwareService {
        local: local.clone(),
        peers: peers.clone(),
        register: register.clone(),
        agent: parts.agent.clone(),
        recheck: parts.recheck.clone(),
        sending: Arc::default(),
    }))
    .add_service(DiagnosticsServer::new(DiagnosticsService(local.clone())))
    .add_service(ConnectionsServer::new(ConnectionsService::start(local, peers)));
    let snapshots = Arc::new(snapshot::Context {
        local: local.clone(),
        peers: peers.clone(),
        register: register.clone(),
        integrity: parts.integrity.clone(),
        snapshots: parts.snapshots.clone(),
        claimed: Default::default(),
    });
    // These services are only for programs on this node.
    let socket = both
        .clone()
        .add_service(CoordinatorServer::new(CoordinatorService {
            applies: Arc::default(),
            local: local.clone(),
            peers: peers.clone(),
            register: register.clone(),
            participant: parts.installer.clone(),
        }))
        .add_service(snapshot::server(snapshots.clone()))
        .add_service(snapshot::jobs_server(snapshots))
        .add_service(PlacesServer::new(MembershipService {
            local: local.clone(),
            peers: peers.clone(),
            register: register.clone(),
        }))
        .add_service(WaitingOrdersServer::new(WaitingService::new(register.clone())))
        .add_service(FoundingServer::new(BootstrapService(local.clone())))
        .add_service(holdfast_backup::service::server(&parts.register))
        .add_service(RecordingsServer::from_arc(parts.recordings.clone()))
        .add_service(AgentServer::new(AgentService(parts.agent.clone())));
    // These services are only for other nodes.
    let port = both
        .add_service(ExitsServer::new(ExitService(local.clone())))
        .add_service(MovesServer::new(MovesService {
            local: local.clone(),
            peers: peers.clone(),
            register: register.clone(),
        }))
        .add_service(JoiningServer::new(replacements.clone()))
        .add_service(ParticipantServer::new(parts.installer.clone()))
        .add_service(snapshot::barrier_server(&parts.local))
        .add_service(CopyServer::new(ResyncService::new(parts.repairer.clone())))
        .add_service(RepairServer::new(RepairService(parts.repairer.clone())));
    (socket, port)
}

/// Creates the service through which a new machine joins in place of a node.
pub(crate) fn replacements(parts: &Sources) -> Replacements {
    Replacements {
        local: parts.local.clone(),
        register: parts.register.clone(),
        files: Arc::default(),
    }
}

/// The background tasks. Dropping this ends them.
#[derive(Default)]
pub(crate) struct Tasks {
    running: JoinSet<()>,
}

impl Tasks {
    pub(crate) fn start(parts: &Arc<Sources>, replacements: &Replacements, reach: &watch::Sender<Arc<Reach>>) -> Self {
        let mut tasks = Self::default();
        // A panic in one of these two tasks aborts the daemon. All other tasks are started again after a panic.
        tasks.running.spawn(essential(mounts::follow(parts.mounts.clone())));
        tasks.running.spawn(essential(forward_peer_settings(
            parts.local.live.clone(),
            reach.clone(),
        )));
        tasks.spawn_restarting(&parts.repairer, repair::follow);
        tasks.spawn_restarting(&parts.repairer, repair::follow_scrub);
        tasks.spawn_restarting(&parts.repairer, repair::watch_digests);
        tasks.spawn_restarting(&parts.integrity, integrity::persist_trust);
        tasks.spawn_restarting(&parts.local, last_heard::follow);
        tasks.spawn_restarting(&parts.local, classes::call_records::follow);
        tasks.spawn_restarting(&parts.local, crate::remote::limit_rate);
        tasks.spawn_restarting(&parts.local, crate::remote::watch_writes);
        tasks.spawn_restarting(&parts.local, crate::remote::measure_round_trips);
        tasks.spawn_restarting(&parts.local, recovery::record);
        tasks.spawn_restarting(replacements, Replacements::follow);
        tasks.spawn_restarting(&parts.register, orders::persist);
        tasks.spawn_restarting(&parts.register, Register::confirm_at_promotion);
        tasks.spawn_restarting(&parts.agent, AgentLink::forward_orders);
        tasks.spawn_restarting(&parts.installer, ParticipantService::follow_decisions);
        tasks.spawn_restarting(&parts.local_files, LocalFilesService::watch);
        tasks.spawn_restarting(&parts.recheck.used_files, UsedFiles::follow);
        tasks.spawn_restarting(parts, status::track);
        tasks.spawn_restarting(parts, |parts| {
            readiness::follow(parts.local.clone(), parts.peers.clone(), parts.agent.clone())
        });
        tasks.spawn_restarting(parts, |parts| {
            readiness::record_healthy_runs(parts.local.clone(), parts.agent.clone(), parts.register.clone())
        });
        tasks.spawn_restarting(parts, |parts| {
            readiness::watch_parity(parts.local.clone(), parts.agent.clone(), parts.register.clone())
        });
        tasks.spawn_restarting(parts, |parts| {
            procedures::supervise(parts.local.clone(), parts.register.clone(), parts.monitor.clone())
        });
        tasks.spawn_restarting(parts, |parts| {
            software::fetch_images(parts.peers.clone(), parts.agent.clone())
        });
        tasks.spawn_restarting(parts, |parts| {
            crate::host::watch(
                parts.local.clone(),
                parts.peers.clone(),
                parts.agent.clone(),
                parts.server.clone(),
            )
        });
        tasks.spawn_restarting(parts, status::log_problems);
        tasks.spawn_restarting(parts, |parts| space::follow(parts.local.clone(), parts.space.clone()));
        tasks.spawn_restarting(parts, |parts| {
            holdfast_backup::service::watch(parts.local.clone(), parts.register.clone(), parts.backup.clone())
        });
        tasks.spawn_restarting(parts, |parts| {
            follow_drills(parts.local.clone(), parts.register.clone(), parts.monitor.clone())
        });
        tasks.spawn_restarting(parts, |parts| async move {
            role_events::follow(&parts.monitor, || parts.local.running(), &parts.local.handle).await;
        });
        tasks.spawn_restarting(parts, |parts| async move {
            parts
                .peers
                .poll(&|from, status| dispatch_peer_status(&parts, from, status))
                .await;
        });
        tasks
    }

    /// Runs a task, and starts it again if it panics.
    fn spawn_restarting<P: Clone + Send + Sync + 'static, F: Future<Output = ()> + Send + 'static>(
        &mut self,
        part: &P,
        task: fn(P) -> F,
    ) {
        let part = part.clone();
        self.running.spawn(restarting(move || task(part.clone())));
    }
}

/// Passes a peer's status to the parts of the daemon that act on it.
fn dispatch_peer_status(parts: &Sources, from: NodeId, status: &NodeStatus) {
    parts.register.merge_from_status(status);
    parts.integrity.hear_trust(from, status);
    membership::adopt_from_status(&parts.local, &parts.peers, from, status);
    recovery::announce_move(&parts.local, &parts.peers, status);
    let is_active = status.role() == Role::Active && parts.local.active().as_ref() == Some(&status.name);
    if is_active && let Some(agent) = &status.agent {
        parts.agent.remember_active_software(agent);
        if let Some(count) = agent.calls.as_ref().and_then(|calls| calls.count) {
            parts.monitor.roles.hear_calls(count);
        }
    }
}

/// Follows the register, the values that the nodes share outside the log. It withdraws a stale announcement of a drill
/// by this node, and tells the monitor which term's active node a drill has isolated.
async fn follow_drills(local: Arc<LocalNode>, register: Arc<Register>, monitor: Arc<Monitor>) {
    let mut changes = register.changes();
    // The first pass handles the values that the register had at the start.
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        crate::drill::end_unless_running(&local, &register);
        monitor
            .roles
            .hear_drill(register.value(Key::DrillTerm).and_then(|term| term.parse().ok()));
    }
}

/// Passes the peers' addresses, the certificates and the rate limit to the replicator whenever they change.
async fn forward_peer_settings(live: Arc<Live>, reach: watch::Sender<Arc<Reach>>) {
    let mut changes = live.changes();
    let mut limit = live.remote.limit.subscribe();
    loop {
        let current = Reach {
            rate_limit: *limit.borrow_and_update(),
            ..changes.borrow_and_update().reach()
        };
        reach.send_replace(Arc::new(current));
        // `live` owns both senders, so neither channel can close and the results can be ignored.
        tokio::select! {
            _ = changes.changed() => {}
            _ = limit.changed() => {}
        }
    }
}
