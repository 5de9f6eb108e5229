//! Decides until when the gate, the VIPs' packet filter, drops *refusals*: the resets with which the kernel answers a
//! TCP connection to a port that does not listen (docs/internals/adr/0030-vip-gate.md).
//!
//! A caller that is refused fails at once, and a trunk then pauses its registration for a minute. A caller that gets no
//! answer repeats its SYN, and is connected once the PBX listens.
//!
//! 1. Refusals are dropped only while the PBX starts: this node is active, and a critical unit is starting, is about to
//!    start, or is being restarted. That is decided no later than the VIP is added.
//! 2. They are dropped for at most 30 s from the moment at which the starting PBX has a VIP. Neither further attempts
//!    to start it nor a suspension extend that time.
//! 3. Nothing starts after `holdfast pbx stop`, or when a critical unit has failed or is left alone. During
//!    maintenance, only a start that is under way counts.
//! 4. A unit that a new agent adopts is not starting, although it is reported so until its first check has passed.
//! 5. A switchover is a restart whose start takes place on another node, so the old node drops refusals too. Its
//!    clients reconnect as soon as the stopping PBX closes their connections, and their repeated SYNs reach the new
//!    node.

use std::time::Duration;

use super::Core;
use crate::clock::BootMs;
use crate::lease::LeaseState;
use crate::unit::State;

/// SIP gives a request up after 32 s. A caller that is refused before then can still try another server.
const DROPPED_FOR: Duration = Duration::from_secs(30);

/// What happens to the kernel's refusals.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Refusals {
    /// Refusals are sent by rule 4. This agent has yet to see all critical units healthy, or any of them down. The
    /// units may run already, left by an earlier agent, and taking them over does not count as a start.
    #[default]
    Adopting,
    Sent,
    /// Refusals are dropped. The 30 s do not count yet, because there is no VIP at which a caller could wait.
    AwaitingVip,
    /// Refusals are dropped until this deadline. It stays after it has passed, so that the same start gets no second
    /// one.
    DroppedUntil(BootMs),
}

impl Core {
    /// Returns the time until which the gate must drop refusals, or zero if it must not. The gate has to be set before
    /// the duties of a step are done.
    pub fn drops_refusals_until(&self) -> BootMs {
        match self.refusals {
            Refusals::AwaitingVip => self.last_step.plus(DROPPED_FOR),
            Refusals::DroppedUntil(deadline) if self.last_step < deadline => deadline,
            Refusals::Adopting | Refusals::Sent | Refusals::DroppedUntil(_) => BootMs(0),
        }
    }

    pub(super) fn update_refusals(&mut self, now: BootMs, lease_state: LeaseState) {
        let is_starting = match lease_state {
            LeaseState::Holding => self.is_pbx_starting(now),
            LeaseState::Handover => !self.orders.current().intent().forbids_starts() && !self.pbx.is_left_alone(),
            LeaseState::Idle | LeaseState::Lost => false,
            // The units are not supervised in these lease states. A start that was under way may continue afterwards.
            LeaseState::Waiting | LeaseState::Suspended | LeaseState::Held => {
                matches!(self.refusals, Refusals::AwaitingVip | Refusals::DroppedUntil(_))
            }
        };
        let has_vip = self.vips_held().any(|is_held| is_held);
        self.refusals = match self.refusals {
            Refusals::Adopting if self.is_adopting() => Refusals::Adopting,
            _ if !is_starting => Refusals::Sent,
            Refusals::DroppedUntil(deadline) => Refusals::DroppedUntil(deadline),
            _ if has_vip => Refusals::DroppedUntil(now.plus(DROPPED_FOR)),
            _ => Refusals::AwaitingVip,
        };
    }

    fn is_pbx_starting(&self, now: BootMs) -> bool {
        let intent = self.orders.current().intent();
        if self.is_shutting_down || intent.forbids_starts() || self.pbx.is_left_alone() || self.pbx.has_failed_unit(now)
        {
            return false;
        }
        // A node that takes over during maintenance starts the PBX once, as soon as the VIPs are ready.
        let starts_stopped_units = !intent.suspends_supervision() || !self.address_ready();
        self.pbx.critical_states().any(|state| match state {
            State::Starting => true,
            State::Stopping | State::Killing | State::Stopped => starts_stopped_units,
            State::Unknown | State::Healthy | State::Failed => false,
        })
    }

    /// Returns true if the critical units run, as far as is known, but some have yet to pass a check.
    fn is_adopting(&self) -> bool {
        let mut is_any_unchecked = false;
        for state in self.pbx.critical_states() {
            match state {
                State::Unknown | State::Starting => is_any_unchecked = true,
                State::Healthy => {}
                State::Stopping | State::Killing | State::Stopped | State::Failed => return false,
            }
        }
        is_any_unchecked
    }
}
