//! Holds vip-agent's last report, and passes it to the replicator together with the daemon's own findings and the
//! operator's orders.

mod reload;
mod service;

pub(crate) use service::AgentService;

use crate::local::LocalNode;
use crate::orders::Register;
use crate::peers::Peers;
use crate::sync::lock;
use holdfast_config::{Unit, UnitControl};
use holdfast_placement::internal::Rule;
use holdfast_placement::{Finding, Findings};
use holdfast_proto::control::{self as proto, AgentReport};
use holdfast_replicator::AgentFacts;
use holdfast_replicator::node::role::Role;
use holdfast_replicator::register;
use holdfast_replicator::runtime::clock::unix_ms;
use holdfast_status::internal::{Key, Record};
use holdfast_status::procedures::{self, Progress};
use holdfast_status::software;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;

pub(crate) struct AgentState {
    /// The last report, or `None` while the agent is not connected.
    pub(crate) agent: Option<AgentReport>,
    pub(crate) agent_gone_since: Option<u64>,
    /// The software that the most recently active node reported for its units.
    active_software: Vec<proto::Software>,
    is_mountable: bool,
    is_restoring: bool,
    /// On the active node, the users and groups that own the replicated files.
    pub(crate) accounts: Vec<proto::Account>,
    /// On a standby, the ports and accounts that differ from the active node.
    pub(crate) differences: Vec<proto::Notice>,
    /// How this server's own settings differ from those that callers are used to. It does not affect the grade.
    pub(crate) server_alarm: Option<proto::Notice>,
    /// Why a container image that this node lacks could not be copied.
    pub(crate) image_failure: Option<String>,
}

pub(crate) struct AgentLink {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    register: Arc<Register>,
    state: Mutex<AgentState>,
    reload: reload::Reload,
    began_empty: bool,
}

impl AgentLink {
    pub(crate) fn new(local: Arc<LocalNode>, peers: Arc<Peers>, register: Arc<Register>) -> Self {
        let state = Mutex::new(AgentState {
            agent: None,
            agent_gone_since: Some(unix_ms()),
            active_software: Vec::new(),
            is_mountable: true,
            is_restoring: false,
            accounts: Vec::new(),
            differences: Vec::new(),
            server_alarm: None,
            image_failure: None,
        });
        Self {
            began_empty: local.view().sequenced == 0 && local.handle.store().applied().0 == 0,
            local,
            peers,
            register,
            state,
            reload: reload::Reload::default(),
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, AgentState> {
        lock(&self.state)
    }

    /// `None` means that the agent has disconnected.
    fn set_report(&self, report: Option<AgentReport>) {
        let mut state = self.state();
        (state.agent_gone_since, state.agent) = (report.is_none().then(unix_ms), report);
        drop(state);
        self.tell_agent_facts();
    }

    pub(crate) fn set_mountable(&self, is_mountable: bool) {
        self.state().is_mountable = is_mountable;
        self.tell_agent_facts();
    }

    pub(crate) fn set_readiness(&self, accounts: Vec<proto::Account>, differences: Vec<proto::Notice>) {
        let mut state = self.state();
        (state.accounts, state.differences) = (accounts, differences);
        drop(state);
        self.tell_agent_facts();
    }

    /// Returns the reasons why the PBX would not work on this standby. The list is empty on the active node, where the
    /// state of the units shows whether the PBX works.
    pub(crate) fn obstacles(&self) -> Vec<String> {
        if self.local.view().role != Role::None || self.local.config.never_serves() {
            return Vec::new();
        }
        let state = self.state();
        let reported = state.agent.iter().flat_map(|agent| &agent.obstacles);
        reported
            .chain(state.differences.iter().map(|notice| &notice.what))
            .cloned()
            .collect()
    }

    /// Passes each change of the operator's orders on to the replicator.
    pub(crate) async fn obey_orders(self: Arc<Self>) {
        let mut changes = self.register.changes();
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            self.tell_agent_facts();
        }
    }

    /// Returns true if vip-agent was started with priority 0 and so would start no PBX, although the daemon has another
    /// priority.
    pub(crate) fn lacks_units(&self) -> bool {
        !self.local.config.never_serves() && self.units_config().is_some_and(|units| units.probes_only)
    }

    pub(crate) fn hear_active(&self, agent: &AgentReport) {
        self.state().active_software.clone_from(&agent.software);
    }

    /// Returns how this node's software differs from that of the most recently active node.
    pub(crate) fn software_differences(&self) -> Vec<String> {
        let has_role = self.local.view().role != Role::None;
        let state = &mut *self.state();
        let own = state.agent.as_ref().map_or(&[][..], |agent| &agent.software);
        if has_role {
            own.clone_into(&mut state.active_software);
        }
        software::differences(own, &state.active_software)
    }

    /// Returns true while `holdfast switchover --force` moves the active role to this node. A leader of an older
    /// release allows that only if this node reports no differences. The switchover takes one election, so the order is
    /// valid for its own term and the next.
    fn is_forced(&self) -> bool {
        let term = self
            .register
            .value(Key::Force(&self.local.node().name))
            .and_then(|term| term.parse::<u64>().ok());
        term.is_some_and(|term| self.local.view().term <= term.saturating_add(1))
    }

    /// Returns true if the active node is a peer whose PBX has been healthy for its units' whole `restart_window_ms`.
    fn is_pbx_stable_elsewhere(&self) -> bool {
        let active = self.local.active().and_then(|name| self.peers.heard(&name));
        active
            .and_then(|status| status.agent)
            .is_some_and(|agent| agent.pbx_stable)
    }

    /// Returns true if a procedure on a node that answers keeps the PBX down and makes progress.
    fn is_held_by_procedure(&self, orders: &proto::Orders) -> bool {
        let holds = |node: &String| procedures::of_node(orders, node).iter().any(Progress::holds_role);
        let mut holders = self.local.members().into_iter().filter(holds);
        holders.any(|node| !self.peers.state().silent.contains_key(&node))
    }

    /// Sends the replicator the agent's findings, this node's differences from the active node, and the operator's
    /// orders.
    pub(crate) fn tell_agent_facts(&self) {
        let (has_other_software, lacks_units) = (!self.software_differences().is_empty(), self.lacks_units());
        let (is_forced, orders, config) = (self.is_forced(), self.register.current(), self.local.live.now());
        let is_held_by_procedure = self.is_held_by_procedure(&orders);
        let state = self.state();
        let mut facts = AgentFacts::of(state.agent.as_ref(), state.is_mountable);
        // An agent of an older release reports its obstacles only as text, without findings.
        let has_obstacles = facts.findings.is_none() && state.agent.iter().any(|agent| !agent.obstacles.is_empty());
        facts.differences = Findings::NONE
            .with_if(has_other_software || has_obstacles, Finding::OtherSoftware)
            .with_if(!state.differences.is_empty(), Finding::OtherAccounts);
        if is_forced {
            facts.differences = Findings::NONE;
            facts.findings = facts.findings.map(|it| it.except(Rule::HiddenByForce));
        }
        facts.differences = facts.differences.with_if(lacks_units, Finding::AgentWithoutUnits);
        facts.priority = config.config.priority();
        let adopted = self
            .local
            .live
            .adopted()
            .and_then(|it| Some(it.vip.as_ref()?.wait_after_lease()));
        facts.adopted_vip_wait_ms = adopted.map(|wait| wait.as_millis() as u64);
        facts.orders.is_restoring = state.is_restoring;
        facts.orders.is_held_by_procedure = is_held_by_procedure;
        facts.orders.is_stopped_by_hand = is_stopped_by_hand(&orders, &config.config.units);
        facts.orders.failback_after_ms = config
            .config
            .priorities
            .failback_after
            .map(|after| after.as_millis() as u64);
        // The lock is still held, so that the replicator receives the facts in the order of the reports.
        self.local
            .handle
            .agent(register::with_placement_orders(facts, &orders, &self.local.node().name));
    }
}

/// Returns true if the register keeps a critical unit or service down on every node.
fn is_stopped_by_hand(orders: &proto::Orders, units: &[Unit]) -> bool {
    let is_critical = |path: &str| {
        let (name, service) = path.split_once('/').unwrap_or((path, ""));
        let unit = units.iter().find(|unit| unit.name == name && unit.critical);
        unit.is_some_and(|unit| match &unit.control {
            UnitControl::Compose(compose) => service.is_empty() || compose.is_critical(service),
            _ => true,
        })
    };
    Key::all(orders)
        .filter(|(_, order)| order.on)
        .any(|(key, _)| match key.record() {
            Some(Record::Stopped(path) | Record::Upgrade(path)) => is_critical(path),
            _ => false,
        })
}
