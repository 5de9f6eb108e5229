//! What a node and its vip-agent tell each other. vip-agent is the separate process that manages the virtual IP (VIP)
//! and the units of the PBX. It sends an `AgentReport`, and gets `LeaseFacts`.

use crate::node::role::Role;
use crate::node::status::view::View;
use holdfast_health::catalog::{Finding, Findings};
use holdfast_health::placement::Orders;
use holdfast_proto::control::{self as proto, AgentReport, LeaseFacts};

/// The parts of vip-agent's report, and of the operator's orders, on which the active role depends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentFacts {
    pub connected: bool,
    /// The agent has stopped the PBX and released the virtual IP for the role of this term.
    pub released_term: u64,
    pub vip_held: bool,
    /// Another host has the VIP, so the agent waits, as it would on any node.
    pub vip_in_use: bool,
    /// The agent manages a VIP without a gate, the packet filter that silences it when the lease ends. It therefore
    /// needs a lease whose successor waits for the VIP to expire.
    pub vip_ungated: bool,
    pub units_healthy: bool,
    /// The mount has failed on this machine, whatever the agent reports.
    pub cannot_mount: bool,
    /// The revision of `holdfast pbx stop` if that is in force, and otherwise 0. The node only passes it on to its
    /// peers.
    pub stop_order: u64,
    /// The sum of the units' stop timeouts, which a reload may have raised since the daemon started. 0: not reported.
    pub units_stop_ms: u64,
    /// The agent kills the PBX instead of holding it.
    pub ends_hold: bool,
    /// This node's priority. 0 counts as the default, because only `Config::never_serves` keeps a node from serving.
    pub priority: u32,
    /// The faults that the agent has found.
    pub findings: Findings,
    /// What the daemon has found by comparing this node with the active one.
    pub differences: Findings,
    pub orders: Orders,
    /// The calls in progress, if a unit counts them.
    pub calls: Option<u64>,
    /// Set once a node that started without a VIP and units has taken them from its file. It replaces
    /// `Config::vip_wait_ms`, and the node then needs its agent and has a VIP.
    pub adopted_vip_wait_ms: Option<u64>,
}

impl AgentFacts {
    /// Extracts the facts from a report, which is `None` while the agent is not connected. The caller adds the
    /// differences, the priority and the orders.
    pub fn of(report: Option<&AgentReport>, can_mount: bool) -> Self {
        let Some(report) = report else {
            return Self {
                cannot_mount: !can_mount,
                ..Self::default()
            };
        };
        Self {
            connected: true,
            released_term: report.released_term,
            vip_held: report.vip_held,
            vip_in_use: report.vip_in_use,
            vip_ungated: !report.vip_gated,
            units_healthy: report.units_healthy_unix_ms > 0,
            cannot_mount: !can_mount,
            ends_hold: report.ends_hold,
            units_stop_ms: report.units_config.as_ref().map_or(0, |units| units.stop_timeout_ms),
            // An agent that is too old to report findings must not count as healthy.
            findings: report
                .findings
                .map_or(Findings::NONE.with(Finding::NotAble), Findings::from_bits),
            calls: report.calls.as_ref().and_then(|calls| calls.count),
            ..Self::default()
        }
    }

    /// Returns the findings of the agent and the daemon.
    pub(super) fn all_findings(&self, needs_agent: bool) -> Findings {
        let reported = match (needs_agent, self.connected) {
            (false, _) => Findings::NONE,
            (true, false) => Findings::NONE.with(Finding::AgentMissing),
            (true, true) => self.findings,
        };
        reported
            .union(self.differences)
            .with_if(self.cannot_mount, Finding::MountFailed)
            .with_if(self.orders.drain.is_some(), Finding::Drained)
    }
}

impl View {
    /// Returns what the agent must know about the role and the lease. The caller adds names and the operator's orders.
    pub fn lease_facts(&self) -> LeaseFacts {
        let (role, term) = match self.role {
            Role::None => (proto::Role::Standby, self.term),
            role => (self.reported_role(), role.term()),
        };
        LeaseFacts {
            role: role.into(),
            term,
            // An agent without a gate may rely only on the first of these two.
            lease_until_ms: self.ungated_lease_until_ms,
            gated_lease_until_ms: self.lease_until_ms,
            vip_not_before_ms: self.vip_not_before_ms,
            writable: self.role.accepts(),
            // The role's deadline includes the hold, but the agent gets the two times separately.
            grace_until_ms: match self.role {
                Role::Suspended { grace_until_ms, .. } => grace_until_ms.saturating_sub(self.hold_ms),
                _ => 0,
            },
            hold_ms: self.hold_ms,
            boot: self.boot,
            role_epoch: Some(self.role_epoch.number()),
            stalled: self.stalled,
            writes_wait: self.writes_wait,
            follows_loss: self
                .failover
                .as_ref()
                .is_some_and(|failover| failover.given_away.is_none()),
            ..LeaseFacts::default()
        }
    }
}
