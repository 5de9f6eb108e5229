//! Turns the problems of `holdfast status` into `problem-raised` and `problem-cleared` events.
//!
//! Every node tracks the problems, but only the one on duty (see `duty`) records them. It compares them with the *open*
//! problems in the shared history, which are those that were raised and not cleared. A problem that outlasts a failover
//! or a restart is therefore not raised a second time.

use std::collections::{BTreeMap, HashMap};

use holdfast_health::catalog::{Kind, Mark, Problem, Severity, Topic};
use holdfast_health::status::intended::is_intended;
use holdfast_health::status::{problem_json, words};
use serde_json::Value;

use super::{Draft, Event, kind};

/// A problem is raised once it has lasted this long. A shorter one is part of a failover or a start, which have events
/// of their own.
const RAISE_AFTER_MS: u64 = 2000;
/// A problem that should end automatically has the severity `info` until it has lasted this long. This is also how far
/// back the recorder looks for recent failures.
pub(crate) const TRANSIENT_MS: u64 = 5 * 60 * 1000;
/// Replaces `TRANSIENT_MS` for a problem that a drill or a procedure causes on purpose. One that takes longer may be
/// stuck.
const PLANNED_MS: u64 = 3_600_000;
/// Replaces `TRANSIENT_MS` for a critical problem shortly after a failover or the restart of a failed unit.
const OUTAGE_AFTER_FAILURE_MS: u64 = 15_000;
/// A stop, maintenance or a drain counts as forgotten once it has been in force for this long.
const FORGOTTEN_AFTER_MS: u64 = 4 * 3_600_000;
/// A problem is cleared once it has been absent for this long.
const CLEAR_AFTER_MS: u64 = 3000;

/// What this node knows at one moment.
pub(crate) struct Observation<'a> {
    pub(crate) now_ms: u64,
    pub(crate) now_unix_ms: u64,
    /// The name of this node.
    pub(crate) own: &'a str,
    pub(crate) has_quorum: bool,
    /// True if a unit or the active node has failed recently, so that an interruption of the service is not planned
    /// work.
    pub(crate) follows_failure: bool,
    pub(crate) unreachable: Vec<&'a str>,
    pub(crate) problems: &'a [Problem],
}

impl Observation<'_> {
    /// Returns true if the problem is a state that an operator has set and then forgotten. The time of the order counts,
    /// so that neither a restart nor a failover begins the wait again.
    fn is_forgotten(&self, problem: &Problem) -> bool {
        is_intended(problem)
            && problem.since > 0
            && self.now_unix_ms.saturating_sub(problem.since) >= FORGOTTEN_AFTER_MS
    }

    /// Returns the severity for the event of a problem that has lasted `age_ms`.
    ///
    /// It is lowered to `info` for a state that an operator has asked for, and for the absence of a drained node, until
    /// that order is forgotten. The same applies to a problem that ends automatically, such as a PBX that is starting,
    /// unless it lasts.
    fn severity_of(&self, problem: &Problem, age_ms: u64) -> Severity {
        if self.is_forgotten(problem) {
            return problem.severity;
        }
        let recent = || self.problems.iter().filter(|other| !self.is_forgotten(other));
        let is_drained = recent().any(|other| other.kind == Kind::NodeDrained && other.node == problem.node);
        // A restart that somebody has requested has its own limit, after which it is another problem.
        let is_worked_on = problem.kind.topic() == Topic::Pbx
            && recent().any(|other| matches!(other.kind, Kind::MaintenanceOn | Kind::UnitRestarting));
        let is_away = !problem.needs_action || problem.kind.has(Mark::Absence);
        let limit_ms = if problem.is_planned {
            PLANNED_MS
        } else if self.follows_failure && problem.severity == Severity::Critical {
            OUTAGE_AFTER_FAILURE_MS
        } else {
            TRANSIENT_MS
        };
        let is_transient = !problem.needs_action && (is_worked_on || age_ms < limit_ms);
        let is_expected_absence = is_drained && is_away && problem.severity < Severity::Critical;
        if is_intended(problem) || is_transient || is_expected_absence {
            Severity::Info
        } else {
            problem.severity
        }
    }
}

/// When a problem was observed, by `CLOCK_BOOTTIME`.
struct Seen {
    first_ms: u64,

    /// The problem has been present without a gap, and without an open event, since this time.
    since_ms: u64,
    last_ms: u64,
}

/// Remembers for how long each problem has been present.
#[derive(Default)]
pub(crate) struct Tracker {
    /// The current and the very recent problems, by `Problem::key`.
    seen: HashMap<String, Seen>,
    /// The time of the last observation.
    last_ms: u64,
}

impl Tracker {
    pub(crate) fn observe(&mut self, observation: &Observation<'_>) {
        let now_ms = observation.now_ms;
        for problem in observation.problems {
            let seen = self.seen.entry(problem.key()).or_insert(Seen {
                first_ms: now_ms,
                since_ms: now_ms,
                last_ms: now_ms,
            });
            // The problem was absent from the previous observation, so the wait before it is raised starts again.
            if seen.last_ms < self.last_ms {
                seen.since_ms = now_ms;
            }
            seen.last_ms = now_ms;
        }
        self.seen.retain(|_, seen| now_ms < seen.last_ms + CLEAR_AFTER_MS);
        self.last_ms = now_ms;
    }

    /// Returns the events that bring the `open` problems of the history up to date with the last observation.
    pub(crate) fn reconcile(&mut self, observation: &Observation<'_>, open: &[Event]) -> Vec<Draft> {
        let mut by_key: BTreeMap<&str, Vec<&Event>> = BTreeMap::new();
        for event in open {
            let key = event.details.get("key").and_then(Value::as_str);
            by_key.entry(key.unwrap_or_default()).or_default().push(event);
        }
        let mut drafts = Vec::new();
        for problem in observation.problems {
            let key = problem.key();
            let Some(seen) = self.seen.get_mut(&key) else { continue };
            let severity = observation.severity_of(problem, observation.now_ms - seen.first_ms);
            let mut known = by_key.get(key.as_str()).into_iter().flatten();
            if known.any(|event| event.severity >= severity) {
                // The problem is open already, so keep restarting the wait. When a partition heals, the other side may
                // clear the problem a moment before this node sees it end, and that must not raise it again.
                seen.since_ms = observation.now_ms;
            }
            let lasted_ms = observation.now_ms - seen.since_ms;
            if lasted_ms >= RAISE_AFTER_MS {
                drafts.push(raised(observation, problem, severity, lasted_ms));
            }
        }
        // Clear each open problem that the tracker has forgotten, which it does after `CLEAR_AFTER_MS`.
        for (key, events) in by_key {
            if !self.seen.contains_key(key) && can_observe(observation, events[0]) {
                drafts.push(cleared(observation, &events));
            }
        }
        drafts
    }
}

/// Returns true if this node would see the problem if it still existed. A problem of an unreachable node has not
/// necessarily ended, and neither has a problem of the cluster that another node raised, if this one has no quorum.
fn can_observe(observation: &Observation<'_>, raised: &Event) -> bool {
    match raised.node.as_deref() {
        Some(node) => !observation.unreachable.contains(&node),
        None => observation.has_quorum || raised.recorded_by == observation.own,
    }
}

fn raised(observation: &Observation<'_>, problem: &Problem, severity: Severity, lasted_ms: u64) -> Draft {
    let mut message = problem.summary.clone();
    if observation.is_forgotten(problem) {
        let age = words::duration((observation.now_unix_ms - problem.since) / 1000);
        message = format!("{message} (set {age} ago)");
    }
    if !observation.has_quorum {
        message = format!(
            "{} (seen by {}, without a quorum)",
            message.trim_end_matches('.'),
            observation.own
        );
    }
    Draft::new(kind::PROBLEM_RAISED, severity, message)
        .at(observation.now_unix_ms.saturating_sub(lasted_ms))
        .about(problem.node.clone())
        .with("key", problem.key())
        .with("problem", problem_json(problem))
        .with("quorum", observation.has_quorum)
}

/// Returns the event that clears all `raised` events of one problem. It has the highest of their severities, so whoever
/// was alerted also learns of the end.
fn cleared(observation: &Observation<'_>, raised: &[&Event]) -> Draft {
    let first = raised[0];
    let worst = raised.iter().max_by_key(|event| event.severity).unwrap_or(&first);
    let lasted_ms = observation.now_unix_ms.saturating_sub(first.unix_ms + CLEAR_AFTER_MS);
    let message = format!("cleared after {}: {}", words::duration(lasted_ms / 1000), worst.message);
    let ids: Vec<&str> = raised.iter().map(|event| event.id.as_str()).collect();
    let mut draft = Draft::new(kind::PROBLEM_CLEARED, worst.severity, message).about(worst.node.clone());
    draft.details.clone_from(&worst.details);
    draft
        .with("clears", ids)
        .with("duration_ms", lasted_ms)
        .with("quorum", observation.has_quorum)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::journal::Journal;
    use crate::events::journal::tests::record_of;

    fn problem(severity: Severity) -> Problem {
        Problem::new(Kind::DiskFull, "the disk of n3 is full")
            .on("n3")
            .severity(severity)
    }

    /// Observes the same problems for some seconds, and returns the kinds of the events that were recorded.
    fn run(
        tracker: &mut Tracker,
        journal: &Journal,
        seconds: u64,
        problems: &[Problem],
        unreachable: &[&str],
    ) -> Vec<&'static str> {
        let mut kinds = Vec::new();
        for _ in 0..seconds * 2 {
            let now_ms = tracker.last_ms + 500;
            let observation = Observation {
                now_ms,
                now_unix_ms: now_ms,
                own: "n1",
                has_quorum: true,
                follows_failure: !journal.select(|entry| entry.kind == kind::UNIT_RESTARTED).is_empty(),
                unreachable: unreachable.to_vec(),
                problems,
            };
            tracker.observe(&observation);
            for draft in tracker.reconcile(&observation, &journal.open_problems()) {
                kinds.push(draft.kind);
                let record = record_of(&Event::new(draft, "pbx", "n1", now_ms));
                journal.merge(vec![record], now_ms);
            }
        }
        kinds
    }

    #[test]
    fn a_problem_is_raised_once_across_gaps_and_a_change_of_the_node_on_duty() {
        let (mut tracker, journal, full) = (Tracker::default(), Journal::new(), [problem(Severity::Warning)]);
        for _ in 0..2 {
            assert!(run(&mut tracker, &journal, 1, &full, &[]).is_empty());
            assert!(run(&mut tracker, &journal, 1, &[], &[]).is_empty());
        }
        assert_eq!(run(&mut tracker, &journal, 9, &full, &[]), [kind::PROBLEM_RAISED]);
        assert!(run(&mut tracker, &journal, 2, &[], &[]).is_empty());
        assert!(run(&mut tracker, &journal, 9, &full, &[]).is_empty());
        let mut next = Tracker::default();
        assert!(run(&mut next, &journal, 9, &full, &[]).is_empty());
        assert_eq!(run(&mut next, &journal, 9, &[], &[]), [kind::PROBLEM_CLEARED]);
    }

    #[test]
    fn a_node_that_is_away_raises_an_alarm_only_once_it_is_no_longer_drained() {
        let (mut tracker, journal) = (Tracker::default(), Journal::new());
        let problems = [Kind::NodeUnreachable, Kind::NodeDrained].map(|kind| {
            Problem::new(kind, "")
                .on("n3")
                .severity(Severity::Warning)
                .needs_action(true)
        });
        let worst = || journal.open_problems().iter().map(|event| event.severity).max();
        run(&mut tracker, &journal, 9, &problems, &["n3"]);
        assert_eq!(worst(), Some(Severity::Info));
        run(&mut tracker, &journal, 9, &problems[..1], &["n3"]);
        assert_eq!(worst(), Some(Severity::Warning));
    }

    #[test]
    fn a_forgotten_order_raises_an_alarm_once_even_after_a_restart() {
        for kind in [Kind::NodeDrained, Kind::MaintenanceOn, Kind::PbxStopped] {
            let journal = Journal::new();
            let order = [Problem::new(kind, "").on("n3").since(1000).needs_action(false)];
            let mut restarted = Tracker {
                last_ms: FORGOTTEN_AFTER_MS - 10_000,
                ..Tracker::default()
            };
            assert_eq!(run(&mut restarted, &journal, 9, &order, &[]), [kind::PROBLEM_RAISED]);
            assert_eq!(journal.open_problems()[0].severity, Severity::Info);
            assert_eq!(run(&mut restarted, &journal, 60, &order, &[]), [kind::PROBLEM_RAISED]);
            let alarm = journal.open_problems().pop().unwrap();
            assert!(alarm.severity >= Severity::Warning, "{alarm:?}");
            assert!(alarm.message.ends_with("(set 4 h 0 min ago)"), "{alarm:?}");
            assert_eq!(run(&mut restarted, &journal, 9, &[], &[]), [kind::PROBLEM_CLEARED]);
        }
    }

    #[test]
    fn a_problem_that_another_node_has_cleared_is_raised_again_only_if_it_lasts() {
        let (mut tracker, journal, full) = (Tracker::default(), Journal::new(), [problem(Severity::Warning)]);
        assert_eq!(run(&mut tracker, &journal, 9, &full, &[]), [kind::PROBLEM_RAISED]);
        let mut other = Tracker::default();
        assert_eq!(run(&mut other, &journal, 1, &[], &[]), [kind::PROBLEM_CLEARED]);
        assert!(run(&mut tracker, &journal, 1, &full, &[]).is_empty());
        assert_eq!(run(&mut tracker, &journal, 2, &full, &[]), [kind::PROBLEM_RAISED]);
    }

    #[test]
    fn a_problem_that_ends_automatically_is_an_alarm_only_if_it_lasts() {
        let (mut tracker, journal) = (Tracker::default(), Journal::new());
        let starting = [problem(Severity::Critical).needs_action(false)];
        for expected in [Severity::Info, Severity::Critical] {
            run(&mut tracker, &journal, 200, &starting, &[]);
            assert_eq!(journal.open_problems().last().unwrap().severity, expected);
        }
        let (mut tracker, journal) = (Tracker::default(), Journal::new());
        let restart = Draft::new(kind::UNIT_RESTARTED, Severity::Warning, String::new());
        journal.merge(vec![record_of(&Event::new(restart, "pbx", "n1", 0))], 0);
        run(&mut tracker, &journal, 20, &starting, &[]);
        assert_eq!(journal.open_problems().last().unwrap().severity, Severity::Critical);
    }

    #[test]
    fn a_requested_restart_is_no_alarm_within_its_limit_even_after_a_failure() {
        let (mut tracker, journal) = (Tracker::default(), Journal::new());
        let failure = Draft::new(kind::UNIT_RESTARTED, Severity::Warning, String::new());
        journal.merge(vec![record_of(&Event::new(failure, "pbx", "n1", 0))], 0);
        let down = |kind| Problem::new(kind, "down").severity(Severity::Critical);
        run(&mut tracker, &journal, 380, &[down(Kind::UnitRestarting)], &[]);
        assert_eq!(journal.open_problems().last().unwrap().severity, Severity::Info);
        run(&mut tracker, &journal, 9, &[down(Kind::UnitRestartOverdue)], &[]);
        assert_eq!(journal.open_problems().last().unwrap().severity, Severity::Critical);
    }

    #[test]
    fn a_worse_problem_is_raised_again_and_is_not_cleared_while_its_node_is_unreachable() {
        let (mut tracker, journal) = (Tracker::default(), Journal::new());
        for severity in [Severity::Warning, Severity::Critical] {
            let kinds = run(&mut tracker, &journal, 9, &[problem(severity)], &[]);
            assert_eq!(kinds, [kind::PROBLEM_RAISED]);
        }
        assert!(run(&mut tracker, &journal, 9, &[], &["n3"]).is_empty());
        assert_eq!(run(&mut tracker, &journal, 9, &[], &[]), [kind::PROBLEM_CLEARED]);
        let last = journal.select(|_| true).pop().unwrap().event();
        assert_eq!(last.severity, Severity::Critical);
        assert!(journal.open_problems().is_empty());
    }
}
