//! One event, in the form that `holdfast events --json`, `/api/events` and alerts share.

use holdfast_config::redact::Redactor;
use holdfast_health::catalog::Severity;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Longer texts, such as the output of a unit, are cut.
const TEXT_BYTES_MAX: usize = 2000;

/// The values of [`Event::kind`]. Receivers match on them, so they are never renamed.
pub mod kind {
    pub(crate) const FAILOVER: &str = "failover";
    pub(crate) const RECOVERED: &str = "recovered";
    pub(crate) const SWITCHOVER: &str = "switchover";
    pub(crate) const ELECTION: &str = "election";
    pub(crate) const LEASE_EXPIRED: &str = "lease-expired";
    pub(crate) const LEASE_REGAINED: &str = "lease-regained";
    pub(crate) const ROLE_LOST: &str = "role-lost";
    pub const PAUSE: &str = "pause";
    pub(crate) const PROBLEM_RAISED: &str = "problem-raised";
    pub(crate) const PROBLEM_CLEARED: &str = "problem-cleared";
    pub(crate) const UNIT_RESTARTED: &str = "unit-restarted";
    pub(crate) const CALLS_RESTORED: &str = "calls-restored";
    pub(crate) const REPAIR: &str = "repair";
    pub(crate) const RESYNC_STARTED: &str = "resync-started";
    pub(crate) const RESYNC_FINISHED: &str = "resync-finished";
    pub(crate) const FILES_COPIED: &str = "files-copied";
    pub(crate) const DRILL_FAILED: &str = "drill-failed";
    pub const OUTAGE: &str = "outage";
    pub const COMMAND: &str = "command";
    pub(crate) const DAEMON_STARTED: &str = "daemon-started";
    pub(crate) const DAEMON_STOPPED: &str = "daemon-stopped";
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// The id is the same on every node and in every delivery of the event.
    pub id: String,
    /// The same moment as `unix_ms`, in RFC 3339 and UTC.
    pub time: String,
    pub unix_ms: u64,
    pub cluster: String,
    pub kind: String,
    pub severity: Severity,
    /// The node concerned, or `None` for the whole cluster.
    pub node: Option<String>,
    pub recorded_by: String,
    pub message: String,
    /// The keys that depend on the kind.
    #[serde(flatten)]
    pub details: Map<String, Value>,
}

/// The key in `details` that holds the sort position of an event that was recorded while the clock was behind an
/// earlier event. See `Journal::order`.
pub(crate) const ORDER_KEY: &str = "order_ms";

impl Event {
    /// Returns the number by which the history is sorted. It is the event's time, unless a clock was set back.
    pub(crate) fn order_ms(&self) -> u64 {
        self.details
            .get(ORDER_KEY)
            .and_then(Value::as_u64)
            .unwrap_or(self.unix_ms)
    }

    pub(crate) fn new(draft: Draft, cluster: &str, recorded_by: &str, now_unix_ms: u64) -> Self {
        let unix_ms = draft.unix_ms.unwrap_or(now_unix_ms);
        let mut message = draft.message;
        let mut details = draft.details;
        shorten(&mut message);
        details.values_mut().for_each(shorten_all);
        Self {
            id: draft.id,
            time: super::time::rfc3339(unix_ms),
            unix_ms,
            cluster: cluster.to_owned(),
            kind: draft.kind.to_owned(),
            severity: draft.severity,
            node: draft.node.unwrap_or_else(|| Some(recorded_by.to_owned())),
            recorded_by: recorded_by.to_owned(),
            message,
            details,
        }
    }
}

/// What the source of an event knows about it. By default it concerns this node and happens now.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Draft {
    pub(crate) id: String,
    pub(crate) kind: &'static str,
    pub(crate) severity: Severity,
    pub(crate) message: String,
    pub(crate) unix_ms: Option<u64>,
    /// `None` stands for the recording node, and `Some(None)` for the whole cluster.
    pub(crate) node: Option<Option<String>>,
    pub(crate) details: Map<String, Value>,
}

impl Draft {
    pub(crate) fn new(kind: &'static str, severity: Severity, message: String) -> Self {
        Self {
            id: format!("{:016x}", rand::random::<u64>()),
            kind,
            severity,
            message,
            unix_ms: None,
            node: None,
            details: Map::new(),
        }
    }

    pub(crate) fn at(mut self, unix_ms: u64) -> Self {
        self.unix_ms = Some(unix_ms);
        self
    }

    /// Sets the node concerned. `None` means the whole cluster.
    pub(crate) fn about(mut self, node: Option<String>) -> Self {
        self.node = Some(node);
        self
    }

    /// Adds a key to the event's details.
    pub(crate) fn with(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.details.insert(key.to_owned(), value.into());
        self
    }

    /// Removes the secrets that the output of a program may have brought into the texts.
    pub(crate) fn redacted(mut self, redactor: &Redactor) -> Self {
        self.message = redactor.text(&self.message);
        redact_fields(&mut self.details, redactor);
        self
    }
}

fn redact_fields(fields: &mut Map<String, Value>, redactor: &Redactor) {
    // Advice quotes no program, and its commands must stay whole. A subject identifies its problem.
    let is_own = |key: &str| matches!(key, "advice" | "subject");
    for (_, value) in fields.iter_mut().filter(|(key, _)| !is_own(key)) {
        redact(value, redactor);
    }
}

fn redact(value: &mut Value, redactor: &Redactor) {
    match value {
        // A single word is an id or a name, on which receivers match.
        Value::String(text) if text.contains(' ') => *text = redactor.text(text),
        Value::Array(values) => values.iter_mut().for_each(|value| redact(value, redactor)),
        Value::Object(fields) => redact_fields(fields, redactor),
        _ => {}
    }
}

fn shorten(text: &mut String) {
    if text.len() > TEXT_BYTES_MAX {
        let end = (0..=TEXT_BYTES_MAX).rfind(|end| text.is_char_boundary(*end));
        text.truncate(end.unwrap_or(0));
        text.push('…');
    }
}

fn shorten_all(value: &mut Value) {
    match value {
        Value::String(text) => shorten(text),
        Value::Array(values) => values.iter_mut().for_each(shorten_all),
        Value::Object(values) => values.values_mut().for_each(shorten_all),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_password_leaves_the_message_and_the_details_and_the_advice_stays_whole() {
        let output = "pbx failed: password=hunter2";
        let draft = Draft::new(kind::PROBLEM_RAISED, Severity::Warning, output.to_owned())
            .with("problem", json!({ "summary": output, "advice": "Set DAYS=0." }))
            .redacted(&Redactor::default());
        assert_eq!(draft.message, "pbx failed: password=[redacted]");
        assert_eq!(
            draft.details["problem"],
            json!({ "summary": draft.message, "advice": "Set DAYS=0." })
        );
    }
}
