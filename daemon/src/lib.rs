//! The daemon: composes store, replicator, mount, control and the agent's view. Decides nothing itself.

mod access;
mod agent;
mod alerts;
mod alike;
mod background;
pub mod backup;
mod changed_files;
mod check;
mod classes;
pub mod clock;
mod clocks;
mod configure;
mod connections;
mod control;
mod diagnostics;
mod drill;
pub mod events;
mod exits;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
mod integrity;
pub mod last_heard;
mod links;
mod listen;
mod live;
mod membership;
mod monitor;
mod mounts;
mod notices;
mod notify;
mod onsets;
pub mod orders;
pub mod paths;
mod peers;
pub mod preflight;
mod recordings;
mod reload;
mod repair;

mod resync;
mod shared;
pub mod snapshot;
mod software;
mod space;
mod status;
mod stop;
mod switchover;
mod web;

pub use holdfast_logging::escape;
pub use holdfast_status::{self as report, words};

use agent::AgentService;
use anyhow::Context as _;
use control::ControlService;
use holdfast_config::Config;
use holdfast_proto::configure::coordinator_server::CoordinatorServer;
use holdfast_proto::configure::participant_server::ParticipantServer;
use holdfast_proto::connections::connections_server::ConnectionsServer;
use holdfast_proto::control::agent_server::AgentServer;
use holdfast_proto::control::control_server::ControlServer;
use holdfast_proto::control::operator_server::OperatorServer;
use holdfast_proto::control::places_server::PlacesServer;
use holdfast_proto::copy::copy_server::CopyServer;
use holdfast_proto::diagnostics::diagnostics_server::DiagnosticsServer;
use holdfast_proto::failover::drill_server::DrillServer;
use holdfast_proto::failover::exits_server::ExitsServer;
use holdfast_proto::recordings::recordings_server::RecordingsServer;
use holdfast_proto::repair::repair_server::RepairServer;
use holdfast_replicator::clock::boottime_ms;
use holdfast_replicator::net::PROTOCOL;
use holdfast_replicator::net::reach::Reach;
use holdfast_replicator::resync::OfferWatch;
use holdfast_replicator::roles::Role;
use holdfast_replicator::runtime::resync::Receiver;
use holdfast_replicator::{Options, Replica};
use holdfast_storage::RealStore;
use holdfast_storage::error::StoreError;
use live::Live;
use membership::MembershipService;
use monitor::Monitor;
use repair::{RepairService, Repairer};
use resync::{Outcome, ResyncService};
use shared::Shared;
use std::path::Path;
use std::sync::Arc;
use stop::Stop;
use tokio::sync::watch;
use tonic::service::Routes;

/// What is logged unless RUST_LOG says otherwise. The FUSE library calls it an error when a killed program no longer waits
/// for its answer; what matters of it comes back as errors.
const LOG: &str = "info,fuser=off";
/// How long what is still under way may take at the end of a life.
const LEAVE: std::time::Duration = std::time::Duration::from_secs(2);
/// How long an orderly stop may take, after the role was given away.
const STOP_WITHIN: std::time::Duration = std::time::Duration::from_secs(60);
/// How long giving the role away may take, besides stopping the PBX's units.
const HAND_OVER_WITHIN: std::time::Duration = std::time::Duration::from_secs(60);

/// Runs until SIGTERM or SIGINT.
pub fn run(config: Config) -> anyhow::Result<()> {
    run_as(config, PROTOCOL)
}

/// As a node whose software is of another release: for tests, with the version of the stream that it says to speak.
pub fn run_as(config: Config, protocol: u32) -> anyhow::Result<()> {
    let _log = holdfast_logging::init(LOG).context("starting the log")?;
    tracing::info!(
        cluster = config.cluster.name,
        node = config.cluster.nodes[config.this].name,
        version = env!("CARGO_PKG_VERSION"),
        "starting"
    );
    // A thread that panicked has left its part undone: half a daemon would hold the role and answer nothing.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        holdfast_logging::flush();
        std::process::abort();
    }));
    mounts::check_path(&config.mount.path)?;
    // Whether the store's checksums surely fit its files.
    let mut copy = Receiver::is_needed(&options(&config, protocol))?.then_some(false);
    let live = Arc::new(Live::new(config)?);
    let monitor = Monitor::start(live.clone())?;
    // From the first copy on: before, systemd waits for the start.
    let mut between = None;
    let mut dropped = None;
    // From the first life on: before, a signal ends the process at once.
    let mut stop = None;
    loop {
        // A runtime a life: what one has left running ends with it, and lets go of the store.
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .thread_name("hf-control")
            .enable_all()
            .build()?;
        let config = Arc::new(live.now().config.clone());
        let options = options(&config, protocol);
        if let Some(sound) = copy.take() {
            drop(between.take());
            let stop = listened(&mut stop)?;
            let outcome = runtime.block_on(resync::receive(monitor.clone(), options, sound, stop));
            runtime.shutdown_timeout(LEAVE);
            if matches!(outcome?, Outcome::Stopped) {
                notify::send("STOPPING=1");
                monitor.stop();
                tracing::info!("stopped; the resync continues at the next start");
                return Ok(());
            }
            between.get_or_insert_with(notify::Alive::tell);
            continue;
        }
        let replica = Replica::start(&options)?;
        drop(between.take());
        if let Some(dropped) = dropped.take() {
            replica.handle.inherit_dropped(dropped);
        }
        let store = Arc::downgrade(replica.handle.store());
        let shared = Arc::new(Shared::new(config, monitor.clone(), replica.handle.clone(), protocol)?);
        let ended = runtime.block_on(serve(shared.clone(), &replica, &listened(&mut stop)?));
        if matches!(ended, Ok(Ended::NeedsResync)) {
            between = Some(notify::Alive::tell());
        } else {
            notify::send("STOPPING=1");
        }
        runtime.shutdown_timeout(LEAVE);
        end(replica)?;
        if matches!(ended?, Ended::Stopped) {
            monitor.stop();
            tracing::info!("stopped; everything is on disk");
            return Ok(());
        }
        copy = Some(shared.handle.is_sound());
        dropped = shared.handle.dropped();
        drop(shared);
        let_go(&store)?;
    }
}

/// The metadata store can be opened again only when nobody has it any more.
fn let_go(store: &std::sync::Weak<RealStore>) -> anyhow::Result<()> {
    let until = boottime_ms() + STOP_WITHIN.as_millis() as u64;
    while store.strong_count() > 0 {
        anyhow::ensure!(
            boottime_ms() < until,
            "the store is still in use, so the resync cannot begin; restart holdfast"
        );
        std::thread::park_timeout(std::time::Duration::from_millis(10));
    }
    Ok(())
}

/// Why serving ended.
enum Ended {
    Stopped,
    /// This node cannot catch up from the log, and a peer has agreed to resync it.
    NeedsResync,
}

/// What the next start must know. If not, it is tried again with the next look.
fn is_noted(written: &Result<(), StoreError>, what: &str) -> bool {
    if let Err(error) = written {
        let error = holdfast_storage::error::chain(error);
        tracing::error!(error, "cannot record in the store that {what}; retrying");
    }
    written.is_ok()
}

fn listened(stop: &mut Option<Stop>) -> anyhow::Result<Stop> {
    match stop {
        Some(stop) => Ok(stop.clone()),
        None => Ok(stop.insert(Stop::listen()?).clone()),
    }
}

async fn serve(shared: Arc<Shared>, replica: &Replica, stop: &Stop) -> anyhow::Result<Ended> {
    let peers = Arc::new(peers::Peers::open(shared.live.clone())?);
    let repairer = Arc::new(Repairer::new(shared.clone(), peers.clone()));
    let control = ControlServer::new(ControlService {
        shared: shared.clone(),
        peers: peers.clone(),
        repairer: repairer.clone(),
    });
    let operator = OperatorServer::new(orders::OperatorService {
        shared: shared.clone(),
        peers: peers.clone(),
    });
    let participant = configure::ParticipantService::new(shared.clone());
    let diagnostics = DiagnosticsServer::new(diagnostics::DiagnosticsService(shared.clone()));
    let drill = DrillServer::new(drill::DrillService {
        shared: shared.clone(),
        peers: peers.clone(),
    });
    let connections = ConnectionsServer::new(connections::ConnectionsService::start(&shared, &peers));
    let local = Routes::new(control.clone())
        .add_service(drill.clone())
        .add_service(connections.clone())
        .add_service(diagnostics.clone())
        .add_service(CoordinatorServer::new(configure::CoordinatorService {
            shared: shared.clone(),
            local: participant.clone(),
        }))
        .add_service(operator.clone())
        .add_service(backup::server(&shared))
        .add_service(snapshot::server(&shared, &peers))
        .add_service(RecordingsServer::new(recordings::RecordingsService(
            shared.recordings.clone(),
        )))
        .add_service(AgentServer::new(AgentService(shared.clone())))
        .add_service(PlacesServer::new(MembershipService {
            shared: shared.clone(),
            peers: peers.clone(),
        }));
    let remote = Routes::new(control)
        .add_service(drill)
        .add_service(ExitsServer::new(exits::ExitService(shared.clone())))
        .add_service(connections)
        .add_service(diagnostics)
        .add_service(ParticipantServer::new(participant))
        .add_service(operator)
        .add_service(snapshot::barrier_server(&shared))
        .add_service(CopyServer::new(ResyncService::new(shared.clone(), repairer.clone())))
        .add_service(RepairServer::new(RepairService(repairer.clone())));
    snapshot::remove_leftovers(&shared).await;
    let servers = listen::start(&shared.monitor, local, remote).await?;
    peers.watch(&shared);
    let following = [
        tokio::spawn(repair::follow(repairer.clone())),
        tokio::spawn(repair::follow_scrub(repairer.clone())),
        tokio::spawn(integrity::watch_digests(repairer)),
        tokio::spawn(integrity::keep_trust(shared.clone())),
        tokio::spawn(events::notice_log::follow(shared.clone())),
        tokio::spawn(events::roles::follow(shared.clone())),
        tokio::spawn(status::track(shared.clone())),
        tokio::spawn(space::follow(shared.clone())),
        tokio::spawn(last_heard::follow(shared.clone())),
        tokio::spawn(shared.live.clone().follow()),
        tokio::spawn(backup::watch(shared.clone())),
        tokio::spawn(orders::confirm_at_promotion(shared.clone(), peers.clone())),
        tokio::spawn(orders::obey(shared.clone())),
        tokio::spawn(orders::persist(shared.clone())),
        tokio::spawn(peers.follow()),
        tokio::spawn(move_peers(shared.live.clone(), replica.reach.clone())),
    ];
    let mounts = tokio::spawn(mounts::follow(shared.clone()));
    notify::send("READY=1");
    let mut watchdog = tokio::time::interval(std::time::Duration::from_secs(1));
    let mut offers = OfferWatch::default();
    let (mut is_outlived_noted, mut is_elsewhere_noted) = (false, false);
    let ended = loop {
        tokio::select! {
            () = stop.said() => break Ended::Stopped,
            _ = watchdog.tick() => {
                anyhow::ensure!(replica.is_running(), "the replication thread has ended; the log above gives the reason");
                notify::send("WATCHDOG=1");
                if shared.handle.is_recovering() && shared.has_recovered() {
                    shared.handle.end_recovery()?;
                    tracing::info!("the forced recovery is complete: two nodes have all the data again");
                }
                let lineage = shared.handle.lineage();
                if let Some(by) = lineage.outlived().filter(|_| !is_outlived_noted) {
                    is_outlived_noted = is_noted(&shared.handle.note_outlived(by), "its data predates a forced recovery");
                }
                if let Some(at) = lineage.elsewhere().filter(|_| !is_elsewhere_noted) {
                    is_elsewhere_noted = is_noted(&shared.handle.note_elsewhere(at), "another node has the data");
                }
                if resync::is_agreed(&shared, &mut offers).await {
                    break Ended::NeedsResync;
                }
            }
        }
    };
    match ended {
        Ended::Stopped => tracing::info!("stopping"),
        Ended::NeedsResync => {
            tracing::info!("this node cannot catch up from the log; closing the store for a resync");
            if let Some(dropped) = shared.handle.give_up_tail() {
                tracing::warn!(
                    changes = dropped.changed.entries,
                    files = %shared.dropped_files(&dropped),
                    "the resync discards the end of this node's log, which the other nodes may never have had"
                );
                shared.log_files();
            }
        }
    }
    give_away(&shared).await;
    mounts.abort();
    following.iter().for_each(tokio::task::JoinHandle::abort);
    shared.end_mount().await;
    let why = match ended {
        Ended::Stopped => "the daemon was stopped",
        Ended::NeedsResync => "this node began a resync",
    };
    shared.snapshots.close(why).await;
    servers.stop();
    Ok(ended)
}

/// An active node gives the role away first, so that a planned restart costs a second and not a failover. A hand-over that is under
/// way already comes to its end: the PBX is saying good-bye to its files.
async fn give_away(shared: &Shared) {
    let is_leaving = || {
        let view = shared.view();
        matches!(view.role, Role::HandOver { .. }) || view.handover.is_some()
    };
    if !shared.is_active() && !is_leaving() {
        return;
    }
    let within = shared.units_stop_timeout() + HAND_OVER_WITHIN;
    notify::send(&format!("EXTEND_TIMEOUT_USEC={}", (within + STOP_WITHIN).as_micros()));
    let given = async {
        while is_leaving() {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
        // It may have come back, or have gone where it was to go.
        if shared.is_active() {
            shared.handle.switch_over(None).await.map(Some)
        } else {
            Ok(None)
        }
    };
    match tokio::time::timeout(within, given).await {
        Ok(Ok(to)) => tracing::info!(to, "handed the active role over"),
        Ok(Err(why)) => tracing::warn!(why = why.to_string(), "stopping without a switchover"),
        Err(_) => tracing::warn!("the switchover did not finish in time; stopping without it"),
    }
}

/// Tells the replication stream where the peers are, and what certificates to show.
async fn move_peers(live: Arc<Live>, reach: watch::Sender<Arc<Reach>>) {
    let mut changes = live.changes();
    loop {
        let now = changes.borrow_and_update().reach();
        reach.send_replace(Arc::new(now));
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Syncs and marks the stop as clean; a stop that hangs ends as a crash, which recovery knows how to mend.
fn end(replica: Replica) -> anyhow::Result<()> {
    let (done, stopped) = std::sync::mpsc::channel();
    std::thread::spawn(move || done.send(replica.stop()));
    let outcome = stopped
        .recv_timeout(STOP_WITHIN)
        .context("syncing the store took too long; the next start will catch up from the peers")?;
    outcome.context("syncing the store before the exit")
}

/// One after the other.
fn units_stop(config: &Config) -> std::time::Duration {
    config.units.iter().map(|unit| unit.stop_timeout).sum()
}

fn options(config: &Config, protocol: u32) -> Options {
    let timers = &config.timers;
    Options {
        protocol,
        store: config.store.path.clone(),
        beside: config.file.parent().map_or_else(|| ".".into(), Path::to_path_buf),
        log_bytes: config.store.log_bytes,
        floors: space::floors(config),
        cluster_id: config.cluster.id.clone(),
        node: config.cluster.nodes[config.this].name.clone(),
        nodes: (1..)
            .zip(&config.cluster.nodes)
            .map(|(id, node)| (id, node.name.clone(), node.replication()))
            .collect(),
        removed: (1..)
            .zip(&config.cluster.nodes)
            .filter_map(|(id, node)| node.removed.then_some(id))
            .collect(),
        ca: config.tls.ca.clone(),
        cert: config.tls.cert.clone(),
        key: config.tls.key.clone(),
        tick: timers.tick,
        heartbeat_ticks: timers.heartbeat_ticks,
        election_ticks: timers.election_ticks,
        lease: timers.lease(),
        grace: timers.grace,
        hold: timers.hold,
        forgetful_wait: timers.forgetful_wait,
        disk_stall: timers.disk_stall,
        vip_wait: config
            .vip
            .as_ref()
            .map_or(std::time::Duration::ZERO, holdfast_config::Vip::wait_after_lease),
        units_stop: units_stop(config),
        needs_agent: config.vip.is_some() || !config.units.is_empty(),
        has_vip: config.vip.is_some(),
    }
}
