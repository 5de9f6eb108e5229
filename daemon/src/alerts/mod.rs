//! Sends events to the command and the webhook of `[alerts]`.
//!
//! Each record in the shared history lists the targets that still need it. The node on duty removes a target after the
//! delivery, so if it dies first, its successor sends the event: delivery is at least once.

mod command;
mod schedule;
mod service;
mod text;
mod webhook;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use holdfast_config::monitoring::{Alerts, MinSeverity};
use holdfast_proto::control::Notice;
use holdfast_proto::events::Subscription;
use holdfast_replicator::clock::boottime_ms;

use crate::events::Event;
use crate::events::journal::Entry;
use crate::monitor::Monitor;
use crate::monitor::duty::{self, Duty};
use crate::report::{Severity, catalog};
use schedule::Schedule;

pub(crate) use service::server;

const MORE_NAMES: [&str; Alerts::MORE_WEBHOOKS_MAX] = ["webhook-2", "webhook-3", "webhook-4"];
const TICK: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Command,
    Webhook,
    /// A position in `more_webhooks`.
    MoreWebhook(usize),
}

impl Target {
    /// All webhooks share one set of counters.
    pub(crate) const COUNTED: [Self; 2] = [Self::Command, Self::Webhook];

    pub(crate) fn all() -> impl Iterator<Item = Self> {
        Self::COUNTED
            .into_iter()
            .chain((0..MORE_NAMES.len()).map(Self::MoreWebhook))
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Webhook => "webhook",
            Self::MoreWebhook(position) => MORE_NAMES[position],
        }
    }

    fn is_set(self, alerts: &Alerts) -> bool {
        match self {
            Self::Command => alerts.command.is_some(),
            Self::Webhook => alerts.webhook.is_some(),
            Self::MoreWebhook(position) => position < alerts.more_webhooks.len(),
        }
    }

    pub(crate) fn counters(self, monitor: &Monitor) -> &Counters {
        match self {
            Self::Command => &monitor.counters.command,
            Self::Webhook | Self::MoreWebhook(_) => &monitor.counters.webhook,
        }
    }
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) delivered: AtomicU64,
    pub(crate) failed_attempts: AtomicU64,
    pub(crate) dropped: AtomicU64,
}

/// Describes this node's targets to its peers, without any address or secret.
pub(crate) fn subscriptions(alerts: &Alerts) -> Vec<Subscription> {
    let min_severity = match alerts.min_severity {
        MinSeverity::Info => Severity::Info,
        MinSeverity::Warning => Severity::Warning,
        MinSeverity::Critical => Severity::Critical,
    };
    let subscription = |target: Target| Subscription {
        target: target.name().into(),
        min_severity: min_severity.as_str().into(),
    };
    let set = Target::all().filter(|target| target.is_set(alerts));
    set.map(subscription).collect()
}

/// Returns the targets that want an event of this severity.
pub(crate) fn targets_for(severity: Severity, subscriptions: &[Subscription]) -> Vec<String> {
    let wants = |subscription: &Subscription| {
        serde_json::from_value(subscription.min_severity.as_str().into()).is_ok_and(|min: Severity| severity >= min)
    };
    let names = Target::all().map(Target::name);
    let wanted = names.filter(|name| subscriptions.iter().any(|one| one.target == *name && wants(one)));
    wanted.map(Into::into).collect()
}

pub(crate) async fn run(monitor: &Monitor, target: Target) {
    let (mut changes, mut settings) = (monitor.journal.changes(), monitor.settings_changes());
    let (mut duty, mut schedule) = (Duty::default(), Schedule::default());
    let mut under_way = FuturesUnordered::new();
    loop {
        let alerts = settings.borrow_and_update().alerts.clone();
        let is_set = target.is_set(&alerts);
        let (now_ms, snapshot) = (boottime_ms(), monitor.snapshot());
        let status = snapshot.as_ref().map(|snapshot| &snapshot.status);
        let is_able = |name: &str| match monitor.peers().get(name) {
            Some(peer) => peer.subscriptions.iter().any(|one| one.target == target.name()),
            None => is_set,
        };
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
                target.counters(monitor).dropped.fetch_add(1, Ordering::Relaxed);
                monitor.journal.settle(&entry.id, target.name());
            }
            under_way.extend(step.send.map(|entry| deliver(monitor, target, alerts.clone(), entry)));
        } else if under_way.is_empty() {
            // The node on duty reports the state of the target.
            schedule = Schedule::default();
            monitor.set_fault(target.name(), None);
        }
        tokio::select! {
            Some((id, is_delivered)) = under_way.next() => schedule.finished(boottime_ms(), &id, is_delivered),
            _ = changes.changed(), if is_set => {}
            () = tokio::time::sleep(TICK), if is_set => {}
            _ = settings.changed() => schedule.retry_now(),
        }
    }
}

/// Makes one attempt.
async fn send(target: Target, alerts: &Alerts, event: &Event, sender: &str) -> anyhow::Result<()> {
    let attempt = async {
        let gone = "it is no longer configured";
        let hook = match target {
            Target::Command => return command::run(alerts.command.as_ref().context(gone)?, event, sender).await,
            Target::Webhook => alerts.webhook.as_ref(),
            Target::MoreWebhook(position) => alerts.more_webhooks.get(position),
        };
        webhook::post(hook.context(gone)?, alerts.proxy.as_deref(), event, sender).await
    };
    let result = tokio::time::timeout(alerts.timeout, attempt).await;
    result.unwrap_or_else(|_| anyhow::bail!("it did not finish within {} ms", alerts.timeout.as_millis()))
}

/// Makes one attempt and records its outcome. Returns the event's id and whether it was delivered.
async fn deliver(monitor: &Monitor, target: Target, alerts: Alerts, entry: Arc<Entry>) -> (String, bool) {
    let result = send(target, &alerts, &entry.event(), &monitor.node).await;
    let (name, counters) = (target.name(), target.counters(monitor));
    match &result {
        Ok(()) => {
            counters.delivered.fetch_add(1, Ordering::Relaxed);
            monitor.journal.settle(&entry.id, name);
            monitor.set_fault(name, None);
        }
        Err(error) => {
            let why = crate::escape::printable(&format!("{error:#}"));
            tracing::warn!(event = entry.id, to = name, why, "could not deliver an alert");
            counters.failed_attempts.fetch_add(1, Ordering::Relaxed);
            let notice = Notice {
                id: catalog::ALERT_FAILED.into(),
                subject: name.into(),
                serious: true,
                what: format!("the last alert could not be delivered to the {name}: {why}"),
                advice: "Repair the receiver, then run `holdfast alerts test` on this node. `holdfast events` shows what was missed.".into(),
                ..Notice::default()
            };
            monitor.set_fault(name, Some(notice));
        }
    }
    (entry.id.clone(), result.is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_goes_to_each_target_that_any_node_wants_it_for() {
        let subscription = |target: &str, min_severity: &str| Subscription {
            target: target.into(),
            min_severity: min_severity.into(),
        };
        let all = [
            subscription("webhook", "warning"),
            subscription("webhook", "critical"),
            subscription("command", "critical"),
        ];
        assert!(targets_for(Severity::Info, &all).is_empty());
        assert_eq!(targets_for(Severity::Warning, &all), ["webhook"]);
        assert_eq!(targets_for(Severity::Critical, &all), ["command", "webhook"]);
    }
}
