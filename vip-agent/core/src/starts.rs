//! Decides whether others may start a unit through systemd, and what a skipped start means.
//!
//! systemd asks the agent before each start of a unit's service, and *skips* the start if the agent refuses
//! (docs/units.md, "systemd units").
//!
//! 1. Nothing may start unless this node would run the PBX itself. A suspension changes nothing about that.
//! 2. `holdfast pbx stop` forbids every start. During maintenance it still allows a start by hand, for the vendor's
//!    scripts.
//! 3. If somebody has stopped the unit on this node, a skipped start by name ends that stop. Only the active node
//!    changes the stops in the register, so this node notes the end in its own record. Without such a stop, the skipped
//!    start is only reported.
//! 4. A start that is skipped while the agent stops or kills the unit is not reported, because the service's `Restart=`
//!    can cause it.

use holdfast_health::catalog::Kind;

use super::{Core, Goal};
use crate::clock::Now;

/// Who may start the units on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Starts {
    /// This agent has yet to learn its role.
    #[default]
    Unknown,
    Forbidden,
    /// An operator or a script may start a unit, but a boot, a target or a package may not.
    ByHand,
    Allowed,
}

/// Who has asked for the start of a systemd service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    Agent,
    /// An operator or a script has named the service.
    ByName,
    /// A service that needs this one is being started.
    Dependent,
    /// A boot, a target, a package or the service's own `Restart=`.
    Automatic,
}

impl Core {
    pub(super) fn update_starts(&mut self, goal: Goal) {
        let orders = self.orders.current();
        self.starts = match goal {
            Goal::Stop | Goal::Kill | Goal::Hold => Starts::Forbidden,
            Goal::Run if orders.stopped => Starts::ByHand,
            Goal::Run if !orders.unconfirmed => Starts::Allowed,
            Goal::Leave if orders.stopped => Starts::Forbidden,
            Goal::Run | Goal::Leave => self.starts,
        };
    }

    /// Applies rules 3 and 4 to the unit with this id.
    pub(super) fn hear_skipped_start(&mut self, now: Now, id: usize) {
        let Some((facts, (unit, ended))) = self.facts.as_ref().zip(self.pbx.end_own_stop(id)) else {
            return;
        };
        if let Some(stop_unix_ms) = ended {
            self.ended_stops.insert(unit, stop_unix_ms);
            return;
        }
        if self.pbx.is_ending(id) {
            return;
        }
        let why = match facts.active.as_str() {
            "" => "no node is active".to_owned(),
            active if active != facts.node => format!("the active node is {active}"),
            active => format!("Holdfast keeps it down on the active node, {active}"),
        };
        let what = format!("systemd has skipped a start of unit {unit}, because {why}");
        self.raised_faults.inform(now, (Kind::StartSkipped, &unit), what);
    }
}
