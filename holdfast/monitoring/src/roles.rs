//! Supplies what the replicator does not know about a failover: which node was active before, when that node began to
//! stop its PBX, and whether it was a drill.
//!
//! The replicator's `view::Failover`, called `moments` here, holds the `CLOCK_BOOTTIME` at which each phase of this
//! node's promotion ended, or 0 if it has not. This module combines it with what the node has learned from its peers. A
//! *handover* is the old active node's part of a switchover.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_config::Config;
use holdfast_proto::control::Failover;
use holdfast_proto::events::Handover;
use holdfast_replicator::node::role::Role;
use holdfast_replicator::node::view::{self, View};
use holdfast_replicator::raft::released::{DRAINED, FAILBACK, PLANNED};
use holdfast_system::clock::{boottime_ms, unix_ms};
use parking_lot::Mutex;

const TERMS_KEPT: usize = 64;

/// A call count that was received longer than this before a failover began is not attributed to that failover.
const CALLS_VALID_MS: u64 = 30_000;
/// Converting `CLOCK_BOOTTIME` to wall time gives a slightly different result each time. Results that differ by no more
/// than this count as the same moment.
const JITTER_MS: u64 = 250;

/// What this node has seen of recent leaders, handovers, drills and procedures.
#[derive(Default)]
pub struct Roles {
    /// This node is active until this `CLOCK_BOOTTIME`, unless its lease is renewed.
    active_until_ms: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The Raft id of the leader of each recent term.
    leaders: BTreeMap<u64, u64>,
    /// The last time that this node began to hand the active role over.
    own_handover: Option<Handover>,
    /// The latest handover of a peer, and when it began on this node's clock.
    peer_handover: Option<(Handover, u64)>,
    /// The wall time that was last reported as the beginning of a failover.
    began_unix_ms: u64,
    /// The term whose active node a drill has isolated.
    drill_term: Option<u64>,
    /// The command of the procedure that kept the PBX down when this daemon started, and the first term since then in
    /// which this node has seen a leader.
    procedure: Option<(String, Option<u64>)>,
    /// The last number of calls that an active peer has reported, and when.
    calls: Option<(u64, u64)>,
}

impl Roles {
    /// Returns true if this node is active and its lease is valid. It takes no lock, so a caller of low priority cannot
    /// delay the consensus thread.
    pub(crate) fn is_active(&self) -> bool {
        boottime_ms() < self.active_until_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn own_handover(&self) -> Option<Handover> {
        self.state.lock().own_handover
    }

    /// Records a peer's handover, unless it or one of a later term is known. `peer_now_ms` is the peer's clock when it
    /// answered. Only the handover's age is taken from that clock, so clock skew does not matter.
    pub(crate) fn record_peer_handover(&self, handover: Handover, peer_now_ms: u64, now_ms: u64) {
        let known = &mut self.state.lock().peer_handover;
        if known.is_none_or(|(known, _)| known != handover && known.term <= handover.term) {
            let age_ms = peer_now_ms.saturating_sub(handover.began_ms);
            *known = Some((handover, now_ms.saturating_sub(age_ms)));
        }
    }

    /// Returns a copy of `moments` with the former active node filled in. The beginning of a switchover is moved back
    /// to when that node began to stop its PBX.
    pub(crate) fn complete(&self, moments: &view::Failover) -> view::Failover {
        let state = self.state.lock();
        let mut moments = moments.clone();
        let former = state.leaders.range(..moments.election_term()).next_back();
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

    /// Records the term whose active node a drill has isolated, or `None` if there is no such drill.
    pub fn hear_drill(&self, term: Option<u64>) {
        self.state.lock().drill_term = term;
    }

    /// Records that a procedure, such as `migrate`, kept the PBX down when this daemon started. The first election
    /// after the start is attributed to its `command`.
    pub fn hear_procedure(&self, command: String) {
        self.state.lock().procedure = Some((command, None));
    }

    /// Returns the command of the procedure to which this failover is attributed, if any.
    fn procedure_of(&self, moments: &view::Failover) -> Option<String> {
        let (command, term) = self.state.lock().procedure.clone()?;
        term.is_none_or(|term| term == moments.election_term())
            .then_some(command)
    }

    /// Returns true if the former active node was isolated by a drill and did not hand over.
    fn is_drill(&self, moments: &view::Failover) -> bool {
        let state = self.state.lock();
        let former = state.leaders.range(..moments.election_term()).next_back();
        moments.given_away.is_none() && former.is_some_and(|(term, _)| Some(*term) == state.drill_term)
    }

    /// Returns the failover as status and events show it.
    pub fn describe(&self, config: &Config, moments: &view::Failover) -> Failover {
        let drill = self.is_drill(moments);
        let procedure = self.procedure_of(moments);
        let moments = &self.complete(moments);
        let began = if moments.began_ms == 0 || moments.began_ms > moments.lease_ms {
            moments.lease_ms
        } else {
            moments.began_ms
        };
        // In the result, 0 means that a phase has not ended, so one that has ended takes at least 1 ms.
        let since = |moment: u64| {
            if moment == 0 {
                0
            } else {
                moment.saturating_sub(began).max(1)
            }
        };
        let from = (1..)
            .zip(&config.cluster.nodes)
            .find(|(id, _)| Some(*id) == moments.from);
        let from = from.map(|(_, node)| node.name.clone()).unwrap_or_default();
        Failover {
            began_unix_ms: self.stable_begin_unix_ms(unix_ms().saturating_sub(boottime_ms().saturating_sub(began))),
            detected_ms: if moments.detected_ms < began {
                0
            } else {
                since(moments.detected_ms)
            },
            lease_ms: since(moments.lease_ms),
            mounted_ms: since(moments.mounted_ms),
            vip_ms: since(moments.vip_ms),
            units_ms: since(moments.units_ms),
            first_write_ms: since(moments.first_write_ms),
            calls: self.calls_before(moments),
            planned: matches!(moments.given_away.as_deref(), Some(PLANNED | DRAINED | FAILBACK)),
            drill,
            reason: match moments.given_away.as_deref() {
                Some(PLANNED) => format!("planned, from {from}"),
                Some(why) => format!("{from} handed over: {why}"),
                None if let Some(command) = &procedure => format!("it was restarted during `holdfast {command}`"),
                None if drill => "this was a drill".into(),
                None if moments.after_exit => "the daemon of the former active node exited".into(),
                None if moments.election_term() == 1 => "first election".into(),
                None => "the former active node stopped answering".into(),
            },
            from,
        }
    }

    /// Records the number of calls that the active node has just reported.
    pub fn hear_calls(&self, count: u64) {
        self.state.lock().calls = Some((count, boottime_ms()));
    }

    /// Returns the number of calls that were in progress when this failover began.
    pub(crate) fn calls_before(&self, moments: &view::Failover) -> Option<u64> {
        // A failback waits for the last call to end, so a count that was received earlier is out of date.
        let is_failback = moments.given_away.as_deref() == Some(FAILBACK);
        let (count, heard_ms) = self.state.lock().calls.filter(|_| !is_failback)?;
        (moments.began_ms.saturating_sub(CALLS_VALID_MS)..=moments.lease_ms)
            .contains(&heard_ms)
            .then_some(count)
    }

    /// Returns the time that it returned before if `began_unix_ms` is within `JITTER_MS` of it. A failover therefore
    /// has the same wall time in every answer.
    pub(crate) fn stable_begin_unix_ms(&self, began_unix_ms: u64) -> u64 {
        let known = &mut self.state.lock().began_unix_ms;
        if known.abs_diff(began_unix_ms) > JITTER_MS {
            *known = began_unix_ms;
        }
        *known
    }

    /// Records the lease, the leader and the beginning of a handover from the replicator's new `view`.
    pub(crate) fn observe(&self, before: &View, view: &View) {
        let is_active = matches!(view.role, Role::Active { .. });
        let until_ms = if is_active { view.lease_until_ms } else { 0 };
        self.active_until_ms.store(until_ms, Ordering::Relaxed);
        let mut state = self.state.lock();
        if let Some(leader) = view.leader {
            state.leaders.insert(view.term, leader);
            if let Some((_, term)) = &mut state.procedure {
                term.get_or_insert(view.term);
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_switchover_that_a_handover_led_to_begins_with_it() {
        let roles = Roles::default();
        roles.state.lock().leaders.extend([(3, 2), (4, 1), (5, 3)]);
        let handover = Handover {
            term: 4,
            began_ms: 900_000,
        };
        roles.record_peer_handover(handover, 900_010, 1010);
        roles.record_peer_handover(handover, 901_000, 2300);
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
