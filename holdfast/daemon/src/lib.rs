//! The daemon. It connects the store, the replicator, the mount, the control services and vip-agent. It makes no
//! consensus or repair decisions itself.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests create their files by path"))]

mod access;
mod agent;
pub mod check;
mod classes;
mod configure;
mod connections;
mod control;
mod describe;
mod diagnostics;
mod drill;
mod exits;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod hand_over;
mod host;
mod last_heard;
mod listen;
mod local_files;
mod membership;
mod mounts;
mod notify;
mod operator;
mod options;
mod procedures;
mod readiness;
mod recovery;
mod remote;
pub mod repair;
mod replacement;
mod resync;
mod shutdown;
mod software;
mod space;
mod status;
mod stop;
mod switchover;
mod used_files;
mod waiting;
mod wiring;

use std::sync::Arc;

use anyhow::Context as _;
use holdfast_backup::snapshot;
use holdfast_cluster::node::live::Live;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::peers::Peers;
use holdfast_cluster::node::sync;
use holdfast_config::Config;
use holdfast_monitoring::Monitor;
use holdfast_replicator::Replica;
use holdfast_replicator::error::ReplicaError;
use holdfast_replicator::resync::OldState;
use holdfast_replicator::runtime::resync::Receiver;
use holdfast_replicator::runtime::{lock_code, lock_stack};
use holdfast_storage::RealStore;
use holdfast_storage::error::chain;
use holdfast_storage::meta::Meta as _;
use holdfast_system::clock::boottime_ms;

use options::options;
use resync::{Outcome, Start};
use stop::Stop;

/// The log filter that applies unless `RUST_LOG` is set. The FUSE library is silenced because it logs an error whenever
/// a killed program no longer waits for its reply. Its relevant failures are also returned as errors. The S3
/// library would log each request that it repeats.
const LOG_FILTER: &str = "info,fuser=off,object_store=warn";
/// How long unfinished tasks may take when the async runtime is shut down.
const RUNTIME_SHUTDOWN_WITHIN: std::time::Duration = std::time::Duration::from_secs(2);
/// How long a graceful stop may take after the active role has been handed over.
const STOP_WITHIN: std::time::Duration = std::time::Duration::from_secs(60);

/// Runs until SIGTERM or SIGINT.
pub fn run(config: Config) -> anyhow::Result<()> {
    let _log = holdfast_system::logging::init(LOG_FILTER).context("starting the log")?;
    tracing::info!(
        cluster = config.cluster.name,
        node = config.cluster.nodes[config.this].name,
        version = holdfast_config::version::full(),
        "starting"
    );
    holdfast_monitoring::panics::install_hook();
    if let Err(error) = lock_code() {
        tracing::warn!(%error, "cannot lock memory, so memory pressure may cause a failover; set LimitMEMLOCK=infinity");
    }
    mounts::check_can_mount(&config.mount.path)?;
    mounts::detach_dead_binds();
    // `pending_resync` is `Some` if a resync must run next.
    let mut pending_resync = Receiver::is_needed(&options(&config))?.then_some(Start::COLD);
    let live = Arc::new(Live::new(config)?);
    let monitor = holdfast_monitoring::start(&live.current().config)?;
    // `watchdog_feeder` feeds systemd's watchdog between serving and a resync. It is not needed before a resync with
    // which the daemon starts, because systemd is then still waiting for the start.
    let mut watchdog_feeder = None;
    let mut dropped = None;
    // The signal listener starts when the daemon first serves or resyncs. Until then, a signal ends the process at
    // once.
    let mut stop = None;
    loop {
        // Each phase of serving or resyncing has its own runtime. Shutting the runtime down ends the leftover tasks,
        // which releases their references to the store.
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .thread_name("hf-control")
            .on_thread_start(lock_stack)
            .enable_all()
            .build()?;
        let config = Arc::new(live.current().config.clone());
        let options = options(&config);
        if let Some(start) = pending_resync.take() {
            drop(watchdog_feeder.take());
            let stop = stop_listener(&mut stop)?;
            let outcome = runtime.block_on(resync::receive(live.clone(), monitor.clone(), options, start, stop));
            runtime.shutdown_timeout(RUNTIME_SHUTDOWN_WITHIN);
            if matches!(outcome?, Outcome::Stopped) {
                notify::send(notify::State::Stopping);
                monitor.stop();
                tracing::info!("stopped; the resync continues at the next start");
                return Ok(());
            }
            watchdog_feeder.get_or_insert_with(notify::WatchdogFeeder::start);
            continue;
        }
        let replica = match Replica::start(&options) {
            Err(error @ ReplicaError::Store(_)) if Receiver::history_to_repair(&options).is_some() => {
                tracing::error!(
                    error = chain(&error),
                    "the metadata database is corrupt, so this node needs a resync"
                );
                pending_resync = Some(Start {
                    history_to_repair: Receiver::history_to_repair(&options),
                    ..Start::COLD
                });
                continue;
            }
            started => started?,
        };
        drop(watchdog_feeder.take());
        if let Some(dropped) = dropped.take() {
            replica.handle.inherit_dropped(dropped);
        }
        let store = Arc::downgrade(replica.handle.store());
        let local = Arc::new(LocalNode {
            config,
            live: live.clone(),
            handle: replica.handle.clone(),
            mac_address: mac_address(),
            drills: 0.into(),
        });
        let ended = runtime.block_on(serve(&local, monitor.clone(), &replica, &stop_listener(&mut stop)?));
        if matches!(ended, Ok(Ended::NeedsResync(_))) {
            watchdog_feeder = Some(notify::WatchdogFeeder::start());
        } else {
            notify::send(notify::State::Stopping);
        }
        runtime.shutdown_timeout(RUNTIME_SHUTDOWN_WITHIN);
        let stopped = stop_replica(replica);
        // Corrupt metadata may fail the last checkpoint, which the resync does not need.
        let is_corrupt = local.handle.store().meta.corruption().is_some();
        if !(is_corrupt && matches!(ended, Ok(Ended::NeedsResync(_)))) {
            stopped?;
        }
        let Ended::NeedsResync(old_state) = ended? else {
            monitor.stop();
            tracing::info!("stopped; everything is on disk");
            return Ok(());
        };
        pending_resync = Some(Start {
            is_intact: local.handle.is_sound(),
            old_state,
            history_to_repair: None,
        });
        dropped = local.handle.dropped();
        drop(local);
        wait_until_store_is_released(&store)?;
    }
}

fn mac_address() -> String {
    use holdfast_system::interfaces;
    match interfaces::list() {
        Ok(links) => interfaces::first_mac_address(&links).unwrap_or_default(),
        Err(error) => {
            tracing::warn!(%error, "cannot list the network interfaces");
            String::new()
        }
    }
}

/// Waits until all references to the store are dropped, because the metadata database cannot be reopened before that.
fn wait_until_store_is_released(store: &std::sync::Weak<RealStore>) -> anyhow::Result<()> {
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
    NeedsResync(OldState),
}

fn stop_listener(stop: &mut Option<Stop>) -> anyhow::Result<Stop> {
    match stop {
        Some(stop) => Ok(stop.clone()),
        None => Ok(stop.insert(Stop::listen()?).clone()),
    }
}

async fn serve(local: &Arc<LocalNode>, monitor: Arc<Monitor>, replica: &Replica, stop: &Stop) -> anyhow::Result<Ended> {
    let parts = wiring::create(local.clone(), monitor)?;
    let replacements = wiring::replacements(&parts);
    let (socket, port) = wiring::routes(&parts, &replacements);
    snapshot::remove_leftovers(local).await;
    let servers = listen::start(&local.live, &parts.monitor, &parts.peers.client, socket, port).await?;
    let tasks = wiring::Tasks::start(&parts, &replacements, &replica.reach);
    notify::ready(&local.config.timers);
    let mut watchdog = tokio::time::interval(std::time::Duration::from_secs(1));
    let mut offers = resync::Watch::default();
    let ended = loop {
        tokio::select! {
            () = stop.requested() => break Ended::Stopped,
            _ = watchdog.tick() => {
                anyhow::ensure!(replica.is_running(), "the replication thread has ended; the log above gives the reason");
                notify::send(notify::State::Watchdog);
                if local.handle.is_recovering() && has_recovered(local, &parts.peers) {
                    local.handle.end_recovery()?;
                    tracing::info!("the forced recovery is complete: two nodes have all the data again");
                }
                if let Some(old_state) = parts.offers.agree(&mut offers).await {
                    break Ended::NeedsResync(old_state);
                }
            }
        }
    };
    match ended {
        Ended::Stopped => tracing::info!("stopping"),
        Ended::NeedsResync(_) => {
            tracing::info!("this node cannot recover from the log; closing the store for a resync");
            if let Some(dropped) = local.handle.give_up_tail() {
                tracing::warn!(
                    changes = dropped.changed.entries,
                    files = %parts.changed_files.dropped_files(&dropped),
                    "the resync discards the end of this node's log, which the other nodes may never have had"
                );
                parts.changed_files.log_files();
            }
        }
    }
    hand_over::leave_role(local, &parts.agent).await;
    if matches!(ended, Ended::Stopped) && holdfast_backup::service::is_shutting_down().await {
        shutdown::keep_quorum(&parts.peers).await;
    }
    drop(tasks);
    parts.mounts.end_mount().await;
    let _ = sync::blocking(mounts::detach_dead_binds).await;
    let why = match ended {
        Ended::Stopped => "the daemon was stopped",
        Ended::NeedsResync(_) => "this node began a resync",
    };
    parts.snapshots.close(why).await;
    servers.stop();
    Ok(ended)
}

/// Returns true if a forced recovery is complete, which means that this node or its leader is active with a quorum. A
/// node that serves alone is active without a quorum, so it waits for a peer to catch up instead.
fn has_recovered(local: &LocalNode, peers: &Peers) -> bool {
    let view = local.view();
    if view.alone {
        return view.has_second_replica;
    }
    let leader = view.leader.and_then(|id| peers.last_status(&local.name_of(id)));
    local.is_active() || leader.is_some_and(|status| status.role() == holdfast_proto::control::Role::Active)
}

/// Syncs the store and marks the shutdown as clean. If that hangs, the daemon exits anyway, and the next start recovers
/// as it does after a crash.
fn stop_replica(replica: Replica) -> anyhow::Result<()> {
    let (done, stopped) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        // While the daemon runs, this is done only once a second.
        if let Err(error) = replica.handle.shared().record_lineage_at_stop() {
            tracing::error!(%error, "cannot record in the store which node has the data");
        }
        done.send(replica.stop())
    });
    let outcome = stopped
        .recv_timeout(STOP_WITHIN)
        .context("syncing the store took too long; the next start will catch up from the peers")?;
    outcome.context("syncing the store before the exit")
}
