//! Connects the daemon with vip-agent, the separate process that manages the VIP and the PBX.
//!
//! `service` sends the agent the role, the lease and the operator's orders, and receives its reports. This module holds
//! the last report. It passes the report's findings to the replicator, together with the daemon's own findings and the
//! orders, and the replicator decides from them where the PBX runs.
//!
//! A *finding* is one fault or drawback of a node. The *register* is the small key-value store through which the nodes
//! share the orders outside the replicated log.

mod reload;
mod service;

pub(crate) use service::AgentService;

use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_cluster::node::peers::Peers;
use holdfast_cluster::node::sync::Demand;
use holdfast_config::{Unit, UnitControl};
use holdfast_health::catalog::{Finding, Findings, Kind, Problem};
use holdfast_health::status::procedures::{self, Progress};
use holdfast_health::status::{Key, Record, software};
use holdfast_proto::control as proto;
use holdfast_proto::control::AgentReport;
use holdfast_replicator::node::role::Role;
use holdfast_replicator::{AgentFacts, register};
use holdfast_system::clock::{boottime_ms, unix_ms};
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A working agent reports at least this often.
const REPORT_EVERY: Duration = Duration::from_secs(1);

/// A check of the agent that takes longer, as one of a slow Docker does, is not awaited.
const RECHECKED_WITHIN: Duration = Duration::from_secs(3);

/// The agent's last report, and what the daemon itself has found out about this node's ability to run the PBX.
#[derive(Default)]
pub(crate) struct AgentState {
    /// The last report, or `None` while the agent is not connected.
    pub(crate) report: Option<AgentReport>,
    /// When that report has arrived, on `CLOCK_BOOTTIME`.
    reported_ms: u64,
    /// Since when the agent has been disconnected, in milliseconds since the Unix epoch.
    pub(crate) disconnected_unix_ms: Option<u64>,
    /// The software that the most recently active node reported for its units.
    active_software: Vec<proto::Software>,
    /// False if the last attempt to mount has failed.
    is_mountable: bool,
    /// True while a restore from a backup is unfinished, which keeps the PBX stopped.
    is_restoring: bool,
    /// On the active node, the users and groups that own the replicated files.
    pub(crate) accounts: Vec<proto::Account>,
    /// On a standby, the ports and accounts that differ from the active node.
    pub(crate) differences: Vec<Problem>,
    /// How this server's settings, such as its time zone, differ from those of the server that callers are used to.
    /// This does not affect where the PBX runs.
    pub(crate) server_problem: Option<Problem>,
    /// How this node differs from the record of the files that the PBX uses.
    pub(crate) file_problems: Vec<Problem>,
    /// Why a container image that this node lacks could not be copied.
    pub(crate) image_failure: Option<String>,
}

impl AgentState {
    /// Returns the last report as status shows it. The kernel takes the VIPs from an agent that has hung for a `lease`,
    /// which is long before that agent counts as disconnected.
    pub(crate) fn shown_report(&self, lease: Duration) -> Option<AgentReport> {
        let mut report = self.report.clone()?;
        let silence = Duration::from_millis(boottime_ms().saturating_sub(self.reported_ms));
        if report.vip_held && silence > REPORT_EVERY + lease {
            (report.vip_held, report.vips_held) = (false, Vec::new());
            report.phase = "nothing, because it hangs".into();
        }
        Some(report)
    }
}

/// The daemon's end of the link to vip-agent. It exists whether or not an agent is connected.
pub(crate) struct AgentLink {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    register: Arc<Register>,
    state: Mutex<AgentState>,
    reload: reload::Reload,
    /// The requests for vip-agent to repeat its checks of this server.
    rechecks: Demand,
    /// The requests to compare this server's settings with the other servers' at once.
    pub(crate) server_checks: Demand,
    /// True if the store was empty when this link was created. vip-agent then treats a VIP as new to the cluster,
    /// unless the register has a record of the VIPs.
    began_empty: bool,
    /// True once the daemon gives the active role up without a successor.
    is_releasing: watch::Sender<bool>,
}

impl AgentLink {
    pub(crate) fn new(local: Arc<LocalNode>, peers: Arc<Peers>, register: Arc<Register>) -> Self {
        let state = Mutex::new(AgentState {
            disconnected_unix_ms: Some(unix_ms()),
            is_mountable: true,
            ..AgentState::default()
        });
        Self {
            began_empty: local.view().sequenced == 0 && local.handle.store().applied().0 == 0,
            local,
            peers,
            register,
            state,
            reload: reload::Reload::default(),
            rechecks: Demand::default(),
            server_checks: Demand::default(),
            is_releasing: watch::Sender::new(false),
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, AgentState> {
        self.state.lock()
    }

    /// Stores the agent's report and informs the replicator. `None` means that the agent has disconnected.
    fn set_report(&self, report: Option<AgentReport>) {
        let mut state = self.state();
        state.disconnected_unix_ms = report.is_none().then(unix_ms);
        let rechecked = report.as_ref().and_then(|report| report.rechecked);
        (state.report, state.reported_ms) = (report, boottime_ms());
        // The next call takes the lock again.
        drop(state);
        self.send_facts_to_replicator();
        self.rechecks.serve(rechecked.unwrap_or(0));
    }

    /// Has vip-agent repeat its checks of this server, and waits briefly for their results.
    pub(crate) async fn recheck(&self) {
        let can_recheck = self
            .state()
            .report
            .as_ref()
            .is_some_and(|report| report.rechecked.is_some());
        if can_recheck {
            let _ = tokio::time::timeout(RECHECKED_WITHIN, self.rechecks.ask()).await;
        }
    }

    /// Has vip-agent stop the PBX and remove the VIP as in a switchover, although this node stays active until the daemon
    /// exits.
    pub(crate) fn release(&self) {
        self.is_releasing.send_replace(true);
    }

    /// Returns true if a connected vip-agent has not yet confirmed that the PBX and the VIP of this role are gone.
    pub(crate) fn is_in_role(&self) -> bool {
        let term = self.local.view().role.term();
        (self.state().report.as_ref()).is_some_and(|report| report.released_term < term)
    }

    pub(crate) fn set_file_problems(&self, problems: Vec<Problem>) {
        let mut state = self.state();
        if state.file_problems != problems {
            state.file_problems = problems;
            // The next call takes the lock again.
            drop(state);
            self.send_facts_to_replicator();
        }
    }

    pub(crate) fn set_mountable(&self, is_mountable: bool) {
        self.state().is_mountable = is_mountable;
        self.send_facts_to_replicator();
    }

    /// Stores `AgentState::accounts` and `AgentState::differences`, and informs the replicator.
    pub(crate) fn set_readiness(&self, accounts: Vec<proto::Account>, differences: Vec<Problem>) {
        let mut state = self.state();
        state.accounts = accounts;
        state.differences = differences;
        drop(state);
        self.send_facts_to_replicator();
    }

    /// Passes each change of the operator's orders on to the replicator.
    pub(crate) async fn forward_orders(self: Arc<Self>) {
        let mut changes = self.register.changes();
        // The first pass sends the orders that are already in force.
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            self.send_facts_to_replicator();
        }
    }

    /// Returns true if vip-agent was started with priority 0 and so would start no PBX, although the daemon has another
    /// priority.
    pub(crate) fn lacks_units(&self) -> bool {
        !self.local.config.never_serves() && self.units_config().is_some_and(|units| units.probes_only)
    }

    /// Remembers the software that the active peer reports, with which this node compares its own.
    pub(crate) fn remember_active_software(&self, agent: &AgentReport) {
        self.state().active_software.clone_from(&agent.software);
    }

    /// Returns all that this standby would start differently.
    pub(crate) fn software_differences(&self) -> Vec<String> {
        let mut all = self.compared_differences();
        if self.local.view().role == Role::None {
            let state = self.state();
            let of_files = state
                .file_problems
                .iter()
                .filter(|problem| problem.kind == Kind::SoftwareDiffers);
            all.extend(of_files.map(|problem| problem.summary.clone()));
        }
        all
    }

    /// Returns how this node's images and compared files differ from those of the most recently active node.
    pub(crate) fn compared_differences(&self) -> Vec<String> {
        let has_role = self.local.view().role != Role::None;
        let state = &mut *self.state();
        let own = state.report.as_ref().map_or(&[][..], |agent| &agent.software);
        // A node that has the role is the reference itself, so it has no differences. It keeps its own list as the
        // reference until another active node reports.
        if has_role {
            own.clone_into(&mut state.active_software);
        }
        software::differences(own, &state.active_software)
    }

    /// Returns true if the active node is a peer whose PBX has been healthy for its units' whole `restart_window_ms`.
    fn is_pbx_stable_elsewhere(&self) -> bool {
        let active = self.local.active().and_then(|name| self.peers.last_status(&name));
        active
            .and_then(|status| status.agent)
            .is_some_and(|agent| agent.pbx_stable)
    }

    /// Returns true if a procedure on a node that answers keeps the PBX down and makes progress.
    fn is_held_by_procedure(&self, orders: &proto::Orders) -> bool {
        let keeps_pbx_down = |node: &String| procedures::of_node(orders, node).iter().any(Progress::holds_role);
        let mut procedure_nodes = self.local.members().into_iter().filter(keeps_pbx_down);
        procedure_nodes.any(|node| !self.peers.state().silent.contains_key(&node))
    }

    /// Sends the replicator the agent's findings, this node's differences from the active node, and the operator's
    /// orders.
    pub(crate) fn send_facts_to_replicator(&self) {
        // Gather the inputs before locking the state, because `software_differences` takes the same lock.
        let has_other_software = !self.software_differences().is_empty();
        let lacks_units = self.lacks_units();
        let orders = self.register.current();
        let config = self.local.live.current();
        let is_held_by_procedure = self.is_held_by_procedure(&orders);
        let state = self.state();
        let mut facts = AgentFacts::of(state.report.as_ref(), state.is_mountable);
        facts.differences = Findings::NONE
            .with_if(has_other_software, Finding::OtherSoftware)
            .with_if(!state.differences.is_empty(), Finding::OtherAccounts)
            .with_if(lacks_units, Finding::AgentWithoutUnits);
        facts.priority = config.config.priority();
        // A node that started without a VIP may have taken one from its configuration file since.
        let adopted_vip_wait = self
            .local
            .live
            .adopted()
            .and_then(|config| Some(config.vip.as_ref()?.wait_after_lease()));
        facts.adopted_vip_wait_ms = adopted_vip_wait.map(|wait| wait.as_millis() as u64);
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

/// Returns true if the register records that somebody has stopped a critical unit or service, or that its upgrade is
/// unfinished. Such a record keeps that part down on every node.
fn is_stopped_by_hand(orders: &proto::Orders, units: &[Unit]) -> bool {
    // The path is `UNIT` or `UNIT/SERVICE`.
    Key::all(orders)
        .filter(|(_, order)| order.on)
        .any(|(key, _)| match key.record() {
            Some(Record::Stopped(path) | Record::Upgrade(path)) => is_critical(path, units),
            _ => false,
        })
}

/// Returns true if `path`, which is `UNIT` or `UNIT/SERVICE`, names a critical part of the PBX.
fn is_critical(path: &str, units: &[Unit]) -> bool {
    let (name, service) = path.split_once('/').unwrap_or((path, ""));
    let unit = units.iter().find(|unit| unit.name == name && unit.critical);
    unit.is_some_and(|unit| match &unit.control {
        UnitControl::Compose(compose) => service.is_empty() || compose.is_critical(service),
        _ => true,
    })
}
