//! Records an `outage` event for each time without service whose length no other event gives.
//!
//! Only a node that serves advances the time of the last service. The others copy that time, and all keep it on disk.
//! The node that serves next therefore learns when the outage began, even if all three were down.

pub(crate) mod file;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::time::Duration;

use holdfast_health::catalog::Severity;
use holdfast_health::status::serving::{self, Outage};
use holdfast_health::status::view::Cluster;
use holdfast_health::status::words;
use holdfast_system::clock::{boottime_ms, unix_ms};
use parking_lot::Mutex;

use crate::events::journal::Journal;
use crate::events::{Draft, Event, kind};

/// An outage is recorded this long after its end. By then the peers have said when they last knew of service, and a
/// failover's event has all its phases.
const SETTLE_MS: u64 = 3000;
/// Replaces `SETTLE_MS` while a procedure has yet to record the outage that it has caused.
const PROCEDURE_MS: u64 = 30_000;
/// A peer's time is taken only if it is later by more than this. Each exchange would otherwise add its own latency.
const LATENCY_MS: u64 = 400;
/// The PBX may have served for this long after the last status that has shown it.
const SAMPLE_MS: u64 = 500;
/// A failover or a switchover accounts for an outage that begins and ends within this time of it.
const TOLERANCE_MS: u64 = 4000;

/// Knows when the PBX has last served. All times are those of `CLOCK_BOOTTIME`.
#[derive(Debug, Default)]
pub(crate) struct Tracker {
    /// This is negative if the last service was before this machine has booted.
    served_ms: Option<i64>,
    /// The PBX has served before, but the clock is now earlier than that time.
    is_clock_behind: bool,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Phase {
    #[default]
    NotServing,
    /// This node has served from the first to the second time, but has not recorded the outage yet.
    Resumed(u64, u64),
    Serving,
}

impl Tracker {
    /// Returns how long ago the PBX has last served, or the maximum if that is not known.
    pub(crate) fn unserved_ms(&self, now_ms: u64) -> u64 {
        (self.served_ms).map_or(u64::MAX, |served_ms| now_ms.saturating_sub_signed(served_ms))
    }

    /// Takes note that the PBX has served `unserved_ms` ago.
    pub(crate) fn hear(&mut self, unserved_ms: u64, now_ms: u64) {
        if unserved_ms.saturating_add(LATENCY_MS) < self.unserved_ms(now_ms) {
            self.served_ms = now_ms.checked_signed_diff(unserved_ms).or(self.served_ms);
        }
    }

    /// Returns true if this node has served within this time.
    fn has_served_within(&self, limit_ms: u64, now_ms: u64) -> bool {
        match self.phase {
            Phase::NotServing => false,
            Phase::Resumed(_, last_ms) => now_ms <= last_ms + limit_ms,
            Phase::Serving => self.unserved_ms(now_ms) <= limit_ms,
        }
    }

    /// Takes note of whether this node serves. Returns the end and the length of an outage once it has settled, or once
    /// the next one has begun. The maximum stands for an unknown length.
    fn step(&mut self, now_ms: u64, serves: bool, settle_ms: u64) -> Option<(u64, u64)> {
        match (self.phase, serves) {
            (Phase::NotServing | Phase::Serving, false) => self.phase = Phase::NotServing,
            (Phase::NotServing, true) => self.phase = Phase::Resumed(now_ms, now_ms),
            (Phase::Serving, true) => self.served_ms = Some(now_ms.cast_signed()),
            (Phase::Resumed(since_ms, _), true) if now_ms < since_ms + settle_ms => {
                self.phase = Phase::Resumed(since_ms, now_ms);
            }
            (Phase::Resumed(since_ms, last_ms), _) => {
                let length_ms = self.unserved_ms(since_ms);
                let (phase, served_ms) = match serves {
                    true => (Phase::Serving, now_ms),
                    false => (Phase::NotServing, last_ms),
                };
                (self.phase, self.served_ms) = (phase, Some(served_ms.cast_signed()));
                let is_first_service = length_ms == u64::MAX && !self.is_clock_behind;
                return (length_ms > 0 && !is_first_service).then_some((since_ms, length_ms));
            }
        }
        None
    }
}

/// Follows the status that was taken at `at_ms`, and returns the event of an outage that this node has ended.
pub(crate) fn observe(
    tracker: &Mutex<Tracker>,
    journal: &Journal,
    cluster: &Cluster<'_>,
    at_ms: u64,
    lease: Duration,
) -> Option<Draft> {
    let mut reasons = serving::outages(cluster, cluster.asked()?);
    // Some phones are served in both cases.
    reasons.retain(|reason| !matches!(reason, Outage::Unconfirmed | Outage::OwnNetworkOnly));
    // The PBX outlasts a restart of vip-agent, whose next report shows whether it has. The VIP outlasts only the lease.
    let may_have_vip = || {
        tracker
            .lock()
            .has_served_within(lease.as_millis() as u64 + SAMPLE_MS, at_ms)
    };
    if reasons == [Outage::NoAgent] && (cluster.status.vip.is_empty() || may_have_vip()) {
        return None;
    }
    let is_procedure_down = (cluster.procedures()).any(|(_, progress)| progress.down_since_unix_ms > 0);
    let settle_ms = if is_procedure_down { PROCEDURE_MS } else { SETTLE_MS };
    let (end_ms, length_ms) = tracker.lock().step(at_ms, reasons.is_empty(), settle_ms)?;
    let end = unix_ms().saturating_sub(boottime_ms().saturating_sub(end_ms));
    let asked = &cluster.status.asked;
    if length_ms == u64::MAX {
        let message =
            format!("there was no service for an unknown time, because the clock is behind; {asked} serves now");
        return Some(Draft::new(kind::OUTAGE, Severity::Info, message).at(end));
    }
    let outage = end.saturating_sub(length_ms)..end;
    let kinds = [kind::FAILOVER, kind::SWITCHOVER, kind::OUTAGE];
    let others = journal.select(|entry| entry.unix_ms > outage.start && kinds.contains(&entry.kind.as_str()));
    (!others.iter().any(|entry| accounts_for(&entry.event(), &outage))).then(|| {
        let length = words::duration(length_ms.div_ceil(1000));
        let message = format!("there was no service for {length}; {asked} serves now");
        (Draft::new(kind::OUTAGE, Severity::Info, message).at(end)).with("duration_ms", length_ms)
    })
}

/// Returns true if an event from after the outage's beginning gives its length already. The times are Unix times.
fn accounts_for(event: &Event, outage: &Range<u64>) -> bool {
    let ends_with_it = |end: u64| end + TOLERANCE_MS >= outage.end;
    let duration_ms = event.details.get("duration_ms").and_then(|it| it.as_u64()).unwrap_or(0);
    match event
        .details
        .get("failover")
        .and_then(|it| it["began_unix_ms"].as_u64())
    {
        Some(began) => began <= outage.start + TOLERANCE_MS && ends_with_it(began + duration_ms),
        // A procedure knows better when the outage began, because the PBX may have run outside the cluster.
        None => ends_with_it(event.unix_ms),
    }
}
