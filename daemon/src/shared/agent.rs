//! vip-agent's last report, which `crate::agent` writes, and what follows from it for this node's eligibility.

use super::Shared;
use crate::{orders, software};
use holdfast_proto::control::{self as proto, AgentReport, NodeStatus};
use holdfast_replicator::AgentFacts;
use holdfast_replicator::clock::unix_ms;
use holdfast_replicator::roles::Role;
use std::sync::MutexGuard;

pub(crate) struct AgentState {
    /// The last report, or `None` while the agent is not connected.
    pub(crate) agent: Option<AgentReport>,
    pub(crate) agent_gone_since: Option<u64>,
    /// What the node that was active last would start.
    active_software: Vec<proto::Software>,
}

impl AgentState {
    pub(super) fn disconnected() -> Self {
        Self {
            agent: None,
            agent_gone_since: Some(unix_ms()),
            active_software: Vec::new(),
        }
    }
}

impl Shared {
    pub(crate) fn agent_state(&self) -> MutexGuard<'_, AgentState> {
        self.agent.lock().expect("no panic under the lock")
    }

    pub(crate) fn needs_agent(&self) -> bool {
        self.config.vip.is_some() || !self.config.units.is_empty()
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.orders.is_on(&orders::drain(&self.node().name))
    }

    /// Remembers what a peer would start and how many calls it has, if it is the active node.
    pub(crate) fn hear_agent_of(&self, status: &NodeStatus) {
        let is_followed = self.active().is_some_and(|active| active == status.name);
        if let Some(agent) = status
            .agent
            .as_ref()
            .filter(|_| is_followed && status.role() == proto::Role::Active)
        {
            self.agent_state().active_software.clone_from(&agent.software);
            if let Some(count) = agent.calls.as_ref().and_then(|calls| calls.count) {
                self.monitor.roles.hear_calls(count);
            }
        }
    }

    /// What this node would start differently from the node that was active last.
    pub(crate) fn software_differences(&self) -> Vec<String> {
        let has_role = self.view().role != Role::None;
        let state = &mut *self.agent_state();
        let own = state.agent.as_ref().map_or(&[][..], |agent| &agent.software);
        if has_role {
            own.clone_into(&mut state.active_software);
        }
        software::differences(own, &state.active_software)
    }

    /// Returns true while `holdfast switchover --force` moves the role here. That takes one election.
    fn is_forced(&self) -> bool {
        let term = self
            .orders
            .value(&orders::force(&self.node().name))
            .and_then(|term| term.parse::<u64>().ok());
        term.is_some_and(|term| self.view().term <= term.saturating_add(1))
    }

    /// The active node is a peer, and its PBX has been healthy for a whole restart window.
    pub(crate) fn is_pbx_stable_elsewhere(&self) -> bool {
        let active = self.active().and_then(|name| self.heard(&name));
        active
            .and_then(|status| status.agent)
            .is_some_and(|agent| agent.pbx_stable)
    }

    /// Tells the loop what the agent says, whether this machine can mount, and whether it is drained.
    pub(crate) fn tell_agent_facts(&self) {
        let (drained, software_differs) = (
            self.is_drained(),
            !self.software_differences().is_empty() && !self.is_forced(),
        );
        let stop_order = orders::in_force(&self.orders.current(), orders::STOP).map_or(0, |order| order.revision);
        let mountable = self.mount_state().mount_fault.is_none();
        let state = self.agent_state();
        let facts = AgentFacts {
            software_differs: software_differs && state.agent.is_some(),
            stop_order,
            drained,
            ..AgentFacts::of(state.agent.as_ref(), mountable)
        };
        drop(state);
        self.handle.agent(facts);
    }
}
