//! Says whether the PBX serves. The rule is here and nowhere else: status explains each outage with a problem, and the
//! commands and procedures wait until there is none.

use holdfast_proto::UnitState;
use holdfast_proto::control::{AgentReport, Role};

use crate::catalog::{Finding, Kind, Rule};
use crate::status::agent_report::findings_of;
use crate::status::view::{Cluster, Node};

/// One reason why a node does not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// The node lacks the active role, is handing it over, or does not answer.
    NotActive,
    ReadOnly,
    NoAgent,
    VipNotHeld,
    /// No phone reaches the VIP.
    VipSilent,
    /// Only the phones on the node's own network reach the VIP.
    OwnNetworkOnly,
    /// The interface of a VIP has no link, or vip-agent has given up although no unit has failed.
    VipFailed,
    /// A critical unit is not healthy.
    UnitDown,
    /// The units are healthy, but a probe that used to pass from a standby has not passed since their start.
    Unconfirmed,
}

impl Outage {
    pub fn is_of_vip(self) -> bool {
        matches!(
            self,
            Self::VipNotHeld | Self::VipSilent | Self::OwnNetworkOnly | Self::VipFailed
        )
    }
}

/// Returns all reasons why this node does not serve, in the order of `Outage`. The node serves if there is none.
pub fn outages(cluster: &Cluster<'_>, node: &Node<'_>) -> Vec<Outage> {
    let mut checks = vec![
        (Outage::NotActive, node.role != Role::Active),
        (Outage::ReadOnly, !node.status.writable),
        (Outage::NoAgent, cluster.status.needs_agent && node.agent().is_none()),
    ];
    if let Some(agent) = node.agent() {
        // During maintenance the agent does not give up for a failed network check, so its findings count too.
        let findings = findings_of(agent);
        let awaits_witness = agent.reach.as_ref().is_some_and(|reach| reach.awaits_witness);
        let lacks_link = node.problem(Kind::VipLinkDown).is_some();
        checks.extend([
            (Outage::VipNotHeld, !cluster.status.vip.is_empty() && !agent.vip_held),
            (Outage::VipSilent, findings.any(Rule::SilencesVip)),
            (Outage::OwnNetworkOnly, findings.contains(Finding::GatewayUnreachable)),
            (Outage::VipFailed, lacks_link || (agent.gives_up && !agent.pbx_failed)),
            (Outage::UnitDown, agent.pbx_failed || !units_are_healthy(agent)),
            (Outage::Unconfirmed, awaits_witness),
        ]);
    }
    checks
        .into_iter()
        .filter_map(|(outage, applies)| applies.then_some(outage))
        .collect()
}

/// Returns true if all critical units are healthy. That does not show that phones reach them, which `outages` does.
pub fn units_are_healthy(agent: &AgentReport) -> bool {
    let mut critical = agent.units.iter().filter(|unit| !unit.non_critical);
    critical.all(|unit| unit.state() == UnitState::Healthy)
}
