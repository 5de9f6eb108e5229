//! Sends events to the *targets* in `[alerts]`: the command and the webhooks.
//!
//! Each record in the shared history lists the targets that still need it. The node on duty (see `duty`) removes a
//! target after the delivery, so if it dies first, its successor sends the event: delivery is at least once.

mod command;
pub(crate) mod incidents;
mod schedule;
mod service;
mod text;
mod webhook;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context as _;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use holdfast_config::monitoring::Alerts;
use holdfast_health::catalog::{Kind, Problem, Severity};
use holdfast_system::clock::boottime_ms;

use crate::duty::{self, Duty};
use crate::events::Event;
use crate::events::journal::Entry;
use crate::monitor::Monitor;
use crate::targets::{Target, min_severity};
use schedule::Schedule;

pub use service::server;

const TICK: Duration = Duration::from_millis(250);

/// Delivers the pending alerts of one target whenever this node is on duty for it. It never returns.
pub(crate) async fn run(monitor: &Monitor, target: Target) {
    let mut changes = monitor.journal.changes();
    let mut settings = monitor.settings_changes();
    let mut duty = Duty::default();
    let mut schedule = Schedule::default();
    let mut in_flight = FuturesUnordered::new();
    let mut was_isolated = false;
    loop {
        let alerts = settings.borrow_and_update().alerts.clone();
        let is_set = target.is_set(&alerts);
        let now_ms = boottime_ms();
        let snapshot = monitor.snapshot();
        let status = snapshot.as_ref().map(|snapshot| &snapshot.status);
        let is_able = |name: &str| match monitor.peer_subscriptions.lock().get(name) {
            Some(subscriptions) => subscriptions.iter().any(|one| one.target == target.name()),
            None => is_set,
        };
        let is_isolated = status.is_some_and(|status| !duty::has_quorum(status));
        if was_isolated && !is_isolated {
            // The quorum has returned. Cancel the attempts that hung on the broken network: they would get through
            // although the peers may have sent the alert meanwhile.
            in_flight.clear();
            duty = Duty::default();
            schedule = Schedule::default();
        }
        was_isolated = is_isolated;
        if duty.step(now_ms, status, is_able) {
            let pending =
                (monitor.journal).select(|entry| entry.record.pending.iter().any(|name| name == target.name()));
            let step = schedule.step(now_ms, &pending, alerts.attempts, status.is_some_and(duty::has_quorum));
            for entry in step.give_up {
                tracing::error!(
                    event = entry.id,
                    to = target.name(),
                    "dropped an alert after its last attempt"
                );
                monitor.counters.of(target).dropped.fetch_add(1, Ordering::Relaxed);
                monitor.journal.settle(&entry.id, target.name());
            }
            in_flight.extend(step.send.map(|entry| deliver(monitor, target, alerts.clone(), entry)));
        } else if in_flight.is_empty() {
            // Only the node on duty reports the state of the target, so withdraw this node's report.
            schedule = Schedule::default();
            monitor.set_fault(target.name(), None);
        }
        tokio::select! {
            Some((id, is_delivered)) = in_flight.next() => schedule.finished(boottime_ms(), &id, is_delivered),
            _ = changes.changed(), if is_set => {}
            () = tokio::time::sleep(TICK), if is_set => {}
            _ = settings.changed() => schedule.retry_now(),
        }
    }
}

/// Makes one attempt to send the event, within the configured timeout.
async fn send(target: Target, alerts: &Alerts, event: &Event, sender: &str) -> anyhow::Result<()> {
    let attempt = async {
        let gone = "it is no longer configured";
        let hook = match target {
            Target::Command => {
                return command::run(alerts.command.as_ref().context(gone)?, event, sender, alerts.timeout).await;
            }
            Target::Webhook => alerts.webhook.as_ref(),
            Target::MoreWebhook(position) => alerts.more_webhooks.get(position),
        };
        webhook::post(hook.context(gone)?, alerts.proxy.as_deref(), event, sender).await
    };
    let result = tokio::time::timeout(alerts.timeout, attempt).await;
    result.unwrap_or_else(|_| anyhow::bail!("it did not finish within {} ms", alerts.timeout.as_millis()))
}

/// Returns true if the event need not be sent, because another alert reports the same incident (see `incidents`). A
/// receiver that asks for `info` gets every event.
fn is_covered(monitor: &Monitor, alerts: &Alerts, event: &Event) -> bool {
    let wanted = min_severity(alerts);
    if wanted == Severity::Info {
        return false;
    }
    let entries = monitor
        .journal
        .select(|entry| incidents::KINDS.contains(&entry.kind.as_str()));
    let history: Vec<_> = entries
        .iter()
        .map(|entry| entry.event())
        .filter(|other| other.severity >= wanted)
        .collect();
    let has_quorum = monitor
        .snapshot()
        .is_some_and(|snapshot| duty::has_quorum(&snapshot.status));
    incidents::is_covered(event, &history, has_quorum)
}

/// Makes one attempt and records its outcome. Returns the event's id, and true if it needs no further attempt.
async fn deliver(monitor: &Monitor, target: Target, alerts: Alerts, entry: Arc<Entry>) -> (String, bool) {
    let event = entry.event();
    if is_covered(monitor, &alerts, &event) {
        monitor.journal.settle(&entry.id, target.name());
        return (event.id, true);
    }
    let result = send(target, &alerts, &event, &monitor.node).await;
    let name = target.name();
    let counters = monitor.counters.of(target);
    match &result {
        Ok(()) => {
            counters.delivered.fetch_add(1, Ordering::Relaxed);
            monitor.journal.settle(&entry.id, name);
            monitor.set_fault(name, None);
        }
        Err(error) => {
            let why = holdfast_system::escape::printable(&format!("{error:#}"));
            tracing::warn!(event = entry.id, to = name, why, "could not deliver an alert");
            counters.failed_attempts.fetch_add(1, Ordering::Relaxed);
            let summary = format!("the last alert could not be delivered to the {name}: {why}");
            monitor.set_fault(name, Some(Problem::new(Kind::AlertFailed, summary).about(name)));
        }
    }
    (entry.id.clone(), result.is_ok())
}
