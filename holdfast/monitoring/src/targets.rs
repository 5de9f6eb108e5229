//! The receivers of alerts, and which events each of them wants.

use std::sync::atomic::AtomicU64;

use holdfast_config::monitoring::{Alerts, MinSeverity};
use holdfast_health::catalog::Severity;
use holdfast_proto::events::Subscription;

const MORE_NAMES: [&str; Alerts::MORE_WEBHOOKS_MAX] = ["webhook-2", "webhook-3", "webhook-4"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Command,
    Webhook,
    /// The webhook at this index of `Alerts::more_webhooks`.
    MoreWebhook(usize),
}

impl Target {
    /// The targets that have counters of their own. All webhooks share those of `Webhook`.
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

    /// Returns true if `alerts` configures this target.
    pub(crate) fn is_set(self, alerts: &Alerts) -> bool {
        match self {
            Self::Command => alerts.command.is_some(),
            Self::Webhook => alerts.webhook.is_some(),
            Self::MoreWebhook(position) => position < alerts.more_webhooks.len(),
        }
    }
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) delivered: AtomicU64,
    pub(crate) failed_attempts: AtomicU64,
    pub(crate) dropped: AtomicU64,
}

pub(crate) fn min_severity(alerts: &Alerts) -> Severity {
    match alerts.min_severity {
        MinSeverity::Info => Severity::Info,
        MinSeverity::Warning => Severity::Warning,
        MinSeverity::Critical => Severity::Critical,
    }
}

/// Describes this node's targets to its peers, without any address or secret.
pub(crate) fn subscriptions(alerts: &Alerts) -> Vec<Subscription> {
    let subscription = |target: Target| Subscription {
        target: target.name().into(),
        min_severity: min_severity(alerts).as_str().into(),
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
