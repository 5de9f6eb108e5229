//! Records events for this node's changes of role: a promotion, an expired or regained lease, and the loss of the
//! active role. It also records pauses in which the daemon did not run.
//!
//! The source is the sequence of `View`s, the summaries of its state that the replicator publishes.

use std::sync::Arc;

use holdfast_config::Config;
use holdfast_health::catalog::Severity;
use holdfast_health::status::view::phases;
use holdfast_health::status::{failover_json, words};
use holdfast_proto::control::Failover;
use holdfast_replicator::Handle;
use holdfast_replicator::node::role::Role;
use holdfast_replicator::node::view::{self, View};
use holdfast_replicator::raft::released::FAILBACK;

use crate::events::{Draft, kind};
use crate::memory_pressure::MemoryPressure;
use crate::monitor::Monitor;

/// A promotion's event is provisional, which delays its alert, until the VIP and the PBX are up, but at most for this
/// long after the mount. Phases that end later still reach the history.
const PROVISIONAL_MS: u64 = 5000;
/// A gap between two views counts as a pause if it exceeds the tick by at least this much.
const PAUSE_MS: u64 = 900;

/// The event of this node's last promotion, as it was last recorded.
struct Recorded {
    id: String,
    revision: u64,
    moments: view::Failover,
    provisional: bool,
}

/// Records the events that follow from each new view, until the replicator stops.
/// `config` returns the configuration, which may change meanwhile.
pub async fn follow(monitor: &Monitor, config: impl Fn() -> Arc<Config>, handle: &Handle) {
    let mut views = handle.view();
    let mut before = views.take();
    let mut recorded = None;
    let mut memory = MemoryPressure::now();
    while views.changed().await {
        let view = views.take();
        let config = &*config();
        monitor.roles.observe(&before, &view);
        // The peers learn of a handover from the answer to their waiting `read`, so end that wait.
        if view.handover.is_some() && before.handover.is_none() {
            monitor.journal.wake_readers();
        }
        // A change of role that belongs to a switchover gets no event here. The new active node records the switchover.
        let is_planned = monitor.roles.own_handover().is_some_and(|handover| {
            let was_leaving = before.handover.is_some() || matches!(before.role, Role::HandOver { .. });
            was_leaving && handover.term == before.role.term()
        });
        // A disk stall suspends the node although its lease stays valid. The problem `pbx-held` records that, so only
        // the loss of the role gets an event here.
        let is_stall = view.stalled || before.stalled;
        let is_recorded = !is_planned && (!is_stall || matches!(view.role, Role::Lost { .. }));
        if let Some(draft) = pause(config, &before, &view, memory) {
            monitor.record(draft);
        }
        // Once a second, renew the counters with which those after a pause are compared.
        if view.at_ms / 1000 != before.at_ms / 1000 {
            memory = MemoryPressure::now();
        }
        if let Some(draft) = role_change(&monitor.node, before.role, view.role)
            && is_recorded
        {
            monitor.record(draft);
        }
        record_promotion(monitor, config, &view, &mut recorded);
        if (before.role, before.leader, &before.failover) != (view.role, view.leader, &view.failover) {
            monitor.sample_now();
        }
        before = view;
    }
}

/// Returns a `pause` event if the two views are far apart. A node publishes several views a second, so a longer gap
/// means that it did not run. `memory` holds the counters from before the gap.
fn pause(config: &Config, before: &View, view: &View, memory: MemoryPressure) -> Option<Draft> {
    let gap_ms = view.at_ms.saturating_sub(before.at_ms);
    (before.at_ms > 0 && gap_ms >= PAUSE_MS + config.timers.tick.as_millis() as u64).then(|| {
        let lacks_memory = MemoryPressure::now().explains(memory, gap_ms);
        let cause = if lacks_memory { ", under memory pressure" } else { "" };
        let what = format!(
            "{} did not run for about {}{cause}",
            config.cluster.nodes[config.this].name,
            words::seconds(gap_ms)
        );
        Draft::new(kind::PAUSE, Severity::Info, what)
            .with("duration_ms", gap_ms)
            .with("memory_pressure", lacks_memory)
    })
}

fn role_change(node: &str, before: Role, now: Role) -> Option<Draft> {
    let (kind, message) = match (before, now) {
        (Role::Active { .. } | Role::HandOver { .. }, Role::Suspended { .. }) => (
            kind::LEASE_EXPIRED,
            format!("the lease of {node} expired because no quorum answered; requests wait and the VIP is released"),
        ),
        (Role::Suspended { .. }, Role::Active { .. }) => (
            kind::LEASE_REGAINED,
            format!("{node} regained its lease and serves again"),
        ),
        (Role::Active { .. } | Role::Suspended { .. }, Role::Lost { .. } | Role::None) => (
            kind::ROLE_LOST,
            format!("{node} lost the active role and kills its PBX"),
        ),
        _ => return None,
    };
    // These events are only informational. If the change has consequences, the resulting failover or problem raises the
    // alert.
    Some(Draft::new(kind, Severity::Info, message))
}

/// Records the promotion as soon as the file system is served, and again with each further phase.
fn record_promotion(monitor: &Monitor, config: &Config, view: &View, recorded: &mut Option<Recorded>) {
    let Some(raw) = view.failover.as_ref().filter(|moments| moments.mounted_ms > 0) else {
        return;
    };
    let moments = monitor.roles.complete(raw);

    let is_waiting =
        (config.vip.is_some() && moments.vip_ms == 0) || (!config.units.is_empty() && moments.units_ms == 0);
    let provisional = is_waiting && view.at_ms < moments.mounted_ms + PROVISIONAL_MS;
    let earlier = recorded.as_ref().filter(|earlier| earlier.moments.term == moments.term);
    if earlier.is_some_and(|earlier| earlier.moments == moments && earlier.provisional == provisional) {
        return;
    }
    let mut draft = promotion(&monitor.node, &monitor.roles.describe(config, raw)).with("term", moments.term);
    if moments.given_away.as_deref() == Some(FAILBACK) {
        draft.message.insert_str(0, "failback: ");
    }
    if let Some(facts) = &moments.facts {
        let names: Vec<_> = config.cluster.nodes.iter().map(|node| node.name.as_str()).collect();
        draft = draft.with("placement", serde_json::json!({ "nodes": names, "facts": **facts }));
    }
    // A later phase of the same promotion revises the earlier event: it keeps the id and gets a higher revision.
    let revision = earlier.map_or(0, |earlier| earlier.revision + 1);
    if let Some(earlier) = earlier {
        draft.id.clone_from(&earlier.id);
    }
    *recorded = Some(Recorded {
        id: draft.id.clone(),
        revision,
        moments,
        provisional,
    });
    monitor.revise(draft, revision, provisional);
}

/// Describes how `node` became active, as a switchover, a failover or an election.
fn promotion(node: &str, failover: &Failover) -> Draft {
    let duration_ms = failover.mounted_ms.max(failover.vip_ms).max(failover.units_ms);
    let from = &failover.from;
    let took = words::seconds(duration_ms);
    let calls = failover
        .calls
        .map(|count| format!(" with {}", words::count(count, "call")));
    let took = took + &calls.unwrap_or_default();
    let (kind, severity, what) = if failover.planned {
        let what = format!("switchover from {from} to {node} in {took}");
        (kind::SWITCHOVER, Severity::Info, what)
    } else if failover.drill && from != node {
        (
            kind::FAILOVER,
            Severity::Info,
            format!("drill: failover from {from} to {node} in {took}"),
        )
    } else if from.is_empty() || from == node {
        let what = format!("{node} was elected and became active in {took}");
        (kind::ELECTION, Severity::Info, what)
    } else {
        let what = format!("failover from {from} to {node} in {took}: {}", failover.reason);
        (kind::FAILOVER, Severity::Warning, what)
    };
    let until_healthy = phases(failover)
        .into_iter()
        .filter(|(phase, _)| *phase != "first_write");
    let phases: Vec<_> = until_healthy
        .filter_map(|(phase, ms)| Some(phase_text(failover, phase, ms?)))
        .collect();
    let advice = format!(
        "`holdfast status` shows what is wrong with {from}. Keep both other nodes running until it is ready again."
    );
    // The event has the time of the mount, so that it sorts after the command or the problem that caused it.
    Draft::new(kind, severity, format!("{what} ({})", phases.join(", ")))
        .at(failover.began_unix_ms + failover.mounted_ms)
        .with("failover", failover_json(node, failover))
        .with("duration_ms", duration_ms)
        .with("advice", (severity > Severity::Info).then_some(advice))
}

/// Describes one of the `phases` of a failover, which has ended `ms` after its beginning.
pub(crate) fn phase_text(failover: &Failover, phase: &str, ms: u64) -> String {
    let name = match phase {
        "detected" if failover.planned => "PBX stopped",
        "vip" => "VIP",
        "units" => "PBX healthy",
        "first_write" => "first write",
        other => other,
    };
    format!("{name} {}", words::seconds(ms))
}
