//! The decisions of `vip-agent`, as a state machine without I/O, clock or randomness.
//!
//! The agent holds the virtual IP addresses (VIPs) and runs the PBX on the node that the daemon has made active. Its
//! loop, the *driver*, passes one `Event` at a time to `Core::step`, and carries out the `Duty` values that come back.
//! Each step decides anew from everything that is known (it is level-triggered, not edge-triggered). If an event is
//! late, the first step after its arrival therefore catches up. The rules apply in this order:
//!
//! 1. The VIPs need a valid lease (`address`, `additional`, `vips`). They are added once the previous holder must have
//!    lost them and the mount is writable. A node that leaves gracefully keeps them until the PBX has stopped. If the
//!    network must be told where a VIP is, as through a cloud's API, the configured commands `acquire` and `release` do
//!    that when the VIPs come and go (`commands`).
//! 2. The PBX follows the role and the operator's orders (`pbx`, `orders`). As a rule, it runs on an active node, is
//!    left alone while the node is suspended, is frozen in a hold, is stopped gracefully in a switchover, and is killed
//!    when there is no file system. `Core::goal` has the exceptions.
//!
//! # Terms
//!
//! docs/internals/glossary.md defines lease, term, suspension, hold and order. This file also needs these terms:
//!
//! * The *facts* are the daemon's latest message about the role, the lease and the orders (`Facts`).
//! * The *lease state* is what those facts allow at a given time (`LeaseState`). It changes without a new message when
//!   the lease expires.
//! * The *want* is what the lease state requires of the VIPs (`Want`), and the *goal* is what it requires of the PBX
//!   (`Goal`).
//! * A *unit* is a component of the PBX, such as its database. Calls need the *critical* units.
//! * The *gate* is the packet filter with which the kernel silences the VIPs when the lease ends, even if the agent
//!   hangs.
//! * The *register* holds the values that the nodes share outside the log. A *record* is one value that an agent stores
//!   there. The records arrive with the facts, and changed ones leave with the agent's report to the daemon. Each node
//!   has an *agent record*, which one agent leaves for the next (`record`). Other records concern the units and the
//!   VIPs.
//! * A method named `hear` or `hear_*` updates the state from an event. It issues no duty.
//!
//! The word "hold" has two unrelated meanings here:
//!
//! | Meaning | Names |
//! |---|---|
//! | This node has, or may have, the VIPs. | `LeaseState::Holding`, `Want::Hold`, `vip_held`, a VIP's *holder* |
//! | The PBX is frozen and the VIPs are removed. | `LeaseState::Held`, `Goal::Hold`, `ends_hold`, *a hold* |
//!
//! This is a crate of its own so that a development build can optimise it for the simulation without optimising the
//! whole agent. `vip_agent` re-exports its public items.

mod additional;
mod address;
mod claims;
mod clock;
mod commands;
mod daemon_exit;
mod exit;
mod findings;
mod interventions;
mod lease;
mod mutation;
mod orders;
mod pbx;
mod probes;
mod raised_faults;
pub mod reach;
mod reacquire;
mod record;
mod refusals;
mod report;
mod restarts;
mod role_state;
mod services;
mod start_limit;
mod starts;
mod step;
pub mod systemd;
mod track;
mod unit;
mod vips;

#[cfg(test)]
mod intervention_tests;
#[cfg(test)]
mod order_tests;
#[cfg(test)]
mod patience_tests;
#[cfg(test)]
mod policy_properties;
#[cfg(test)]
mod policy_tests;
#[cfg(test)]
mod pressure_tests;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod reachability_tests;
#[cfg(test)]
mod refusal_tests;
#[cfg(test)]
mod reload_tests;
#[cfg(test)]
mod restored_calls_tests;
#[cfg(test)]
mod service_tests;
#[cfg(test)]
mod supervision_model;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod vips_tests;
#[cfg(test)]
mod world;

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use holdfast_config::{Config, Unit};
use holdfast_health::catalog::Kind;

pub use address::{Address, AddressEvent, Want};
pub use clock::{BootMs, Now, UnixMs};
pub use commands::{COMMAND_PAUSE, VipCommand};
pub use daemon_exit::ExitNotice;
pub use lease::{Facts, LeaseState, Orders, Role};
pub use pbx::{Goal, Pbx, ReloadedUnit};
pub use reacquire::VIP_SILENT_AFTER;
pub use report::{role_report, role_report_with};
pub use role_state::RoleState;
pub use start_limit::longest_start;
pub use starts::{Requester, Starts};
pub use unit::observation::{Calls, Observation, ProbeFailure, Reported};
pub use unit::{Check, Intervention, Outcome, Seen, ServiceSeen, State, UnitReport, Verb};
pub use unit::{Ends, ProbeCause};

use additional::Additional;
use commands::Commands;
use orders::OrderTracker;
use pbx::Limits;
use raised_faults::RaisedFaults;
use reach::Reach;

/// An action that the driver must carry out. The core has made every decision that it needs.
/// The driver only performs the action, and reports its outcome as an `Event` if it has one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// Add the VIP to its interface with a limited lifetime.
    AddVip,
    /// Give the VIP a new lifetime.
    RenewVip,
    /// Remove the VIP from every interface that has it, and read back that it is gone.
    DropVip,
    /// Read whether the kernel has the VIP, and find its interface.
    ReadVip,
    /// Send an ARP probe or a neighbour solicitation for the VIP. With `anew`, answers to earlier probes are discarded.
    AskForVip { anew: bool },
    /// Send one gratuitous ARP or unsolicited neighbour advertisement.
    Announce,
    /// Give the routes of the VIP's interface the VIP as their source, and check that they work.
    SetSource,
    /// Undo `SetSource`, so that the node sends from its own address.
    ClearSource,
    /// Kill the VIP's command that still runs, if any, and run this one.
    VipCommand { job: u64, command: VipCommand },
    /// Do `verb` to a unit, and report the outcome as `Event::Unit` with the same `job`.
    ///
    /// `unit` is an id. It is the unit's position in `Policy::units` unless a reload has added the unit.
    Unit { unit: usize, job: u64, verb: Verb },
}

/// An input of `Core::step`.
#[derive(Debug, Clone)]
pub enum Event {
    /// Nothing has happened, but time has passed.
    Tick,
    /// The daemon has reported the role, the lease and the orders.
    Facts(Facts),
    /// The connection to the daemon has ended. The next facts may come from a new process with a new mount.
    Disconnected,
    /// The process from which the last facts came has provably exited. `boot` is the random id of that process, and is
    /// unrelated to the clock `Now::boot`.
    DaemonExited { boot: u64 },
    /// `Changed` and `Peers` concern all VIPs, and the other events concern the first.
    Address(AddressEvent),
    /// An event about a VIP after the first. `position` is its index in `Vip::addresses`.
    AdditionalAddress { position: usize, event: AddressEvent },
    /// The gate was checked, and either covers all VIPs or does not.
    Gate { works: bool },
    /// The command of the `Duty::VipCommand` with this `job` has ended.
    VipCommand { job: u64, error: Option<String> },
    /// The `Duty::Unit` with this `job` has ended.
    Unit { unit: usize, job: u64, outcome: Outcome },
    /// Somebody else has stopped a unit or one of its services, or with `Intervention::Restart` has started it.
    Intervened {
        unit: usize,
        service: Option<String>,
        intervention: Intervention,
    },
    /// systemd has skipped a start of this unit, because the agent did not permit it. Somebody had asked for that very
    /// service, as with `systemctl start NAME`. See `starts`.
    StartSkipped { unit: usize },
    /// The operator stops this agent.
    Shutdown,
    /// This agent is about to be replaced by another.
    Restart,
}

/// The part of the configuration that the core's decisions depend on.
#[derive(Debug, Clone)]
pub struct Policy {
    pub vip: Option<VipPolicy>,
    /// The VIPs after the first, each as `ADDRESS/PREFIX`.
    pub additional_vips: Vec<String>,
    /// How often the VIP's `acquire` and `release` commands are tried. Zero if neither is configured.
    pub vip_command_attempts: u32,
    pub units: Vec<Unit>,
    /// How long a suspended node keeps the PBX running.
    pub grace: Duration,
}

/// The timers of the VIPs (docs/internals/adr/0006-lease-and-address.md).
#[derive(Debug, Clone, Copy, Default)]
pub struct VipPolicy {
    /// The lifetime that each renewal gives a VIP. The kernel removes the VIP when it ends.
    pub valid: Duration,
    pub renew_every: Duration,
    /// A VIP is added or renewed only while at least this much of the lease remains.
    pub renew_min_lease: Duration,
}

impl From<&Config> for Policy {
    fn from(config: &Config) -> Self {
        let additional = config.vip.iter().flat_map(|vip| &vip.additional);
        let commands = config.vip.as_ref().map(|vip| &vip.commands);
        let commands = commands.filter(|commands| !commands.acquire.is_empty() || !commands.release.is_empty());
        Self {
            additional_vips: additional.map(ToString::to_string).collect(),
            vip_command_attempts: commands.map_or(0, |commands| commands.attempts),
            vip: config.vip.as_ref().map(|vip| VipPolicy {
                valid: vip.valid,
                renew_every: vip.renew_every,
                renew_min_lease: vip.renew_min_lease,
            }),
            units: config.own_units().to_vec(),
            grace: config.timers.grace,
        }
    }
}

/// The PBX of a lost role counts as unkillable if it survives repeated kills for this long.
const STUCK_AFTER: Duration = Duration::from_secs(15);

/// The probes for another holder of the VIP begin this long before the VIP may be added.
const PROBE_AHEAD: Duration = Duration::from_millis(150);

/// A gap of this length between two steps means that the agent was paused, because it ticks at least every 200 ms.
const PAUSE_THRESHOLD: Duration = Duration::from_millis(300);
/// After a pause, the agent needs at most this long to read the facts that the daemon has sent meanwhile.
const CATCHES_UP_WITHIN: Duration = Duration::from_millis(200);

/// How long a new agent waits for the first facts before it removes a VIP that it finds on this node.
const FIRST_FACTS_WITHIN: Duration = Duration::from_secs(1);

/// The state of one agent. The agent calls it *the core*. It is unrelated to the Raft `Core` of the replicator.
#[derive(Default)]
pub struct Core {
    /// How long a suspended node keeps the PBX running.
    grace: Duration,
    /// When this agent started.
    started_at: BootMs,
    /// The daemon's latest message. It stays when the connection ends. When the daemon provably exits,
    /// `hear_daemon_exit` changes its role to `Lost`.
    facts: Option<Facts>,
    /// The connection to the daemon has not ended since the last facts.
    is_connection_unbroken: bool,
    /// The first VIP, or `None` if no VIP is configured.
    address: Option<Address>,
    /// The VIPs after the first.
    additional: Additional,
    /// Tracks which VIPs the cluster has never served. Such a VIP is not taken from another host that answers for it.
    claims: Option<claims::Claims>,
    /// The state of the VIP's `acquire` and `release` commands.
    commands: Commands,
    /// The network checks that tell whether phones can reach the PBX here, and whether another node would do better.
    reach: Reach,
    /// The gate covered all VIPs at its last check.
    is_gated: bool,
    /// When the gate must silence the VIPs. The method `gate_closes_at` explains zero and `None`.
    gate_closes_at: Option<BootMs>,
    /// Whether the gate drops the TCP resets with which the kernel refuses connections to a closed port. It drops them
    /// while the PBX starts, so that callers try again instead of failing.
    refusals: refusals::Refusals,
    /// The units, each with its state.
    pbx: Pbx,
    /// The operator's orders, and which of them this node has carried out.
    orders: OrderTracker,
    /// Whether others, such as an operator or a package, may start a unit through systemd.
    starts: Starts,
    /// When the role began, and a counter of its changes. They go into the `RoleState`, which is the summary of the
    /// role and the orders for the code that runs the units.
    role_history: role_state::RoleHistory,
    /// For each unit, the Unix time in milliseconds of the last stop by hand on this node that has ended because
    /// somebody tried to start the unit again. It is a part of the agent record. Rule 3 in `starts` has the reason.
    ended_stops: BTreeMap<String, u64>,
    /// This node's agent record as the register has it.
    stored_record: Option<record::Record>,
    /// How the VIP failed under an earlier agent, when this node was last active.
    earlier_vip_failures: Vec<String>,
    /// The last facts have reported a role. The running units use that role's mount, unless `has_stale_units` is set.
    has_mount: bool,
    /// Units still run on the mount of an earlier role. Their open files are dead, so they must be killed.
    has_stale_units: bool,
    /// The term of this node's latest role.
    role_term: u64,
    /// The highest term whose VIPs and units are known to be gone from this node.
    released_term: u64,
    /// The latest term in which the PBX may have run on this node.
    last_run_term: u64,
    /// Since when the agent has been killing a PBX for which `may_linger` is true.
    killing_since: Option<BootMs>,
    /// The agent is exiting, and first stops the PBX and removes the VIPs. See `exit`.
    is_shutting_down: bool,
    /// When this agent was asked to stop or to restart.
    exit_since: Option<BootMs>,
    /// The report of the daemon's exit that has yet to be sent to the peers.
    exit_notice: Option<ExitNotice>,
    /// The alarms and events that status shows.
    raised_faults: RaisedFaults,
    /// When `step` last ran.
    last_step: BootMs,
    /// The agent was paused. Until this time, newer facts may be waiting to be read.
    catching_up_until: BootMs,
}

impl Core {
    pub fn new(policy: Policy, now: Now) -> Self {
        Self {
            grace: policy.grace,
            started_at: now.boot,
            is_connection_unbroken: true,
            address: policy.vip.map(Address::new),
            additional: policy
                .vip
                .map(|vip| Additional::new(vip, policy.additional_vips))
                .unwrap_or_default(),
            commands: Commands::new(policy.vip_command_attempts),
            pbx: Pbx::new(policy.units, now),
            last_step: now.boot,
            ..Self::default()
        }
    }

    /// Applies one event, and returns the duties that are due at `now`. The driver must carry them out in order.
    pub fn step(&mut self, now: Now, event: Event) -> Vec<Duty> {
        // Detect a pause of this agent first. The lease may then only seem to have expired, and `goal` must not kill
        // the PBX before the facts that arrived meanwhile have been read.
        if now.boot.since(self.last_step) >= PAUSE_THRESHOLD {
            self.catching_up_until = now.boot.plus(CATCHES_UP_WITHIN);
        }
        self.last_step = now.boot;

        // Bring the state up to date, so that every decision below sees the event and the same lease state. First note
        // what the event shows about who has served the VIPs, because `hear` consumes it.
        self.follow_claims(&event);
        self.hear(now, event);
        self.note_stopped_units();
        // The VIPs normally become the source address of the node's routes. That waits while `acquire` needs the node's
        // own address.
        self.defer_sources(now.boot);
        self.raised_faults.forget_old(now.unix);
        let lease_state = self.lease_state(now.boot);
        // If this agent is about to be replaced and has no role to pass on, it shuts down instead.
        self.settle_exit(lease_state);

        // Decide about the VIPs before the PBX. The duties are carried out in order, so the first VIP is added, renewed
        // or removed before any unit is touched.
        let mut duties = Vec::new();
        let want = if self.lacks_gate(now.boot) {
            Want::Drop
        } else {
            self.want_address(now.boot, lease_state)
        };
        if let Some(address) = &mut self.address {
            address.duties(now, want, &mut duties);
            address.update_alarms(now, &mut self.raised_faults);
        }
        self.additional.decide(now, want, &mut self.raised_faults);

        // The `acquire` and `release` commands follow the same `want` as the VIPs, and the gate follows the lease. The
        // evidence decides whether `acquire` must be repeated, because the network may have moved the VIP elsewhere.
        // `reacquire` has the rules.
        let has_vip = self.vip_held();
        self.commands.reacquire.evidence = reacquire::Evidence {
            has_quorum: self.facts.as_ref().is_some_and(|facts| !facts.is_alone),
            probes_fail: self.reach.fails_from_outside(),
            is_source_lifted: self.address.as_ref().is_some_and(Address::is_source_lifted),
        };
        self.commands
            .duties(now.boot, want, has_vip, &mut self.raised_faults, &mut duties);
        self.update_gate(now.boot, lease_state);

        // Decide about the PBX. The limits are set first, because they restrict what the goal may do to each unit.
        let goal = self.goal(now.boot, lease_state);
        // The goal also decides whether systemd may start a unit for somebody else.
        self.update_starts(goal);
        let orders = self.orders.current();
        self.pbx.set_limits(Limits {
            vip_missing: !self.address_ready(),
            writes_wait: self.facts.as_ref().is_some_and(|facts| facts.writes_wait),
            maintenance: orders.intent().suspends_supervision(),
            stopped: orders.intent().forbids_starts(),
            // A stop may wait for an upgrade script of the PBX's vendor only if nothing is urgent: this node stays
            // active, the agent keeps running, and the stop that the operator has ordered was already carried out.
            spares_scripts: lease_state == LeaseState::Holding && !self.is_shutting_down && !self.orders.is_stop_due(),
            orders_unconfirmed: orders.unconfirmed,
            daemon_gone: !self.is_connection_unbroken,
            // A unit that can restore its calls needs to know whether it will be started again after a stop.
            after_stop: self.after_stop(now.boot, lease_state),
        });
        // If the name servers answer no node, a starting unit gets more time.
        if self.reach.is_dns_silent_everywhere(now.boot) {
            self.pbx.wait_for_dns(now.boot);
        }
        self.pbx.duties(now, goal, &mut self.raised_faults, &mut duties);

        // The rest depends on the states of the units, so it comes after the duties that may have changed them.
        self.update_refusals(now.boot, lease_state);
        if goal == Goal::Run {
            self.last_run_term = self.role_term;
        }
        // Time the kill of a lost role's PBX, for `stuck`.
        let is_killing = goal == Goal::Kill && self.may_linger();
        self.killing_since = is_killing.then(|| self.killing_since.unwrap_or(now.boot));
        self.update_reach(now, lease_state);
        self.update_released_term(lease_state);
        duties
    }

    /// Returns what this node may hold at `now`.
    pub fn lease_state(&self, now: BootMs) -> LeaseState {
        match &self.facts {
            Some(facts) => facts.lease_state(now, self.grace),
            // Without a daemon there is no file system. The agent acts as if a lease had expired at its start.
            None if now.since(self.started_at) >= self.grace => LeaseState::Lost,
            None => LeaseState::Waiting,
        }
    }

    /// Returns true once a shutdown has nothing left to do.
    pub fn finished(&self) -> bool {
        self.is_shutting_down && self.is_all_gone() && !self.commands.is_pending(VipCommand::Release)
    }

    /// Returns true if units may still run from a role that this node has not released yet.
    pub fn may_linger(&self) -> bool {
        self.last_run_term > self.released_term && !self.pbx.all_stopped()
    }

    /// Returns true if the PBX of a lost role cannot be killed, so that the watchdog must reset the machine.
    ///
    /// This is never true for units that an agent merely finds at its start. A unit whose state cannot be determined
    /// would otherwise reset the machine again and again.
    pub fn stuck(&self, now: BootMs) -> bool {
        self.killing_since.is_some_and(|since| now.since(since) >= STUCK_AFTER)
    }

    /// Raises an alarm with the reason why the machine's watchdog does not work. `None` clears the alarm.
    pub fn note_watchdog(&mut self, now: Now, trouble: Option<&str>) {
        let what = trouble.map(|trouble| format!("the watchdog does not protect this machine: {trouble}"));
        self.raised_faults.set_alarm(now, (Kind::WatchdogUnavailable, ""), what);
    }

    /// Replaces the set of units. The duties follow with the next steps. Call this only while `is_reloading` is false.
    pub fn reload(&mut self, now: Now, units: Vec<ReloadedUnit>) {
        self.raised_faults.clear((Kind::UnitReloadFailed, ""));
        self.pbx.reload(now, units, &mut self.raised_faults);
    }

    /// Raises the alarm that a reload has failed. The units stay as they are.
    pub fn refuse_reload(&mut self, now: Now, why: &str) {
        let what = format!("vip-agent did not reload its units: {why}");
        self.raised_faults.alarm(now, (Kind::UnitReloadFailed, ""), what);
    }

    /// Returns true while units that a reload has removed or replaced are still being stopped.
    pub fn is_reloading(&self) -> bool {
        self.pbx.is_reloading()
    }

    /// Returns true on a standby if a VIP has stopped answering this node's probes, although other frames still arrive.
    pub fn vip_unanswered(&self) -> bool {
        self.addresses().any(Address::gets_no_answer)
    }

    pub fn shutting_down(&self) -> bool {
        self.is_shutting_down
    }

    pub fn vip_held(&self) -> bool {
        self.address.as_ref().is_some_and(Address::held)
    }

    pub fn vip_since(&self) -> Option<UnixMs> {
        self.address.as_ref().and_then(Address::since)
    }

    pub fn interface(&self) -> Option<&str> {
        self.address.as_ref().and_then(Address::interface)
    }

    /// Returns the highest term whose VIPs and units are known to be gone from this node.
    pub fn released_term(&self) -> u64 {
        self.released_term
    }

    pub fn units(&self, now: BootMs) -> Vec<UnitReport> {
        self.pbx.report(now)
    }

    pub fn units_healthy_since(&self) -> Option<UnixMs> {
        self.pbx.all_healthy_since()
    }

    pub fn unit_that_failed_here(&self) -> Option<&str> {
        self.pbx.unit_that_failed_here()
    }

    /// Returns true if every critical unit has been healthy here for its whole restart window.
    pub fn pbx_stable(&self, now: BootMs) -> bool {
        self.pbx.is_stable(now)
    }

    /// Returns true if this node has no role, and nothing of the PBX runs here.
    pub fn is_fenced(&self, now: BootMs) -> bool {
        matches!(self.lease_state(now), LeaseState::Idle | LeaseState::Lost) && self.pbx.all_stopped()
    }

    /// Returns true once `holdfast pbx stop` has been carried out.
    pub fn is_stopped_by_operator(&self) -> bool {
        self.orders.current().stopped && self.pbx.all_stopped()
    }

    /// Returns the revision of the last `holdfast pbx restart` for which all units have been stopped.
    pub fn restart_revision(&self) -> u64 {
        self.orders.completed.restart
    }

    /// Returns the revision of each `holdfast pbx restart NAME` that this agent has accepted. The key is the *part* of
    /// the PBX that was named: `UNIT` or `UNIT/SERVICE`.
    pub fn part_restarts(&self) -> HashMap<String, u64> {
        self.orders.parts.clone().into_iter().collect()
    }

    /// Returns the records that the register should have and does not have yet, by their keys: those of the units, this
    /// node's agent record, and the list of the VIPs that the cluster has served.
    pub(crate) fn changed_records(&self) -> HashMap<String, String> {
        let claims = self.claims.as_ref().zip(self.facts.as_ref());
        let vips = claims.and_then(|(claims, facts)| claims.changed_record(facts));
        self.pbx
            .changed_records()
            .chain(self.changed_agent_record())
            .chain(vips)
            .collect()
    }

    /// Returns one sentence for status that describes what the agent is doing.
    pub fn phase(&self, now: BootMs) -> String {
        let phase = match self.lease_state(now) {
            _ if self.is_shutting_down => "shutting down: stopping the PBX, then removing the VIP",
            LeaseState::Waiting => "waiting for the daemon",
            LeaseState::Idle if self.is_all_gone() => "standby: neither the VIP nor the PBX runs here",
            LeaseState::Idle => "standby: making sure that the PBX is stopped and the VIP removed",
            LeaseState::Held => "held: the PBX is frozen and the VIP removed",
            LeaseState::Suspended if self.is_stalled(now) => {
                "suspended: writes stall; the PBX keeps running and the VIP stays"
            }
            LeaseState::Suspended if self.is_promoting() => "promoting: waiting for a lease",
            LeaseState::Suspended => {
                "suspended: the lease has expired and the VIP is removed; the PBX keeps running for the grace period"
            }
            LeaseState::Lost if self.facts.is_none() => {
                "not connected to the daemon: neither the VIP nor the PBX runs here"
            }
            LeaseState::Lost if self.is_all_gone() => "no longer active: the PBX is stopped and the VIP removed",
            LeaseState::Lost => "no longer active: killing the PBX",
            LeaseState::Handover if self.commands.is_pending(VipCommand::Release) => {
                "switchover: waiting for the VIP's release command"
            }
            LeaseState::Handover if self.is_all_gone() => "switchover: the PBX is stopped and the VIP removed",
            LeaseState::Handover if self.pbx.all_stopped() => "switchover: the PBX is stopped; removing the VIP",
            LeaseState::Handover => "switchover: stopping the PBX",
            LeaseState::Holding if self.has_stale_units => "promoting: killing units that still use the previous mount",
            LeaseState::Holding if !self.address_ready() => "promoting: waiting until the VIP can be added",
            LeaseState::Holding if self.has_address_fault() || self.reach.gives_up() => {
                "active, but phones may not reach the VIP"
            }
            LeaseState::Holding if self.commands.is_pending(VipCommand::Acquire) => {
                "active: waiting for the VIP's acquire command"
            }
            LeaseState::Holding => return self.pbx.phase(),
        };
        phase.to_owned()
    }

    /// Passes the event to the part of the state that it concerns.
    fn hear(&mut self, now: Now, event: Event) {
        let lease_left = self
            .facts
            .as_ref()
            .map_or(Duration::ZERO, |facts| facts.lease_left(now.boot));
        match event {
            Event::Tick => {}
            Event::Facts(facts) => self.hear_facts(now, facts),
            Event::DaemonExited { boot } => self.hear_daemon_exit(now, boot),
            Event::Disconnected => {
                self.is_connection_unbroken = false;
                self.pbx.excuse(now.boot);
            }
            Event::Address(event) => {
                if matches!(event, AddressEvent::Changed { .. } | AddressEvent::Peers { .. }) {
                    self.additional
                        .hear(now, None, &event, lease_left, &mut self.raised_faults);
                }
                if let Some(address) = &mut self.address {
                    address.hear(now, event, lease_left, &mut self.raised_faults);
                }
            }
            Event::AdditionalAddress { position, event } => {
                self.additional
                    .hear(now, Some(position), &event, lease_left, &mut self.raised_faults);
            }
            Event::Gate { works } => self.is_gated = works,
            Event::VipCommand { job, error } => self.commands.hear(now, job, error, &mut self.raised_faults),
            Event::Unit { unit, job, outcome } => self.pbx.hear(now, unit, job, outcome, &mut self.raised_faults),
            Event::Intervened {
                unit,
                service,
                intervention,
            } => self.pbx.hear_intervention(now, unit, service.as_deref(), intervention),
            Event::StartSkipped { unit } => self.hear_skipped_start(now, unit),
            Event::Shutdown => self.hear_exit(now.boot, false),
            Event::Restart => self.hear_exit(now.boot, true),
        }
    }

    /// Applies a message of the daemon. `self.facts` holds the previous message until the end, for comparison.
    fn hear_facts(&mut self, now: Now, facts: Facts) {
        // The agent record comes first. It tells a new agent which orders its predecessor has already carried out.
        self.hear_agent_record(&facts);
        self.role_history.hear(now, self.facts.as_ref(), &facts);

        // Tell the PBX about the circumstances that bear on its failures. A unit that has failed just before the file
        // system stopped is *excused*: its failure does not keep this node from becoming active again.
        if matches!(facts.role, Role::Lost | Role::Suspended) {
            self.pbx.excuse(now.boot);
        }
        if facts.role == Role::Handover {
            self.pbx.confirm_failure();
        }
        // The PBX has been healthy on another node for a whole restart window.
        if facts.role == Role::Standby && facts.stable_elsewhere {
            self.pbx.hear_stable_elsewhere();
        }
        // Programs have been reading many files or setting their permissions since the last facts. That counts as
        // progress of a starting unit, whose start timeout is extended by that time.
        if facts.mount_is_scanned
            && let Some(last) = &self.facts
        {
            self.pbx.hear_progress(now.boot, facts.heard.since(last.heard));
        }
        let was_full = self.facts.as_ref().is_some_and(|last| last.is_full);
        if facts.role == Role::Active && was_full && !facts.is_full {
            self.pbx.hear_free_space(now);
        }

        // Apply the units' records and the operator's orders. `holdfast clear` also ends the VIPs' past failures.
        self.pbx.hear_records(&facts);
        let is_cleared = self.orders.hear(&facts, now, &mut self.pbx, &mut self.raised_faults);
        if is_cleared || facts.role == Role::Active {
            self.earlier_vip_failures.clear();
        }
        if is_cleared && let Some(address) = &mut self.address {
            address.forget_failures();
            self.additional.forget_failures();
            self.commands.forget_failures();
            self.reach.forget();
        }
        self.reach.report.node.clone_from(&facts.node);

        // Follow the role. Units that run at the beginning of a new role use a mount that is gone.
        match facts.role {
            Role::Promoting | Role::Active | Role::Suspended | Role::Handover => {
                if !self.is_same_mount(&facts) {
                    self.has_stale_units = !self.pbx.all_stopped();
                    self.pbx.begin_role();
                } else if self.facts.as_ref().is_some_and(|last| last.role == Role::Suspended) {
                    for address in self.addresses_mut() {
                        address.resume(now.boot, facts.vip_not_before);
                    }
                }
                self.has_mount = true;
                self.role_term = facts.term;
            }
            _ => {
                if facts.role == Role::Lost {
                    // An agent that started after the role began has not seen its term, but the PBX may have run in it.
                    self.role_term = self.role_term.max(facts.term);
                    self.last_run_term = self.role_term;
                }
                self.has_mount = false;
                self.has_stale_units = false;
            }
        }
        // The records may arrive later than the role, so this is repeated for all facts.
        if let Some(lost_at) = self.role_history.began_after_loss() {
            self.pbx.end_young_stops(lost_at);
        }
        self.is_connection_unbroken = true;
        // Discard an unsent report of an earlier daemon's exit. It could be sent only once the VIP's previous holder
        // has lost the VIP, and the facts of a new daemon do not tell when that is.
        self.exit_notice = None;
        self.facts = Some(facts);
    }

    /// Returns true if the running units may continue under these facts, and false if their mount is gone.
    fn is_same_mount(&self, facts: &Facts) -> bool {
        let Some(last) = &self.facts else {
            // This agent has just started. It adopts what runs on an active node, but a new role must begin with
            // nothing running.
            return facts.role != Role::Promoting;
        };
        self.has_mount && facts.mount == last.mount
    }

    /// Completes whatever was waiting for units to stop: the kill of stale units, and the operator's orders.
    fn note_stopped_units(&mut self) {
        if self.has_stale_units && self.pbx.all_stopped() {
            self.has_stale_units = false;
        }
        self.orders.settle(&self.pbx);
    }

    /// Returns what the lease and the role require of the VIPs. The first arm that matches decides.
    ///
    /// | Result | Effect on a VIP |
    /// |---|---|
    /// | `Hold` | It is added if it is absent, and renewed. |
    /// | `Keep` | It is renewed if it is present, but not added. |
    /// | `Soon` | It is not added yet. The agent probes whether another host has it. |
    /// | `Lapse` | It is neither renewed nor removed, so the kernel lets it expire. |
    /// | `Drop` | It is removed. |
    ///
    /// `facts.vip_not_before` is the time by which the previous holder has certainly lost the VIP. Each new holder
    /// waits for that time. The wait assumes that no VIP is renewed with less than `renew_min_lease` of the lease left.
    fn want_address(&self, now: BootMs, lease_state: LeaseState) -> Want {
        let Some(address) = &self.address else {
            return Want::Drop;
        };
        let Some(facts) = &self.facts else {
            // The node may be active, with a VIP that the previous agent has left. Give the daemon time to report that.
            let awaits_facts = now.since(self.started_at) < FIRST_FACTS_WITHIN && !self.is_shutting_down;
            return if awaits_facts { Want::Lapse } else { Want::Drop };
        };
        let has_enough_lease = facts.lease_left(now) >= address.renew_min_lease();
        let is_leaving = self.is_shutting_down || lease_state == LeaseState::Handover;
        match lease_state {
            // A node that leaves gracefully gives the VIP up only after the PBX has stopped.
            LeaseState::Holding | LeaseState::Handover if is_leaving && self.pbx.all_stopped() => Want::Drop,
            // The previous holder may still have the VIP. Only the probes may begin, shortly before that time ends.
            LeaseState::Holding if now < facts.vip_not_before && now.plus(PROBE_AHEAD) >= facts.vip_not_before => {
                Want::Soon
            }
            LeaseState::Holding | LeaseState::Handover if now < facts.vip_not_before => Want::Drop,
            // The lifetime from a renewal this late could outlast the wait of the next holder.
            LeaseState::Holding | LeaseState::Handover if !has_enough_lease => Want::Lapse,
            LeaseState::Holding if facts.writable && !is_leaving => Want::Hold,
            // Probe while the file system is being mounted, instead of afterwards.
            LeaseState::Holding if self.is_promoting() && !is_leaving => Want::Soon,
            // The VIP is not added, but it stays while the stopping PBX sends its last messages from it.
            LeaseState::Holding | LeaseState::Handover => Want::Keep,
            // Audio and signalling need no disk, so they continue through a stall.
            LeaseState::Suspended if self.is_stalled(now) && !is_leaving && now >= facts.vip_not_before => {
                if has_enough_lease {
                    Want::Hold
                } else {
                    Want::Lapse
                }
            }
            LeaseState::Waiting | LeaseState::Idle | LeaseState::Suspended | LeaseState::Held | LeaseState::Lost => {
                Want::Drop
            }
        }
    }

    /// Returns what the role and the orders require of the PBX. The first arm that matches decides.
    ///
    /// A graceful stop needs the file system, so a PBX that must end without one is killed. `Goal::Leave` leaves the
    /// PBX alone, and `Goal::Hold` freezes it.
    fn goal(&self, now: BootMs, lease_state: LeaseState) -> Goal {
        let writable = self.facts.as_ref().is_some_and(|facts| facts.writable);
        match lease_state {
            // A pause of this agent alone must not kill the PBX. `want_address` makes no such exception for the VIP.
            LeaseState::Lost | LeaseState::Held if now < self.catching_up_until && self.is_lost_by_timeout() => {
                Goal::Leave
            }
            LeaseState::Waiting if self.is_shutting_down => Goal::Kill,
            LeaseState::Waiting => Goal::Leave,
            LeaseState::Idle | LeaseState::Lost => Goal::Kill,
            LeaseState::Suspended if self.is_shutting_down || self.has_stale_units => Goal::Kill,
            LeaseState::Suspended => Goal::Leave,
            LeaseState::Held if self.is_shutting_down || self.has_stale_units || self.orders.wants_stop() => Goal::Kill,
            LeaseState::Held => Goal::Hold,
            LeaseState::Holding | LeaseState::Handover if self.has_stale_units => Goal::Kill,
            LeaseState::Handover => Goal::Stop,
            LeaseState::Holding if self.is_shutting_down && writable => Goal::Stop,
            LeaseState::Holding if self.is_shutting_down => Goal::Kill,
            LeaseState::Holding if writable && self.orders.wants_stop() => Goal::Stop,
            LeaseState::Holding if writable => Goal::Run,
            LeaseState::Holding => Goal::Leave,
        }
    }

    /// Returns true if the daemon's last message still gave this node the role. If the lease state is `Lost` or `Held`
    /// nevertheless, only the age of that message has caused it.
    fn is_lost_by_timeout(&self) -> bool {
        let reported_role = self.facts.as_ref().map(|facts| facts.role);
        matches!(reported_role, Some(Role::Promoting | Role::Active | Role::Handover))
    }

    /// Confirms the role's term as released once its VIPs and units are gone. The next holder need not wait for the VIP
    /// to expire then.
    fn update_released_term(&mut self, lease_state: LeaseState) {
        match lease_state {
            // Only a switchover waits for the `release` command. A node that has lost the role may be cut off from the
            // API that this command calls.
            LeaseState::Handover if self.commands.is_pending(VipCommand::Release) => {}
            LeaseState::Idle | LeaseState::Lost | LeaseState::Handover if self.is_all_gone() => {
                self.released_term = self.released_term.max(self.role_term);
            }
            // This node has the role. If it has resumed a term that it had released, withdraw that confirmation.
            LeaseState::Holding | LeaseState::Suspended | LeaseState::Held => {
                self.released_term = self.released_term.min(self.role_term.saturating_sub(1));
            }
            _ => {}
        }
    }

    /// Returns true if the role is suspended because the disks stall, and the lease is still valid.
    fn is_stalled(&self, now: BootMs) -> bool {
        self.facts
            .as_ref()
            .is_some_and(|facts| facts.stalled && !facts.lease_left(now).is_zero())
    }

    /// Returns true if the PBX is being killed during a hold. Its processes may be waiting for the mount, so the
    /// agent's report then asks the daemon to abort the mount.
    pub(crate) fn ends_hold(&self, now: BootMs) -> bool {
        self.lease_state(now) == LeaseState::Held
            && (self.goal(now, LeaseState::Held) == Goal::Kill || self.pbx.is_dying())
    }

    fn is_promoting(&self) -> bool {
        self.facts.as_ref().is_some_and(|facts| facts.role == Role::Promoting)
    }

    /// Returns true if the VIPs allow the PBX to start. That is also so if no VIP is configured.
    fn address_ready(&self) -> bool {
        self.address.as_ref().is_none_or(Address::ready) && self.additional.are_ready_or_faulty()
    }

    fn has_address_fault(&self) -> bool {
        self.address.as_ref().is_some_and(Address::is_unreachable)
            || self.additional.has_fault()
            || self.commands.has_given_up()
    }

    fn address_gone(&self) -> bool {
        self.addresses().all(Address::gone)
    }

    /// Returns true if neither a VIP nor anything of the PBX is left on this node.
    fn is_all_gone(&self) -> bool {
        self.pbx.all_stopped() && self.address_gone()
    }
}
