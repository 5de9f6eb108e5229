//! Decides what this agent does before it exits.
//!
//! | Signal | The PBX and the VIP |
//! |---|---|
//! | Stop | They are given up gracefully, and the daemon switches over at once. |
//! | Restart | The next agent adopts them. A switchover or kill under way is finished. |
//!
//! Maintenance makes no difference. A standby takes over from a node without an agent in any case, so a PBX that was
//! left running would be a second one.

use super::Core;
use crate::clock::BootMs;
use crate::lease::LeaseState;
use crate::unit::AfterStop;
use std::time::Duration;

/// If a standby is ready, the daemon begins a switchover within this time after the agent is asked to stop.
const SWITCHOVER_BEGINS_WITHIN: Duration = Duration::from_millis(500);
/// How long the stop of a unit that restores its calls waits for that switchover. It is longer, because stopping the
/// unit in the wrong way loses all calls.
const SUCCESSOR_KNOWN_WITHIN: Duration = Duration::from_secs(2);

impl Core {
    /// Returns whether the units would be started again after a stop that begins at `now`. Procedures that change the
    /// data keep `holdfast pbx stop` in force, so they count as `StaysDown`.
    pub(super) fn after_stop(&self, now: BootMs, lease_state: LeaseState) -> AfterStop {
        if self.orders.current().stopped {
            return AfterStop::StaysDown;
        }
        let exits_without_successor = self.is_shutting_down && lease_state != LeaseState::Handover;
        match self.exit_since.filter(|_| exits_without_successor) {
            Some(since) if now.since(since) < SUCCESSOR_KNOWN_WITHIN => AfterStop::Undecided,
            Some(_) => AfterStop::StaysDown,
            None => AfterStop::Starts,
        }
    }

    /// Notes the request to exit, and chooses the row of the table above.
    pub(super) fn hear_exit(&mut self, now: BootMs, is_restart: bool) {
        self.exit_since.get_or_insert(now);
        self.is_shutting_down |= !is_restart;
    }

    /// Turns a requested exit into a shutdown if the node has no role or is giving it up, because the next agent would
    /// have nothing to adopt.
    pub(super) fn settle_exit(&mut self, lease_state: LeaseState) {
        let is_ending = matches!(lease_state, LeaseState::Idle | LeaseState::Lost | LeaseState::Handover);
        self.is_shutting_down |= self.exit_since.is_some() && is_ending;
    }

    /// Returns true if the agent exits without touching the PBX or the VIP.
    pub fn leaves_pbx(&self) -> bool {
        self.exit_since.is_some() && !self.is_shutting_down
    }

    /// Returns true while the agent should delay its exit, so that the daemon learns that the VIP is released. The next
    /// node would otherwise wait for the VIP to expire.
    pub fn awaits_switchover(&self, now: BootMs) -> bool {
        self.is_connection_unbroken
            && match self.lease_state(now) {
                LeaseState::Holding => self
                    .exit_since
                    .is_some_and(|since| now.since(since) < SWITCHOVER_BEGINS_WITHIN),
                lease_state => lease_state == LeaseState::Handover,
            }
    }
}
