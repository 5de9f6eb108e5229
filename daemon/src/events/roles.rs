//! Records this node's changes of role, and supplies what the replicator does not know about a failover: which node
//! was active before, and when that node began to stop its PBX.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use holdfast_proto::control::Failover;
use holdfast_proto::events::Handover;
use holdfast_replicator::clock::boottime_ms;
use holdfast_replicator::node::eligibility::{DRAINED, PLANNED};
use holdfast_replicator::roles::Role;
use holdfast_replicator::view::{self, View};

use super::{Draft, kind};
use crate::report::view::phases;
use crate::report::{Severity, failover_json};
use crate::shared::Shared;
use crate::{status, words};

/// An alert waits at most this long for the PBX to start. Later phases still reach the history.
const PROVISIONAL_MS: u64 = 5000;
const TERMS_KEPT: usize = 64;
const PAUSE_MS: u64 = 900;
/// A number of calls that is older than this says nothing about a failover.
const CALLS_VALID_MS: u64 = 30_000;
/// Converting between the two clocks gives a slightly different result each time.
const JITTER_MS: u64 = 250;

#[derive(Default)]
pub(crate) struct Roles {
    /// This node is active until this `CLOCK_BOOTTIME`, unless its lease is renewed.
    active_until_ms: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The Raft id of the leader of each recent term.
    leaders: BTreeMap<u64, u64>,
    own_handover: Option<Handover>,
    /// The latest handover of a peer, and when it began on this node's clock.
    peer_handover: Option<(Handover, u64)>,
    began_unix_ms: u64,
    /// The last number of calls that an active peer has reported, and when.
    calls: Option<(u64, u64)>,
}

impl Roles {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes no lock, so a caller of low priority cannot delay the consensus thread.
    pub(crate) fn is_active(&self) -> bool {
        boottime_ms() < self.active_until_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn own_handover(&self) -> Option<Handover> {
        self.state().own_handover
    }

    /// Takes in a peer's handover. `peer_now_ms` is the peer's clock when it answered, so clock skew does not matter.
    pub(crate) fn hear_handover(&self, handover: Handover, peer_now_ms: u64, now_ms: u64) {
        let known = &mut self.state().peer_handover;
        if known.is_none_or(|(known, _)| known != handover && known.term <= handover.term) {
            let age_ms = peer_now_ms.saturating_sub(handover.began_ms);
            *known = Some((handover, now_ms.saturating_sub(age_ms)));
        }
    }

    /// Names the former active node, and lets a switchover begin when that node began to stop its PBX.
    pub(crate) fn complete(&self, moments: &view::Failover) -> view::Failover {
        let state = self.state();
        let mut moments = moments.clone();
        let former = state.leaders.range(..moments.term).next_back();
        moments.from = moments.from.or(former.map(|(_, leader)| *leader));
        if let Some((handover, began_ms)) = state.peer_handover
            && moments.given_away.is_some()
            && !moments.is_begin_reported
            && handover.term.saturating_add(1) == moments.term
            && began_ms <= moments.lease_ms
        {
            // A switchover has nothing to detect. Its first phase ends with the old leader's last message.
            moments.detected_ms = moments.began_ms.clamp(began_ms, moments.lease_ms);
            moments.began_ms = began_ms;
        }
        moments
    }

    pub(crate) fn hear_calls(&self, count: u64) {
        self.state().calls = Some((count, boottime_ms()));
    }

    /// Returns the number of calls that were in progress when this failover began.
    pub(crate) fn calls_before(&self, moments: &view::Failover) -> Option<u64> {
        let (count, heard_ms) = self.state().calls?;
        (moments.began_ms.saturating_sub(CALLS_VALID_MS)..=moments.lease_ms)
            .contains(&heard_ms)
            .then_some(count)
    }

    /// Returns the same wall time for a failover in every answer.
    pub(crate) fn steady(&self, began_unix_ms: u64) -> u64 {
        let known = &mut self.state().began_unix_ms;
        if known.abs_diff(began_unix_ms) > JITTER_MS {
            *known = began_unix_ms;
        }
        *known
    }

    fn observe(&self, before: &View, view: &View) {
        let is_active = matches!(view.role, Role::Active { .. });
        let until_ms = if is_active { view.lease_until_ms } else { 0 };
        self.active_until_ms.store(until_ms, Ordering::Relaxed);
        let mut state = self.state();
        if let Some(leader) = view.leader {
            state.leaders.insert(view.term, leader);
            if state.leaders.len() > TERMS_KEPT {
                state.leaders.pop_first();
            }
        }
        if view.handover.is_some() && before.handover.is_none() {
            state.own_handover = Some(Handover {
                term: view.role.term(),
                began_ms: view.at_ms,
            });
        }
    }
}

/// The event of this node's last promotion, as it was last recorded.
struct Recorded {
    id: String,
    revision: u64,
    moments: view::Failover,
    provisional: bool,
}

pub(crate) async fn follow(shared: Arc<Shared>) {
    let monitor = &shared.monitor;
    let mut views = shared.handle.view();
    let mut before = views.take();
    let mut recorded = None;
    while views.changed().await {
        let view = views.take();
        monitor.roles.observe(&before, &view);
        if view.handover.is_some() && before.handover.is_none() {
            monitor.journal.wake_readers();
        }
        let is_planned = monitor.roles.own_handover().is_some_and(|handover| {
            let was_leaving = before.handover.is_some() || matches!(before.role, Role::HandOver { .. });
            was_leaving && handover.term == before.role.term()
        });
        // The problem `pbx-held` records a stall, during which the lease stays valid.
        let is_stall = view.stalled || before.stalled;
        let is_recorded = !is_planned && (!is_stall || matches!(view.role, Role::Lost { .. }));
        if let Some(draft) = pause(&shared, &before, &view) {
            monitor.record(draft);
        }
        if let Some(draft) = role_change(&shared.node().name, before.role, view.role).filter(|_| is_recorded) {
            monitor.record(draft);
        }
        record_promotion(&shared, &view, &mut recorded);
        if (before.role, before.leader, &before.failover) != (view.role, view.leader, &view.failover) {
            monitor.sample_now();
        }
        before = view;
    }
}

/// A node publishes several views a second, so a longer gap means that it did not run.
fn pause(shared: &Shared, before: &View, view: &View) -> Option<Draft> {
    let gap_ms = view.at_ms.saturating_sub(before.at_ms);
    (before.at_ms > 0 && gap_ms >= PAUSE_MS + shared.config.timers.tick.as_millis() as u64).then(|| {
        let what = format!(
            "{} did not run for about {}",
            shared.node().name,
            words::seconds(gap_ms)
        );
        Draft::new(kind::PAUSE, Severity::Info, what).with("duration_ms", gap_ms)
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
    Some(Draft::new(kind, Severity::Warning, message))
}

/// Records the promotion as soon as the file system is served, and again with each further phase.
fn record_promotion(shared: &Shared, view: &View, recorded: &mut Option<Recorded>) {
    let Some(raw) = view.failover.as_ref().filter(|moments| moments.mounted_ms > 0) else {
        return;
    };
    let moments = shared.monitor.roles.complete(raw);
    let config = &shared.live.now().config;
    let is_waiting =
        (config.vip.is_some() && moments.vip_ms == 0) || (!config.units.is_empty() && moments.units_ms == 0);
    let provisional = is_waiting && view.at_ms < moments.mounted_ms + PROVISIONAL_MS;
    let earlier = recorded.as_ref().filter(|earlier| earlier.moments.term == moments.term);
    if earlier.is_some_and(|earlier| earlier.moments == moments && earlier.provisional == provisional) {
        return;
    }
    let failover = status::failover_of(shared, raw);
    let is_planned = matches!(moments.given_away.as_deref(), Some(PLANNED | DRAINED));
    let mut draft = promotion(&shared.node().name, &failover, is_planned).with("term", moments.term);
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
    shared.monitor.revise(draft, revision, provisional);
}

fn promotion(node: &str, failover: &Failover, is_planned: bool) -> Draft {
    let duration_ms = failover.mounted_ms.max(failover.vip_ms).max(failover.units_ms);
    let (from, took) = (&failover.from, words::seconds(duration_ms));
    let calls = failover
        .calls
        .map(|count| format!(" with {}", words::count(count, "call")));
    let took = took + &calls.unwrap_or_default();
    let (kind, severity, what) = if is_planned {
        let what = format!("switchover from {from} to {node} in {took}");
        (kind::SWITCHOVER, Severity::Info, what)
    } else if from.is_empty() || from == node {
        let what = format!("{node} was elected and became active in {took}");
        (kind::ELECTION, Severity::Info, what)
    } else {
        let what = format!("failover from {from} to {node} in {took}: {}", failover.reason);
        (kind::FAILOVER, Severity::Warning, what)
    };
    let phase = |(name, ms): (&str, Option<u64>)| {
        let name = match name {
            "first_write" => return None,
            "detected" if is_planned => "PBX stopped",
            "units" => "PBX healthy",
            "vip" => "VIP",
            name => name,
        };
        Some(format!("{name} {}", words::seconds(ms?)))
    };
    let phases: Vec<_> = phases(failover).into_iter().filter_map(phase).collect();
    // The event follows the command or the problem that caused it.
    Draft::new(kind, severity, format!("{what} ({})", phases.join(", ")))
        .at(failover.began_unix_ms + failover.mounted_ms)
        .with("failover", failover_json(node, failover))
        .with("duration_ms", duration_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_switchover_that_a_handover_led_to_begins_with_it() {
        let roles = Roles::default();
        roles.state().leaders.extend([(3, 2), (4, 1), (5, 3)]);
        let handover = Handover {
            term: 4,
            began_ms: 900_000,
        };
        roles.hear_handover(handover, 900_010, 1010);
        roles.hear_handover(handover, 901_000, 2300);
        let moments = |term, given_away: Option<&str>| view::Failover {
            term,
            began_ms: 2900,
            lease_ms: 3000,
            given_away: given_away.map(Into::into),
            ..view::Failover::default()
        };
        let planned = roles.complete(&moments(5, Some(PLANNED)));
        assert_eq!((planned.began_ms, planned.detected_ms), (1000, 2900));
        assert_eq!(roles.complete(&moments(6, Some(PLANNED))).began_ms, 2900);
        let unplanned = roles.complete(&moments(5, None));
        assert_eq!((unplanned.began_ms, unplanned.from), (2900, Some(1)));
    }
}
