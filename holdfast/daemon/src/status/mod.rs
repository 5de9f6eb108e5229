//! Collects this node's status from the parts of the daemon, and joins it with the peers' into the cluster's status. It
//! also remembers when each problem began, and writes this node's problems to the log.

mod changed_files;
mod clocks;
mod findings;
mod links;
mod problems;

pub(crate) use changed_files::ChangedFiles;

use crate::agent::AgentLink;
use crate::configure::ParticipantService;
use crate::describe::{cluster_status, resident_bytes, unheard};
use crate::mounts::{MountKind, Mounts};
use crate::readiness::Recheck;
use crate::repair::Repairer;
use crate::resync::Offers;
use crate::space::Warnings;
use holdfast_backup::snapshot::Registry;
use holdfast_cluster::node::cadence::next_turn;
use holdfast_cluster::node::integrity::Integrity;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_cluster::node::peers::{Heard, Peers};
use holdfast_cluster::node::sync::blocking;
use holdfast_health::catalog::Problem;
use holdfast_health::status::{Assessment, assess, correct_readiness};
use holdfast_monitoring::Monitor;
use holdfast_monitoring::events::problem_log::Logged;
use holdfast_monitoring::onsets::Onsets;
use holdfast_proto::control::{ClusterStatus, NodeStatus, Notice, Role};
use holdfast_recordings::service::Sessions;
use holdfast_replicator::register;
use holdfast_storage::disk::io_uring_refusal;
use holdfast_system::clock::{boottime_ms, unix_ms};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A peer counts as unreachable if its last answer is older than this.
const FRESH_MS: u64 = 3_500;

pub(crate) struct Sources {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) register: Arc<Register>,
    pub(crate) agent: Arc<AgentLink>,
    pub(crate) recheck: Recheck,
    pub(crate) mounts: Arc<Mounts>,
    pub(crate) integrity: Arc<Integrity>,
    pub(crate) repairer: Arc<Repairer>,
    pub(crate) offers: Arc<Offers>,
    pub(crate) snapshots: Arc<Registry>,
    pub(crate) recordings: Arc<Sessions>,
    pub(crate) space: Arc<Warnings>,
    pub(crate) local_files: crate::local_files::LocalFilesService,
    pub(crate) server: Arc<parking_lot::Mutex<crate::host::Surveyed>>,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) backup: Arc<holdfast_cluster::node::restore::Facts>,
    pub(crate) installer: ParticipantService,
    pub(crate) changed_files: ChangedFiles,
    pub(crate) memory: Memory,
    pub(crate) started_ms: u64,
}

/// The start times of the reported conditions, which are kept between status queries.
#[derive(Default)]
pub(crate) struct Memory {
    links: Onsets,
    own_problems: Onsets,
    cluster_problems: Onsets,
    /// Keyed by the number of dropped log lines, so the onset is the time of the last drop.
    dropped_lines: Onsets,
}

pub(crate) fn node(sources: &Sources) -> NodeStatus {
    let view = sources.local.view();
    let now = boottime_ms();
    let space = sources.local.handle.store().space().unwrap_or_default();
    let mount = sources.mounts.live_kind();
    let mount_fault = sources.mounts.state().mount_fault.clone();
    let reported = sources.agent.state();
    let agent = reported.shown_report(sources.local.config.timers.election_timeout());
    let agent_gone = reported.disconnected_unix_ms;
    let accounts = reported.accounts.clone();
    drop(reported);
    let role = view.reported_role();
    let findings = findings::of(sources, &view, agent.as_ref());
    let why_unmounted = mount_fault.as_ref().map(|(why, _)| why.as_str());
    let cannot_because = findings::cannot_take_over(sources, &view, findings, agent.as_ref(), why_unmounted);
    let pbx_jails = sources.server.lock().pbx_jails.clone();
    let trust = sources.integrity.trust();
    // This is read before the problems, so that a status in which the ports have been compared also has their problem.
    let awaits_ports = crate::readiness::awaits_ports(&sources.local, agent.as_ref(), &sources.register);
    let log_bytes = sources.local.handle.log_bytes();
    let log_lasts_s = sources.local.live.remote.timeline.lock().log_lasts_s(log_bytes);
    let problems = problems::of(sources, &view, agent.as_ref(), mount_fault, agent_gone, now);
    let mut status = NodeStatus {
        awaits_ports,
        log_lasts_s,
        kept_state_unix_s: sources.local.handle.kept_state_unix_s(&view),
        term: view.term,
        sequenced: view.sequenced,
        durable: view.durable,
        checkpointed: view.checkpointed,
        first_index: view.first,
        lag_bytes: view.lag.bytes,
        lag_ms: view.lag.since_ms.map_or(0, |since| now.saturating_sub(since)),
        lag_left_ms: view.lag.left_ms(now),
        lag_still_ms: view.lag.still_ms(now),
        lag_silent_ms: view.lag.silent_ms(now),
        lease_left_ms: view.lease_until_ms.saturating_sub(now),
        mounted: mount.is_some(),
        writable: matches!(mount, Some(MountKind::Active(_))) && sources.local.handle.gate().may_answer(now),
        mount_path: sources.local.config.mount.path.display().to_string(),
        knows_only_gated_vips: view.knows_only_gated_vips,
        last_failover: view
            .failover
            .as_ref()
            .map(|failover| sources.monitor.roles.describe(&sources.local.running(), failover)),
        notices: problems.iter().map(Notice::from).collect(),
        // Only a standby can be ready, because a node without a leader does not know which changes it lacks.
        could_take_over: findings.is_ready() && role == Role::Standby,
        findings: Some(findings.bits()),
        placement: view
            .placement
            .as_deref()
            .map(|facts| serde_json::json!(facts).to_string())
            .unwrap_or_default(),
        cannot_because,
        uptime_ms: unix_ms().saturating_sub(sources.started_ms),
        version: env!("CARGO_PKG_VERSION").into(),
        commit: holdfast_config::version::commit().into(),
        store_free_bytes: space.free,
        store_total_bytes: space.total,
        logs_floor_bytes: view.logs_floor,
        resident_bytes: resident_bytes(),
        mac_address: sources.local.mac_address.clone(),
        unix_ms: unix_ms(),
        config_file: sources.local.config.file.to_string_lossy().into_owned(),
        file_system_created_ns: sources.backup.file_system_created_ns.load(Ordering::Relaxed),
        priority: Some(sources.local.live.current().config.priority()),
        restart: Some(crate::host::restart_state()),
        io_engine: io_uring_refusal().map_or("io_uring", |_| "plain").into(),
        io_uring_refusal: io_uring_refusal().unwrap_or_default().into(),

        snapshots: sources.snapshots.list(),

        software_differences: sources.agent.software_differences(),
        used_files: sources.recheck.used_files.revision(),
        accounts,
        pbx_jails,
        settings: sources.agent.settings(),
        scrub: Some(sources.repairer.scrubber.message()),
        recordings: sources.recordings.status(),
        links: links::of(sources, &view, now),
        log_lines_dropped: problems::log_lines_dropped(agent.as_ref()),
        agent,
        // Release 0.5.0 takes a peer without these flags for an older one.
        guards_restores: true,
        knows_legal_holds: true,
        marks_orders: true,
        ..sources.local.for_exchange(&view).status(&trust, now)
    };
    // Read the register (the replicated state outside the log) after the list of snapshots. A backup job records its
    // success in the register before its snapshot leaves that list. A peer that saw neither the snapshot nor the
    // success would run the job again.
    register::publish(register::for_peers(&*sources.register), &mut status);
    status
}

/// Returns the status of the cluster as `holdfast status` gets it, with its assessment. It has each peer's latest
/// answer, which is normally at most a second old.
///
/// Call `Peers::refresh` first for newer answers. The work runs on a blocking thread because it accesses the disk,
/// which may hang.
pub(crate) async fn current(sources: &Arc<Sources>) -> Result<(ClusterStatus, Assessment), tonic::Status> {
    let sources = sources.clone();
    blocking(move || cluster(&sources)).await
}

/// Samples the status periodically for events, alerts and the web server. This also makes a problem's start time
/// independent of when the status is queried.
pub(crate) async fn track(sources: Arc<Sources>) {
    let sources = &sources;
    let status = move || async move {
        // The peers' last answers say nothing about a leader that has only just been elected.
        let view = sources.local.view();
        let is_earlier = |heard: &Heard| heard.status.term < view.term && heard.at_ms + FRESH_MS > boottime_ms();
        if view.leader.is_some() && sources.peers.state().peers.values().any(is_earlier) {
            sources.peers.refresh().await;
        }
        current(sources).await.ok()
    };
    sources.monitor.clone().sample(status).await;
}

/// Logs this node's problems when they begin and when they end.
pub(crate) async fn log_problems(sources: Arc<Sources>) {
    let mut logged = Logged::default();
    loop {
        next_turn(Duration::from_secs(1)).await;
        let sources = sources.clone();
        let read_problems = move || {
            let status = node(&sources);
            sources.changed_files.log_files();
            status.notices.iter().map(Problem::from).collect()
        };
        if let Ok(problems) = blocking(read_problems).await {
            logged.log(boottime_ms(), problems);
        }
    }
}

/// Returns the status of all three nodes as this node knows it. This may block on the disk.
fn cluster(sources: &Sources) -> (ClusterStatus, Assessment) {
    let mut status = gather(sources);
    correct_readiness(&mut status);
    let mut assessment = assess(&status);
    sources
        .memory
        .cluster_problems
        .stamp(boottime_ms(), &mut assessment.problems);
    // A command assesses the status itself, and gets the start times from this map.
    if let Some(own) = &mut status.nodes[sources.local.config.this].status {
        own.problem_since = assessment
            .problems
            .iter()
            .map(|problem| (problem.key(), problem.since))
            .collect();
    }
    (status, assessment)
}

fn gather(sources: &Sources) -> ClusterStatus {
    let own = node(sources);
    let now = unix_ms();
    let state = sources.peers.state();
    let mut nodes = Vec::new();
    let current = sources.local.live.current();
    for (id, peer) in (1..).zip(&current.config.cluster.nodes) {
        let mut view = unheard(id, peer);
        if peer.name == own.name {
            view.status = Some(own.clone());
            view.last_heard_unix_ms = now;
            view.reachable = true;
            view.removed = false;
        } else if let Some(heard) = state.peers.get(&peer.name) {
            view.status = Some(heard.status.clone());
            view.last_heard_unix_ms = heard.unix_ms;
            view.reachable = heard.at_ms + FRESH_MS > boottime_ms() && !state.silent.contains_key(&peer.name);
        }
        nodes.push(view);
    }
    drop(state);
    cluster_status(&sources.local.running(), nodes)
}
