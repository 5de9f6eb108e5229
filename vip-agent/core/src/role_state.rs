//! The *role state*: a summary of what the role and the operator's orders mean for the units.
//!
//! The code that runs the units' commands reads the role state, and does not follow the role or the orders itself.

use std::collections::BTreeSet;

use super::starts::{Requester, Starts};
use super::{Core, Goal};
use crate::clock::{Now, UnixMs};
use crate::lease::{Facts, Role};

/// What the role and the orders allow, as of one step of the core.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleState {
    /// The name of this node.
    pub node: String,
    pub goal: Goal,
    pub starts: Starts,
    /// The node is active or suspended.
    pub has_role: bool,
    pub is_active: bool,
    /// The node is active, and has read the register (the values that the nodes share, such as orders) from its peers.
    pub is_confirmed: bool,
    pub is_standby: bool,
    /// The mount serves requests.
    pub is_writable: bool,
    /// The node has no role, and nothing of the PBX runs here.
    pub is_fenced: bool,
    pub is_in_maintenance: bool,
    /// Each `UNIT` or `UNIT/SERVICE` that somebody has stopped through systemd or Docker.
    pub stops: BTreeSet<String>,
    /// Rises when this node gains or loses the role, and when `holdfast pbx stop` begins or ends. Another node or a
    /// restore may change the data at those times.
    pub epoch: u64,
    /// When the role began. It is `None` without a role, and if the role is older than this agent.
    pub role_began: Option<Now>,
}

impl RoleState {
    /// Returns why the role, an order or a stop through systemd forbids this start of the unit.
    pub fn refuses_start(&self, unit: &str, requester: Requester) -> Option<&'static str> {
        let is_stopped = self.starts == Starts::ByHand || self.stops.contains(unit);
        match (self.starts, requester) {
            (Starts::Unknown | Starts::Forbidden, _) => Some("this node is not active, or Holdfast keeps the PBX down"),
            (_, Requester::Automatic) if is_stopped => Some("an operator has stopped it"),
            _ => None,
        }
    }
}

/// The parts of a role state that depend on earlier facts.
#[derive(Default)]
pub(super) struct RoleHistory {
    epoch: u64,
    began: Option<Now>,
    follows_loss: bool,
}

fn has_role(facts: &Facts) -> bool {
    !matches!(facts.role, Role::Standby | Role::Lost)
}

impl RoleHistory {
    /// Returns when the role began, if the previous active node has not handed it over.
    pub(super) fn began_after_loss(&self) -> Option<UnixMs> {
        self.began.filter(|_| self.follows_loss).map(|began| began.unix)
    }

    /// Notes the step from the `last` facts to the new ones.
    pub(super) fn hear(&mut self, now: Now, last: Option<&Facts>, facts: &Facts) {
        // In an agent's first facts, only a promotion is a role that has just begun.
        let is_new = last.map_or(facts.role == Role::Promoting, |last| !has_role(last));
        self.began = if is_new { Some(now) } else { self.began }.filter(|_| has_role(facts));
        if is_new {
            self.follows_loss = facts.follows_loss;
        }
        let state = |facts: &Facts| (has_role(facts), facts.orders.stopped);
        if last.map(state) != Some(state(facts)) {
            self.epoch += 1;
        }
    }
}

impl Core {
    /// Returns the role state as of the last step.
    pub fn role_state(&self) -> RoleState {
        let facts = self.facts.as_ref();
        let orders = self.orders.current();
        let role = facts.map(|facts| facts.role);
        let is_active = matches!(role, Some(Role::Promoting | Role::Active | Role::Handover));
        RoleState {
            node: facts.map(|facts| facts.node.clone()).unwrap_or_default(),
            goal: self.pbx.goal(),
            starts: self.starts,
            has_role: facts.is_some_and(has_role),
            is_active,
            is_confirmed: is_active && !orders.unconfirmed,
            is_standby: role == Some(Role::Standby),
            is_writable: facts.is_some_and(|facts| facts.writable)
                && matches!(role, Some(Role::Promoting | Role::Active)),
            is_fenced: self.is_fenced(self.last_step),
            is_in_maintenance: orders.maintenance,
            stops: self.pbx.stops().collect(),
            epoch: self.role_history.epoch,
            role_began: self.role_history.began,
        }
    }
}
