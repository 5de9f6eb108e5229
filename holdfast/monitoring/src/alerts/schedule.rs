//! Decides when each pending alert is sent, retried and dropped.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use crate::events::journal::Entry;

/// Alerts are sent one after another, to keep their order, unless the receiver takes longer than this.
const KEEP_ORDER_MS: u64 = 1000;
const IN_FLIGHT_MAX: usize = 8;
const RETRY_FIRST_MS: u64 = 1000;
const RETRY_MAX_MS: u64 = 300_000;
/// A provisional event waits for its final revision. It is sent after this time anyway, because the node that would
/// revise it may have died.
const REVISION_WITHIN_MS: u64 = 7000;

struct Attempts {
    first_seen_ms: u64,
    failed: u64,
    retry_at_ms: u64,
}

/// The state of the deliveries to one alert target. Both maps are keyed by event id.
#[derive(Default)]
pub(super) struct Schedule {
    attempts: HashMap<String, Attempts>,
    /// The start of each attempt that has not finished.
    in_flight: HashMap<String, u64>,
    had_quorum: bool,
}

/// What the caller must do: at most one alert to send, and the alerts that have used up their attempts.
#[derive(Default)]
pub(super) struct Step {
    pub(super) send: Option<Arc<Entry>>,
    pub(super) give_up: Vec<Arc<Entry>>,
}

impl Schedule {
    /// Decides what to do with the `pending` alerts, which are ordered oldest first.
    ///
    /// After `attempts_max` failures an alert is given up. A node without a quorum stops trying but gives nothing up,
    /// because the fault may be in its own network. It starts afresh when the quorum returns.
    pub(super) fn step(&mut self, now_ms: u64, pending: &[Arc<Entry>], attempts_max: u64, has_quorum: bool) -> Step {
        if has_quorum && !self.had_quorum {
            self.retry_now();
        }
        self.had_quorum = has_quorum;
        let ids: HashSet<&String> = pending.iter().map(|entry| &entry.id).collect();
        self.attempts.retain(|id, _| ids.contains(id));
        let mut step = Step::default();
        let mut due = Vec::new();
        for entry in pending.iter().filter(|entry| !self.in_flight.contains_key(&entry.id)) {
            let attempts = self.attempts.entry(entry.id.clone()).or_insert(Attempts {
                first_seen_ms: now_ms,
                failed: 0,
                retry_at_ms: 0,
            });
            let is_final = !entry.record.provisional || now_ms >= attempts.first_seen_ms + REVISION_WITHIN_MS;
            if attempts.failed >= attempts_max {
                if has_quorum {
                    step.give_up.push(entry.clone());
                }
            } else if is_final && now_ms >= attempts.retry_at_ms {
                due.push((attempts.failed, entry));
            }
        }
        let waits_for_earlier = self
            .in_flight
            .values()
            .any(|began_ms| now_ms < began_ms + KEEP_ORDER_MS);
        if !waits_for_earlier && self.in_flight.len() < IN_FLIGHT_MAX {
            // Retries do not hold up an alert that has not been tried yet.
            step.send = due
                .iter()
                .min_by_key(|(failed, _)| *failed > 0)
                .map(|(_, entry)| Arc::clone(entry));
            if let Some(entry) = &step.send {
                self.in_flight.insert(entry.id.clone(), now_ms);
            }
        }
        step
    }

    /// Records the end of an attempt. The delay before the next one doubles with each failure, up to `RETRY_MAX_MS`.
    pub(super) fn finished(&mut self, now_ms: u64, id: &str, is_delivered: bool) {
        self.in_flight.remove(id);
        if let Some(attempts) = self.attempts.get_mut(id).filter(|_| !is_delivered) {
            attempts.retry_at_ms = now_ms + (RETRY_FIRST_MS << attempts.failed.min(16)).min(RETRY_MAX_MS);
            attempts.failed += 1;
        }
    }

    /// Starts all attempts afresh, because what made them fail may have changed.
    pub(super) fn retry_now(&mut self) {
        for attempts in self.attempts.values_mut() {
            attempts.failed = 0;
            attempts.retry_at_ms = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::events::Record;

    use super::*;
    use crate::events::journal::Journal;
    use crate::events::journal::tests::record;

    fn pending(count: u64, provisional: bool) -> Vec<Arc<Entry>> {
        let record = |at: u64| Record {
            provisional,
            ..record(&at.to_string(), at, "")
        };
        Journal::new().merge((0..count).map(record).collect(), 0)
    }

    /// Lets every attempt fail at once. Returns the times of the attempts and whether the alert was given up.
    fn fail_all(schedule: &mut Schedule, has_quorum: bool) -> (Vec<u64>, bool) {
        let (pending, mut times) = (pending(1, false), Vec::new());
        for now_ms in (0..60_000).step_by(250) {
            let step = schedule.step(now_ms, &pending, 4, has_quorum);
            if !step.give_up.is_empty() {
                return (times, true);
            }
            if let Some(entry) = step.send {
                times.push(now_ms);
                schedule.finished(now_ms, &entry.id, false);
            }
        }
        (times, false)
    }

    #[test]
    fn retries_are_bounded_and_only_a_quorum_gives_an_alert_up() {
        let mut schedule = Schedule::default();
        assert_eq!(fail_all(&mut schedule, false), (vec![0, 1000, 3000, 7000], false));
        assert_eq!(fail_all(&mut schedule, true), (vec![0, 1000, 3000, 7000], true));
    }

    #[test]
    fn a_slow_receiver_gets_further_alerts_in_order_up_to_a_limit() {
        let (mut schedule, pending) = (Schedule::default(), pending(20, false));
        let times = (0..60_000).step_by(250);
        let sent = times.filter_map(|now_ms| Some((now_ms, schedule.step(now_ms, &pending, 4, true).send?.unix_ms)));
        let expected = (0..IN_FLIGHT_MAX as u64).map(|number| (number * KEEP_ORDER_MS, number));
        assert_eq!(Vec::from_iter(sent), Vec::from_iter(expected));
    }

    #[test]
    fn a_provisional_event_waits_for_its_revision_but_not_for_ever() {
        let (mut schedule, pending) = (Schedule::default(), pending(1, true));
        assert!(schedule.step(0, &pending, 4, true).send.is_none());
        assert!(schedule.step(REVISION_WITHIN_MS, &pending, 4, true).send.is_some());
    }
}
