//! Decides what this agent does before it exits.
//!
//! | Signal | The PBX and the VIP |
//! |---|---|
//! | Stop | They are given up gracefully, and the daemon switches over at once. |
//! | Restart, or a stop during maintenance | They are left to the next agent. A switchover or kill under way is finished. |

use super::Core;
use crate::clock::BootMs;
use crate::lease::Standing;
use crate::unit::AfterStop;
use std::time::Duration;

/// The daemon has begun the switchover by then, if a standby is ready.
const SWITCHOVER_BEGINS_WITHIN: Duration = Duration::from_millis(500);
/// A unit that restores its calls waits longer for that, because a wrong guess costs all of them.
const SUCCESSOR_KNOWN_WITHIN: Duration = Duration::from_secs(2);

impl Core {
    /// Returns what would follow a stop that begins now. Procedures that change the data hold `holdfast pbx stop`.
    pub(super) fn after_stop(&self, now: BootMs, standing: Standing) -> AfterStop {
        match self
            .exit_since
            .filter(|_| self.shutdown && standing != Standing::Handover)
        {
            _ if self.orders.current().stopped => AfterStop::StaysDown,
            Some(since) if now.since(since) < SUCCESSOR_KNOWN_WITHIN => AfterStop::Undecided,
            Some(_) => AfterStop::StaysDown,
            None => AfterStop::Starts,
        }
    }

    pub(super) fn hear_exit(&mut self, now: BootMs, is_restart: bool) {
        self.exit_since.get_or_insert(now);
        self.shutdown |= !is_restart && !self.orders.current().maintenance;
    }

    /// A role that is ending leaves nothing for the next agent to adopt.
    pub(super) fn settle_exit(&mut self, standing: Standing) {
        let is_ending = matches!(standing, Standing::Idle | Standing::Lost | Standing::Handover);
        self.shutdown |= self.exit_since.is_some() && is_ending;
    }

    /// Returns true if the agent exits without touching the PBX or the VIP.
    #[doc(hidden)]
    pub fn leaves_pbx(&self) -> bool {
        self.exit_since.is_some() && !self.shutdown
    }

    /// Returns true while the daemon has yet to hear that the VIP is released. Without that, the next node would wait.
    #[doc(hidden)]
    pub fn awaits_switchover(&self, now: BootMs) -> bool {
        self.continuous
            && match self.standing(now) {
                Standing::Holding => self
                    .exit_since
                    .is_some_and(|since| now.since(since) < SWITCHOVER_BEGINS_WITHIN),
                standing => standing == Standing::Handover,
            }
    }
}
