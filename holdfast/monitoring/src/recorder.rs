//! Records the events that follow from the cluster's status.
//!
//! Every node records its own unit restarts, resyncs and repairs, and the outages that it ends. The problems of the cluster are recorded only by the
//! node on duty (see `duty`).

use std::sync::atomic::Ordering;

use holdfast_health::catalog::Severity;
use holdfast_health::status::Health;
use holdfast_health::status::view::Cluster;
use holdfast_system::clock::{boottime_ms, unix_ms};

use crate::alerts::incidents;
use crate::duty::{self, Duty};
use crate::events::own_node::{self, OwnNode};
use crate::events::problems::{Observation, TRANSIENT_MS, Tracker};
use crate::events::{Event, kind};
use crate::monitor::{Monitor, Snapshot};
use crate::outages;

/// A node records no problems for this long after its first status, because it has yet to hear from its peers.
const STARTUP_MS: u64 = 5000;
/// Repairs are summed up into at most one `repair` event in this time, because a failing disk causes many.
const REPAIRS_EVERY_MS: u64 = 10_000;

pub(super) async fn run(monitor: &Monitor) {
    let mut snapshots = monitor.snapshot.subscribe();
    let mut own_node = OwnNode::new(monitor.started_unix_ms);
    let mut tracker = Tracker::default();
    let mut duty = Duty::default();
    let mut first_ms = None;
    let mut repairs_recorded = 0;
    let mut next_repair_ms = 0;
    snapshots.mark_changed();
    while snapshots.changed().await.is_ok() {
        let Some(snapshot) = snapshots.borrow_and_update().clone() else {
            continue;
        };
        let now_ms = boottime_ms();
        let mut drafts = snapshot.own().map(|own| own_node.observe(own)).unwrap_or_default();

        let repaired = monitor.counters.repaired_blocks.load(Ordering::Relaxed);
        if repaired > repairs_recorded && now_ms >= next_repair_ms {
            drafts.push(own_node::repair(&monitor.node, repaired - repairs_recorded));
            repairs_recorded = repaired;
            next_repair_ms = now_ms + REPAIRS_EVERY_MS;
        }

        let since_unix_ms = unix_ms().saturating_sub(TRANSIENT_MS);
        let recent = monitor
            .journal
            .select(|entry| entry.unix_ms >= since_unix_ms && entry.severity > Severity::Info);
        let alarms: Vec<_> = recent.iter().map(|entry| entry.event()).collect();
        let observation = observation(&snapshot, &alarms, now_ms);
        // Track the problems even while off duty, so that their ages are known when this node takes over.
        tracker.observe(&observation);
        let has_started = now_ms >= *first_ms.get_or_insert(now_ms) + STARTUP_MS;
        if duty.step(now_ms, Some(&snapshot.status), |_| true) && has_started {
            drafts.extend(tracker.reconcile(&observation, &monitor.journal.open_problems()));
            let is_ready =
                |name: &str| snapshot.assessment.health < Health::Critical && could_take_over(&snapshot, name);
            drafts.extend(incidents::recovery(&alarms, unix_ms(), is_ready));
        }
        let cluster = Cluster::of(&snapshot.status);
        drafts.extend(outages::observe(
            &monitor.service,
            &monitor.journal,
            &cluster,
            snapshot.at_ms,
            monitor.lease,
        ));
        for draft in drafts {
            monitor.record(draft);
        }
        monitor.traffic.advance(&cluster, now_ms, unix_ms());
    }
}

/// Returns true if the node `name` is reachable and reports that it could take over.
fn could_take_over(snapshot: &Snapshot, name: &str) -> bool {
    let reachable = snapshot.status.nodes.iter().filter(|node| node.reachable);
    reachable
        .flat_map(|node| &node.status)
        .any(|node| node.name == name && node.could_take_over)
}

/// Collects the tracker's input. `alarms` are the recent events with a severity above `info`.
fn observation<'a>(snapshot: &'a Snapshot, alarms: &[Event], now_ms: u64) -> Observation<'a> {
    let status = &snapshot.status;
    let unreachable = status.nodes.iter().filter(|node| !node.reachable && !node.removed);
    Observation {
        now_ms,
        now_unix_ms: unix_ms(),
        own: &status.asked,
        follows_failure: alarms
            .iter()
            .any(|event| [kind::FAILOVER, kind::UNIT_RESTARTED].contains(&event.kind.as_str())),
        has_quorum: duty::has_quorum(status),
        unreachable: unreachable
            .filter_map(|node| Some(node.status.as_ref()?.name.as_str()))
            .collect(),
        problems: &snapshot.assessment.problems,
    }
}
