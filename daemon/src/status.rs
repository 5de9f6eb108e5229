//! This node's state in the words of the control protocol.

use super::shared::{MountKind, Shared};
use super::{links, notices, report};
use holdfast_proto::control::{ClusterStatus, Failover, NodeStatus, PeerView, Role};
use holdfast_replicator::clock::{boottime_ms, unix_ms};
use holdfast_replicator::node::eligibility::PLANNED;
use holdfast_replicator::view;
use holdfast_storage::disk::io_uring_refusal;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::task::JoinError;

/// A peer's answer older than this doesn't count as reachable.
const FRESH_MS: u64 = 3_500;

pub(crate) fn node(shared: &Shared) -> NodeStatus {
    let view = shared.view();
    let now = boottime_ms();
    let space = shared.handle.store().space().unwrap_or_default();
    let state = shared.mount_state();
    let mount = state
        .mount
        .as_ref()
        .filter(|(_, mount)| mount.is_alive())
        .map(|(kind, _)| *kind);
    let mount_fault = state.mount_fault.clone();
    drop(state);
    let reported = shared.agent_state();
    let (agent, agent_gone) = (reported.agent.clone(), reported.agent_gone_since);
    drop(reported);
    let offer = shared
        .offers_of_copies()
        .into_iter()
        .next()
        .map(|id| shared.name_of(id));
    let role = view.reported_role();
    let cannot_because = notices::cannot_take_over(shared, &view, agent.as_ref(), mount_fault.as_ref(), offer);
    let trust = shared.integrity.trust();
    NodeStatus {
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
        writable: matches!(mount, Some(MountKind::Active(_))) && shared.handle.gate().may_answer(now),
        mount_path: shared.config.mount.path.display().to_string(),
        knows_only_gated_vips: view.knows_only_gated_vips,
        last_failover: view.failover.as_ref().map(|failover| failover_of(shared, failover)),
        notices: notices::of(shared, &view, agent.as_ref(), mount_fault, agent_gone, now),
        // Who follows nobody doesn't know what it lacks.
        could_take_over: cannot_because.is_empty() && role == Role::Standby,
        cannot_because,
        uptime_ms: unix_ms().saturating_sub(shared.started_ms),
        version: env!("CARGO_PKG_VERSION").into(),
        store_free_bytes: space.free,
        store_total_bytes: space.total,
        resident_bytes: resident_bytes(),
        unix_ms: unix_ms(),
        guards_restores: true,
        io_engine: io_uring_refusal().map_or("io_uring", |_| "plain").into(),
        io_uring_refusal: io_uring_refusal().unwrap_or_default().into(),
        // Before the orders: whoever no longer sees a snapshot must see the success that its command has recorded.
        snapshots: shared.snapshots.list(),
        orders: Some(shared.orders.current()),
        software_differences: shared.software_differences(),
        settings: shared.settings(),
        scrub: Some(shared.scrubber.message()),
        recordings: shared.recordings.status(),
        links: links::of(shared, &view, now),
        problem_since: HashMap::new(),
        log_lines_dropped: notices::log_lines_dropped(agent.as_ref()),
        agent,
        ..shared.local(&view).status(&trust, now)
    }
}

pub(crate) fn failover_of(shared: &Shared, moments: &view::Failover) -> Failover {
    let roles = &shared.monitor.roles;
    let moments = &roles.complete(moments);
    let began = if moments.began_ms == 0 || moments.began_ms > moments.lease_ms {
        moments.lease_ms
    } else {
        moments.began_ms
    };
    let since = |moment: u64| {
        if moment == 0 {
            0
        } else {
            moment.saturating_sub(began).max(1)
        }
    };
    let from = moments.from.map(|id| shared.name_of(id)).unwrap_or_default();
    Failover {
        began_unix_ms: roles.steady(unix_ms().saturating_sub(boottime_ms().saturating_sub(began))),
        detected_ms: if moments.detected_ms < began {
            0
        } else {
            since(moments.detected_ms)
        },
        lease_ms: since(moments.lease_ms),
        mounted_ms: since(moments.mounted_ms),
        vip_ms: since(moments.vip_ms),
        units_ms: since(moments.units_ms),
        first_write_ms: since(moments.first_write_ms),
        calls: roles.calls_before(moments),
        reason: match moments.given_away.as_deref() {
            Some(PLANNED) => format!("planned, from {from}"),
            Some(why) => format!("{from} handed over: {why}"),
            None if moments.after_exit => "the daemon of the former active node exited".into(),
            None if moments.term == 1 => "first election".into(),
            None => "the former active node stopped answering".into(),
        },
        from,
    }
}

pub(crate) fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    statm
        .split(' ')
        .nth(1)
        .and_then(|pages| pages.parse::<u64>().ok())
        .map_or(0, |pages| pages * rustix::param::page_size() as u64)
}

/// Returns the status of the cluster as `holdfast status` gets it, from peers' answers that are up to a second old.
///
/// Call `Peers::refresh` first for newer answers. The work runs on a blocking thread because it asks the disk, which may
/// hang.
pub(crate) async fn current(shared: &Arc<Shared>) -> Result<ClusterStatus, JoinError> {
    let shared = shared.clone();
    tokio::task::spawn_blocking(move || cluster(&shared)).await
}

/// Feeds events, alerts and the web server. This also makes a problem's start time independent of when somebody asks.
pub(crate) async fn track(shared: Arc<Shared>) {
    let shared = &shared;
    let status = move || async move { current(shared).await.ok() };
    shared.monitor.clone().sample(status).await;
}

/// All three nodes as this one knows them. This may block on the disk.
pub(crate) fn cluster(shared: &Shared) -> ClusterStatus {
    let mut status = gather(shared);
    report::correct_readiness(&mut status);
    let now = unix_ms();
    let start = |problem: &report::Problem| (problem.key(), if problem.since > 0 { problem.since } else { now });
    let problems = report::assess(&status).problems;
    let onsets = shared
        .memory
        .problems
        .observe(boottime_ms(), problems.iter().map(start));
    if let Some(own) = &mut status.nodes[shared.config.this].status {
        own.problem_since = onsets.into_iter().map(|(key, onset)| (key, onset.unix_ms)).collect();
    }
    status
}

fn gather(shared: &Shared) -> ClusterStatus {
    let own = node(shared);
    let now = unix_ms();
    let state = shared.peer_state();
    let mut nodes = Vec::new();
    let current = shared.live.now();
    for (id, peer) in (1..).zip(&current.config.cluster.nodes) {
        let view = if peer.name == own.name {
            PeerView {
                status: Some(own.clone()),
                last_heard_unix_ms: now,
                reachable: true,
                address: peer.address.to_string(),
                removed: false,
            }
        } else {
            let known = state.peers.get(&peer.name).cloned();
            let heard = known.as_ref().map_or(0, |heard| heard.unix_ms);
            let fresh = known
                .as_ref()
                .is_some_and(|heard| heard.at_ms + FRESH_MS > boottime_ms());
            let reachable = fresh && !state.silent.contains_key(&peer.name);
            let unheard = NodeStatus {
                name: peer.name.clone(),
                id,
                role: Role::Unspecified.into(),
                ..NodeStatus::default()
            };
            let status = known.map_or(unheard, |heard| heard.status);
            PeerView {
                status: Some(status),
                last_heard_unix_ms: heard,
                reachable,
                address: peer.address.to_string(),
                removed: peer.removed,
            }
        };
        nodes.push(view);
    }
    drop(state);
    let of = |view: &PeerView| view.status.clone().unwrap_or_default();
    let here = || nodes.iter().filter(|view| view.reachable).map(of);
    // A node that hasn't heard yet of a later leader may still call itself active; its lease has run out.
    let led = here().filter(|status| !status.leader.is_empty());
    let newest = led.map(|status| status.term).max().unwrap_or(0);
    let active = here().find(|status| matches!(status.role(), Role::Active | Role::Handover) && status.term >= newest);
    let vip = shared
        .config
        .vip
        .as_ref()
        .map(|vip| format!("{}/{}", vip.address, vip.prefix))
        .unwrap_or_default();
    ClusterStatus {
        cluster: shared.config.cluster.name.clone(),
        cluster_id: shared.config.cluster.id.clone(),
        term: own.term,
        why: why(&nodes, active.as_ref()),
        active: active.map(|status| status.name).unwrap_or_default(),
        vip,
        additional_vips: crate::alike::additional_vips(&shared.config),
        nodes,
        asked: own.name,
        needs_agent: shared.needs_agent(),
    }
}

fn follows_unreachable_leader(nodes: &[PeerView]) -> bool {
    let statuses = |reachable| {
        let nodes = nodes.iter().filter(move |node| node.reachable == reachable);
        nodes.filter_map(|node| node.status.as_ref())
    };
    statuses(true).any(|follower| statuses(false).any(|other| other.name == follower.leader))
}

/// Why this node is active, or why none is.
pub(crate) fn why(nodes: &[PeerView], active: Option<&NodeStatus>) -> String {
    let here = nodes.iter().filter(|view| view.reachable).count();
    match active {
        Some(active) => {
            let how = match &active.last_failover {
                Some(failover) if failover.reason.starts_with("planned") => "took over in a planned switchover",
                Some(failover) if !failover.from.is_empty() => "took over in a failover",
                _ => "was elected",
            };
            format!("{} {how} in term {} and holds the lease", active.name, active.term)
        }
        None if follows_unreachable_leader(nodes) => "the leader does not answer status queries from this node".into(),
        None if here < 2 => "no quorum is reachable from this node".into(),
        None => {
            let busy = nodes
                .iter()
                .filter(|view| view.reachable)
                .filter_map(|view| view.status.as_ref());
            let promoting = busy.clone().find(|status| status.role() == Role::Promoting);
            match promoting {
                Some(status) => format!("{} was elected and is mounting the file system", status.name),
                None => "an election is running, or no reachable node can serve".into(),
            }
        }
    }
}
