//! Groups the events of one failure, so that it gives one alert and one all-clear. The history keeps all of them.
//!
//! 1. Failovers and the problems of roles, network, VIP and PBX form one incident if they concern the same node and
//!    begin within 30 seconds. So do the failures of one backup job on several nodes. Other problems are never grouped.
//! 2. An incident's first event is sent, and after that only a failover or a more severe problem.
//! 3. What a node recorded while it was isolated is not sent if the other two have reported its absence.
//! 4. The all-clear is the end of the incident's last problem, or a `recovered` event if it was too short for one.

use std::cmp::Reverse;

use holdfast_health::catalog::{Kind, Topic};
use serde_json::Value;

use crate::events::problems::TRANSIENT_MS;
use crate::events::{Draft, Event, kind};

/// Events that are further apart than this never belong to one incident.
const WINDOW_MS: u64 = 30_000;
/// A `recovered` event follows its failover by at least this long. By then the failed node has delivered the problems
/// that it recorded.
const RECOVERED_AFTER_MS: u64 = 10_000;
/// The events that [`is_covered`] needs from the history.
pub(super) const KINDS: [&str; 4] = [
    kind::FAILOVER,
    kind::UNIT_RESTARTED,
    kind::PROBLEM_RAISED,
    kind::PROBLEM_CLEARED,
];

/// Returns true if `event` need not be sent, because another event in `history` reports its incident. `has_quorum`
/// tells whether the sending node has a quorum.
pub(super) fn is_covered(event: &Event, history: &[Event], has_quorum: bool) -> bool {
    let end_of = |raised: &Event| history.iter().find(|other| clears(other, raised));
    // Rule 4 above: the end of a problem is not sent while a related problem is still open.
    if event.kind == kind::PROBLEM_CLEARED {
        let ends_later = |other: &Event| {
            other.kind == kind::PROBLEM_RAISED
                && other.unix_ms <= event.unix_ms
                && end_of(other).is_none_or(|end| (end.unix_ms, &end.id) > (event.unix_ms, &event.id))
        };
        let mut cleared = history.iter().filter(|raised| clears(event, raised));
        return cleared.any(|raised| {
            history
                .iter()
                .any(|other| are_related(raised, other) && ends_later(other))
        });
    }

    // Rules 2 and 3: `first` covers `next` if sending `first` makes it needless to send `next`.
    let was_isolated = |event: &Event| has_quorum && detail(event, "quorum") == false;
    let covers = |first: &Event, next: &Event| {
        let reports_absence = first.kind == kind::FAILOVER || problem(first) == Some(Kind::NodeUnreachable);
        are_related(first, next)
            && next.kind != kind::FAILOVER
            // A restart asks for no action, so it cannot cover a problem.
            && (first.kind != kind::UNIT_RESTARTED || next.kind == kind::UNIT_RESTARTED)
            && (first.severity >= next.severity || (was_isolated(next) && reports_absence))
            && end_of(first).is_none_or(|end| end.unix_ms >= next.unix_ms)
    };
    // Only an event that is sent can cover another, so decide for each event in turn, the most important first. This
    // order does not depend on when a node learned of each event.
    let mut ranked: Vec<_> = history.iter().filter(|other| is_grouped(other)).collect();
    ranked.sort_by_key(|other| {
        (
            was_isolated(other),
            Reverse(other.severity),
            other.kind != kind::FAILOVER,
            other.unix_ms,
            &other.id,
        )
    });
    let mut sent: Vec<&Event> = Vec::new();
    for next in ranked {
        let is_covered = sent.iter().any(|first| covers(first, next));
        if next.id == event.id {
            return is_covered;
        }
        if !is_covered {
            sent.push(next);
        }
    }
    false
}

/// Returns the all-clear for a failover that raised no problem, once the failed node `is_ready` again. `alarms` are the
/// recent events with a severity above `info`.
pub(crate) fn recovery(alarms: &[Event], now_unix_ms: u64, is_ready: impl Fn(&str) -> bool) -> Option<Draft> {
    let needs_all_clear = |failover: &&Event| {
        let gives_all_clear = |other: &Event| {
            clears(other, failover) || (other.kind == kind::PROBLEM_RAISED && are_related(failover, other))
        };
        // An older failover's problems may no longer be among the recent events.
        let age_ms = now_unix_ms.saturating_sub(failover.unix_ms);
        failover.kind == kind::FAILOVER
            && (RECOVERED_AFTER_MS..TRANSIENT_MS - WINDOW_MS).contains(&age_ms)
            && node(failover).is_some_and(&is_ready)
            && !alarms.iter().any(gives_all_clear)
    };
    let failover = alarms.iter().find(needs_all_clear)?;
    let message = format!("{} is ready again after the failover", node(failover)?);
    Some(
        Draft::new(kind::RECOVERED, failover.severity, message)
            .about(node(failover).map(str::to_owned))
            .with("clears", vec![failover.id.as_str()]),
    )
}

fn detail<'a>(event: &'a Event, key: &str) -> &'a Value {
    event.details.get(key).unwrap_or(&Value::Null)
}

fn problem(event: &Event) -> Option<Kind> {
    Kind::from_id(detail(event, "problem")["id"].as_str()?)
}

/// Returns true if `event` ends the problem or the failover that `raised` reported.
fn clears(event: &Event, raised: &Event) -> bool {
    detail(event, "clears")
        .as_array()
        .is_some_and(|ids| ids.iter().any(|id| *id == raised.id))
}

/// Returns true if the event is of a kind that can be part of an incident (rule 1).
fn is_grouped(event: &Event) -> bool {
    match event.kind.as_str() {
        kind::FAILOVER | kind::UNIT_RESTARTED => true,
        kind::PROBLEM_RAISED => problem(event)
            .is_some_and(|kind| kind == Kind::BackupFailed || !matches!(kind.topic(), Topic::Data | Topic::Host)),
        _ => false,
    }
}

/// Returns the node that the event concerns. For a failover, that is the node that failed.
fn node(event: &Event) -> Option<&str> {
    detail(event, "failover")["from"].as_str().or(event.node.as_deref())
}

/// Returns true if both events belong to one incident (rule 1). An event about the whole cluster matches any node.
fn are_related(one: &Event, other: &Event) -> bool {
    let job = |event: &Event| {
        (problem(event) == Some(Kind::BackupFailed)).then(|| detail(event, "problem")["subject"].clone())
    };
    if one.unix_ms.abs_diff(other.unix_ms) > WINDOW_MS || job(one) != job(other) {
        return false;
    }
    // The failures of one backup job belong together even on different nodes.
    let nodes_match = job(one).is_some() || node(one).zip(node(other)).is_none_or(|(one, other)| one == other);
    nodes_match && is_grouped(one) && is_grouped(other)
}

#[cfg(test)]
mod tests {
    use holdfast_health::catalog::Severity;
    use serde_json::json;

    use super::*;

    /// Each row is a second, a node and an event: `failover`, a problem id (`!` if critical), or `-SECOND` for the end
    /// of that problem. Returns the seconds of those that are sent, if the sender learns of them in this order.
    fn sent(rows: &[(u64, &str, &str)], has_quorum: bool) -> Vec<u64> {
        let (mut history, mut sent) = (Vec::new(), Vec::new());
        for &(second, node, what) in rows {
            let severity = if what.ends_with('!') {
                Severity::Critical
            } else {
                Severity::Warning
            };
            let draft = |kind| Draft::new(kind, severity, String::new());
            let mut draft = match what.strip_prefix('-') {
                Some(raised) => draft(kind::PROBLEM_CLEARED).with("clears", vec![raised]),
                None if what == "failover" => draft(kind::FAILOVER).with("failover", json!({ "from": node })),
                None if what == "restart" => draft(kind::UNIT_RESTARTED),
                None => draft(kind::PROBLEM_RAISED)
                    .with("problem", json!({ "id": what.trim_end_matches('!') }))
                    .with("quorum", what != "no-quorum!"),
            };
            draft.id = second.to_string();
            history.push(Event::new(draft, "pbx", node, second * 1000));
            sent.extend((!is_covered(history.last().unwrap(), &history, has_quorum)).then_some(second));
        }
        sent
    }

    #[test]
    fn a_partition_gives_one_alert_and_one_all_clear() {
        let rows = [
            (2, "n1", "failover"),
            (3, "n1", "node-unreachable"),
            (1, "n1", "no-quorum!"),
            (600, "n1", "-3"),
            (601, "n1", "-1"),
        ];
        assert_eq!(sent(&rows, true), [2, 601]);
    }

    #[test]
    fn a_job_that_fails_on_each_node_is_one_incident() {
        assert_eq!(
            sent(
                &[
                    (1, "n1", "backup-failed"),
                    (2, "n2", "backup-failed"),
                    (3, "n2", "unit-stray"),
                    (90, "n1", "-1"),
                    (91, "n2", "-2")
                ],
                true
            ),
            [1, 3, 91]
        );
    }

    #[test]
    fn a_failover_without_a_problem_gets_one_all_clear_when_the_node_is_ready() {
        let draft =
            Draft::new(kind::FAILOVER, Severity::Warning, String::new()).with("failover", json!({ "from": "n1" }));
        let mut alarms = vec![Event::new(draft, "pbx", "n2", 0)];
        assert_eq!(recovery(&alarms, 20_000, |node| node != "n1"), None);
        alarms.push(Event::new(
            recovery(&alarms, 20_000, |_| true).unwrap(),
            "pbx",
            "n2",
            20_000,
        ));
        assert_eq!(recovery(&alarms, 21_000, |_| true), None);
    }

    #[test]
    fn an_event_with_new_information_is_always_sent() {
        let first = (1, "n1", "node-unreachable");
        for rows in [
            &[first, (2, "n2", "agent-disconnected")][..],
            &[first, (2, "n1", "disk-lost-writes")],
            &[first, (2, "n1", "unit-failed!"), (3, "n1", "failover")],
            &[first, (32, "n1", "agent-disconnected")],
            &[first, (5, "n1", "-1"), (9, "n1", "node-unreachable"), (15, "n1", "-9")],
            &[(1, "n1", "restart"), (2, "n1", "unit-failed")],
            &[(1, "n1", "vip-stray"), (2, "n1", "no-quorum!")],
        ] {
            assert_eq!(sent(rows, true).len(), rows.len(), "{rows:?}");
        }
        assert_eq!(sent(&[(1, "n1", "failover"), (20, "n1", "no-quorum!")], false), [1, 20]);
        assert_eq!(
            sent(&[first, (25, "n1", "vip-stray"), (50, "n1", "unit-stray")], true),
            [1, 50]
        );
    }
}
