//! Checks that a node does what its role requires: the mount, the VIP and the units, which are the parts of the PBX.
//!
//! `serving` says whether the node serves, and this module gives each outage a problem. The problems that the node has
//! reported arrive here as warnings at most. If one names the cause of an outage, it is *escalated* to critical, and no
//! second problem is added for the same outage.

use crate::catalog::{Finding, Findings, Kind, Mark, Problem, Severity, Topic};
use holdfast_proto::UnitState;
use holdfast_proto::control::{AgentReport, Role, UnitStatus};

use super::view::{Cluster, Node};
use crate::status::agent_report::findings_of;
use crate::status::keys::Key;
use crate::status::serving::{Outage, outages};

/// Escalates the node's `problems` that explain an outage, and adds problems for what none of them explains.
pub(super) fn review(cluster: &Cluster<'_>, node: &Node<'_>, problems: &mut Vec<Problem>) {
    let is_active = node.role == Role::Active && cluster.active().is_some_and(|active| active.name == node.name);
    let mut review = Review {
        cluster,
        node,
        problems,
        is_active,
        outages: outages(cluster, node),
    };
    // Check in the order in which things depend on each other: the mount, the VIP, the units. A later check leaves out
    // what an outage that was already found explains.
    review.mount();
    match node.agent() {
        Some(agent) if is_active => {
            review.vip(agent);
            agent.units.iter().for_each(|unit| review.unit(agent, unit));
            review.active_agent(agent);
        }
        Some(agent) => review.standby_agent(agent),
        // A node has no use for its agent during a resync.
        None if review.outages.contains(&Outage::NoAgent) && node.status.copy.is_none() => review.missing_agent(),
        None => {}
    }
}

/// Returns true if this standby is not ready only because a unit has failed on it before, and the same unit has now
/// failed on the active node too.
pub(super) fn has_failed_there_too(cluster: &Cluster<'_>, node: &Node<'_>) -> bool {
    let (Some(active), Some(agent)) = (cluster.active(), node.agent()) else {
        return false;
    };
    let is_that_unit = |problem: Problem| is_about(&problem, Kind::UnitFailed, &agent.failed_unit);
    let is_only_reason = findings_of(agent) == Findings::NONE.with(Finding::FailedBefore);
    node.reachable && is_only_reason && active.problems().any(is_that_unit)
}

/// The check of one node, with the problems that were found for it so far.
struct Review<'a> {
    cluster: &'a Cluster<'a>,
    node: &'a Node<'a>,
    problems: &'a mut Vec<Problem>,
    is_active: bool,
    outages: Vec<Outage>,
}

impl Review<'_> {
    fn add(&mut self, problem: Problem) {
        self.problems.push(problem.on(self.node.name));
    }

    fn has_outage(&self) -> bool {
        self.problems
            .iter()
            .any(|problem| problem.severity == Severity::Critical)
    }

    /// Raises the first matching problem to `severity`. Returns false if there is none.
    fn escalate(&mut self, severity: Severity, matches: impl Fn(&Problem) -> bool) -> bool {
        let Some(problem) = self.problems.iter_mut().find(|problem| matches(problem)) else {
            return false;
        };
        problem.severity = problem.severity.max(severity);
        true
    }

    /// Returns the severity of a fault that stops the service. On a standby, such a fault only reduces redundancy.
    fn severity(&self) -> Severity {
        if self.is_active {
            Severity::Critical
        } else {
            Severity::Warning
        }
    }

    fn journal(&self, unit: &str) -> String {
        format!("`journalctl -u {unit}` on {}", self.node.name)
    }

    fn mount(&mut self) {
        let (name, status) = (self.node.name, &self.node.status);
        let is_missing = !status.mounted && matches!(self.node.role, Role::Active | Role::Standby | Role::CatchingUp);
        let is_failing = is_missing || (self.is_active && self.outages.contains(&Outage::ReadOnly));
        if !is_failing || self.escalate(self.severity(), |problem| problem.kind == Kind::MountFailed) {
            return;
        }
        let summary = if is_missing {
            format!("{} is not mounted on {name}", status.mount_path)
        } else {
            format!("{name} is active, but its file system does not serve")
        };
        let advice = format!("If this lasts for ten seconds, read {}.", self.journal("holdfast"));
        self.add(
            Problem::new(Kind::MountFailed, summary)
                .severity(self.severity())
                .advise(advice),
        );
    }

    fn missing_agent(&mut self) {
        let name = self.node.name;
        let effect = if self.is_active {
            "nothing holds the VIP or supervises the PBX"
        } else if self.node.never_serves() {
            "it does not probe the VIP"
        } else {
            "it cannot take over"
        };
        let summary = format!("vip-agent is not connected on {name}, so {effect}");
        let advice = format!("Run `systemctl start vip-agent` on {name}. If that fails, read its journal.");
        let since = self
            .node
            .problem(Kind::AgentDisconnected)
            .map_or(0, |reported| reported.since);
        self.add(
            Problem::new(Kind::AgentDisconnected, summary)
                .severity(self.severity())
                .advise(advice)
                .since(since),
        );
    }

    /// Reports an active node that phones cannot reach through the VIP.
    fn vip(&mut self, agent: &AgentReport) {
        let vip = &self.cluster.status.vip;
        let names_cause = |problem: &Problem| {
            problem.kind.topic() == Topic::Vip && !problem.kind.has(Mark::NoVipOutage) && problem.needs_action
        };
        self.escalate(Severity::Critical, |problem| problem.kind == Kind::VipLinkDown);
        if vip.is_empty() || !self.outages.iter().any(|outage| outage.is_of_vip()) || self.has_outage() {
            return;
        }
        // A reported problem that names the cause is better than the general problem below.
        if self.escalate(Severity::Critical, names_cause) {
            return;
        }
        if self.outages.contains(&Outage::VipNotHeld) {
            let summary = format!("{} is active but does not hold the VIP {vip}", self.node.name);
            let reasons = agent.not_eligible_because.join("; ");
            let state = if reasons.is_empty() { &agent.phase } else { &reasons };
            let advice = format!(
                "vip-agent reports: {state}. If this lasts, read {}.",
                self.journal("vip-agent")
            );
            self.add(Problem::new(Kind::VipNotHeld, summary).advise(advice));
        }
    }

    /// Reports a unit of the active node that is not healthy, unless that is intended or already explained.
    fn unit(&mut self, agent: &AgentReport, unit: &UnitStatus) {
        self.advise_on_upgrade(agent, unit);
        let is_stopped_by_order = self.cluster.is_stopped_on_purpose();
        if unit.state() == UnitState::Healthy || (is_stopped_by_order && is_down_or_stopping(unit)) {
            return;
        }
        let severity = if unit.non_critical {
            Severity::Warning
        } else {
            Severity::Critical
        };
        if let Some(cause) = self.cause_of(unit) {
            // A probe that was refused, or a state that cannot be read, does not show that the service is down.
            let is_doubtful = unit.state() == UnitState::Unhealthy
                && matches!(cause, Kind::UnitProbeRefused | Kind::UnitStateUnknown);
            if !is_doubtful {
                self.escalate(severity, |problem| is_about(problem, cause, &unit.name));
            }
            if cause == Kind::UnitFailed {
                self.problems
                    .retain(|problem| !is_about(problem, Kind::UnitRestarted, &unit.name));
            }
            return;
        }
        let is_in_transition = matches!(
            unit.state(),
            UnitState::Unknown | UnitState::Starting | UnitState::Stopping | UnitState::Held
        );
        let is_broken = matches!(unit.state(), UnitState::Failed | UnitState::Unhealthy);
        // Units wait for the VIP and for each other. Only the cause of the wait is reported, and not the waiting unit.
        let blocks_others = |other: &UnitStatus| {
            !other.non_critical && !matches!(other.state(), UnitState::Healthy | UnitState::Stopped)
        };
        let is_waiting = unit.state() == UnitState::Stopped && agent.units.iter().any(blocks_others);
        if !is_broken && (is_waiting || self.has_outage()) {
            return;
        }
        let kind = match unit.state() {
            UnitState::Failed => Kind::UnitFailed,
            UnitState::Unhealthy => Kind::UnitUnhealthy,
            _ => Kind::UnitNotRunning,
        };
        let problem = Problem::new(kind, self.describe(unit))
            .severity(severity)
            .about(&unit.name);
        self.add(if self.cluster.in_force(Key::Maintenance).is_some() {
            problem
                .advise("Maintenance is on, so Holdfast does nothing about it.")
                .needs_action(false)
        } else if is_in_transition {
            problem
                .advise("Wait. Holdfast steps in if this takes too long.")
                .needs_action(false)
        } else {
            problem.advise(format!("Read the unit's own log and {}.", self.journal("vip-agent")))
        });
    }

    /// Returns the kind of the reported problem that best explains why the unit is not healthy.
    fn cause_of(&self, unit: &UnitStatus) -> Option<Kind> {
        let mut causes: Vec<Kind> = Kind::with(Mark::ExplainsUnit).chain([Kind::UnitFailed]).collect();
        if unit.state() == UnitState::Unhealthy {
            causes.insert(0, Kind::UnitProbeRefused);
            causes.extend([Kind::UnitStateUnknown, Kind::UnitProbeSuspect]);
        }
        causes.into_iter().find(|cause| {
            self.problems
                .iter()
                .any(|problem| is_about(problem, *cause, &unit.name))
        })
    }

    /// Replaces the advice about a unit's unfinished upgrade with one that names the command for each possible version.
    fn advise_on_upgrade(&mut self, agent: &AgentReport, unit: &UnitStatus) {
        let is_unfinished = |problem: &&mut Problem| is_about(problem, Kind::UpgradeUnfinished, &unit.name);
        let versions = agent.versions.iter().filter(|version| version.unit == unit.name);
        let commands: Vec<String> = versions
            .map(|version| format!("`holdfast pbx accept {}` for {}", version.name, version.description))
            .collect();
        if !commands.is_empty()
            && let Some(problem) = self.problems.iter_mut().find(is_unfinished)
        {
            problem.advice = format!(
                "Let a running upgrade finish. Otherwise find out which version the data has, and run {}.",
                commands.join(", or ")
            );
        }
    }

    fn describe(&self, unit: &UnitStatus) -> String {
        let state = if unit.state() == UnitState::Failed { "has" } else { "is" };
        let separator = if unit.detail.is_empty() { "" } else { ": " };
        format!(
            "unit {} on {} {state} {}{separator}{}",
            unit.name, self.node.name, unit.state, unit.detail
        )
    }

    /// Reports that the active node's agent calls its node unfit to serve, unless another problem explains that.
    fn active_agent(&mut self, agent: &AgentReport) {
        let has_alarm = self.problems.iter().any(is_agent_alarm);
        if self.has_outage() || (!agent.gives_up && (agent.eligible || has_alarm)) {
            return;
        }
        let severity = if agent.gives_up {
            Severity::Critical
        } else {
            Severity::Warning
        };
        let summary = format!("{} is active but unfit to serve: {}", self.node.name, reasons(agent));
        let advice = format!("Fix the cause. {} has the details.", self.journal("vip-agent"));
        self.add(
            Problem::new(Kind::NodeNotReady, summary)
                .severity(severity)
                .advise(advice),
        );
    }

    /// Reports a standby that holds the VIP or runs a unit, or whose agent says that it may not become active.
    fn standby_agent(&mut self, agent: &AgentReport) {
        let (name, role) = (self.node.name, self.node.role);
        if !matches!(role, Role::Standby | Role::CatchingUp | Role::Candidate | Role::Halted) {
            return;
        }
        if agent.vip_held {
            self.add(Problem::new(
                Kind::VipStray,
                format!("{name} holds the VIP but is not active"),
            ));
        }
        for unit in agent.units.iter().filter(|unit| !is_down_or_stopping(unit)) {
            let summary = format!("{}, although this node is not active", self.describe(unit));
            self.add(Problem::new(Kind::UnitStray, summary).about(&unit.name));
        }
        // A node with priority 0 never runs the PBX, so it need not be able to.
        if self.node.never_serves() {
            return self.problems.retain(|problem| !problem.kind.has(Mark::OfServer));
        }
        if agent.eligible || self.problems.iter().any(is_agent_alarm) || has_failed_there_too(self.cluster, self.node) {
            return;
        }
        let summary = format!("{name} may not become active: {}", reasons(agent));
        let advice = if findings_of(agent).contains(Finding::FailedBefore) {
            "It still replicates and votes. Fix the cause, then run `holdfast clear`."
        } else {
            "It still replicates and votes. It is ready again when the cause is fixed."
        };
        self.add(Problem::new(Kind::NodeNotReady, summary).advise(advice));
    }
}

/// Returns true if the unit is stopped or being stopped, or if its state is unknown.
fn is_down_or_stopping(unit: &UnitStatus) -> bool {
    matches!(
        unit.state(),
        UnitState::Unknown | UnitState::Stopped | UnitState::Stopping
    )
}

/// Returns true if the problem has this kind and concerns the unit with this name.
fn is_about(problem: &Problem, kind: Kind, unit: &str) -> bool {
    problem.kind == kind && problem.subject == unit
}

/// Returns true if the problem could be the reason why the agent calls its node unfit to serve.
fn is_agent_alarm(problem: &Problem) -> bool {
    problem.needs_action
        && !problem.kind.has(Mark::NoObjection)
        && matches!(problem.kind.topic(), Topic::Vip | Topic::Pbx)
}

fn reasons(agent: &AgentReport) -> String {
    match agent.not_eligible_because.as_slice() {
        [] => "vip-agent gives no reason".to_owned(),
        reasons => reasons.join("; "),
    }
}
