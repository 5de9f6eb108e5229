//! Distinguishes the problems that a drill or a procedure causes on purpose from faults that occur meanwhile.
//!
//! A drill rehearses a failover by cutting the active node off. A procedure is a command of several recorded steps,
//! such as `holdfast migrate`.
//!
//! A planned problem still counts for the verdict, but needs no action. Its event has the severity `info` for the first
//! hour. No problem counts as planned by a procedure that has failed, or whose node has stopped answering.

use crate::catalog::{Kind, Mark, Problem};

use crate::status::keys::Key;
use crate::status::view::Cluster;

/// A drill or a procedure that is running as it should.
struct PlannedWork<'a> {
    command: String,
    /// The nodes that the work has taken out of service.
    absent: Vec<&'a str>,
    /// True if the work moves the PBX or keeps it down.
    interrupts: bool,
    /// The node that a drill has cut off.
    isolated: Option<&'a str>,
}

/// Marks the problems that running drills and procedures cause as planned. It removes those that only reflect a change
/// of the configuration in progress.
pub(crate) fn review(cluster: &Cluster<'_>, problems: &mut Vec<Problem>) {
    let mut running = Vec::new();
    for (node, progress) in cluster.procedures() {
        if progress.failure.is_some() || cluster.is_lost(node) {
            continue;
        }
        if progress.reconfigures {
            // A problem that lasts until its node is restarted is expected while the PBX is down, or while the
            // procedure keeps that node drained. A node stays drained until it has had its turn.
            let awaits_restart = |problem: &Problem| {
                let mut keys = progress.orders.iter().filter_map(|key| Key::parse(key));
                progress.is_down || keys.any(|key| matches!(key, Key::Drain(node) if problem.is_on(node)))
            };
            problems.retain(|problem| {
                !(problem.kind.has(Mark::OfChange) || (problem.kind.has(Mark::OfCutOver) && awaits_restart(problem)))
            });
        }
        running.push(PlannedWork {
            absent: progress
                .absent
                .iter()
                .filter_map(|index| Some(cluster.nodes.get(*index)?.name))
                .chain(progress.is_leaving().then_some(node.name))
                .collect(),
            interrupts: progress.is_down || progress.interrupts,
            isolated: None,
            command: progress.command,
        });
    }
    for node in cluster.answering() {
        if cluster.in_force(Key::Drilled(node.name)).is_some() {
            running.push(PlannedWork {
                command: "drill".to_owned(),
                absent: vec![node.name],
                interrupts: true,
                isolated: Some(node.name),
            });
        }
    }
    for problem in problems {
        if problem.kind == Kind::ProcedureRunning {
            problem.is_planned = true;
        } else if let Some(work) = running.iter().find(|work| work.causes(cluster, problem)) {
            work.mark_as_planned(problem);
        }
    }
}

impl PlannedWork<'_> {
    /// Returns true if this work is expected to cause the problem.
    fn causes(&self, cluster: &Cluster<'_>, problem: &Problem) -> bool {
        // The standbys notice the isolation too, until one of them leads.
        let is_affected =
            |isolated: &str| problem.is_on(isolated) || cluster.leader().is_none_or(|leader| leader.name == isolated);
        (problem.kind.has(Mark::Absence) && self.absent.iter().any(|node| problem.is_on(node)))
            || (problem.kind.has(Mark::Takeover) && self.interrupts)
            || (problem.kind.has(Mark::Isolation) && self.isolated.is_some_and(is_affected))
    }

    /// Marks the problem as planned, and replaces its advice.
    fn mark_as_planned(&self, problem: &mut Problem) {
        // The isolated node cannot distinguish a drill from disks that do not answer, so its own summary would blame
        // those.
        if let Some(node) = self.isolated.filter(|_| problem.kind == Kind::PbxHeld) {
            problem.summary = format!("{node} is cut off by a drill, so its writes wait");
        }
        problem.advice = format!("`holdfast {}` causes this on purpose. Wait.", self.command);
        problem.is_planned = true;
        problem.needs_action = false;
    }
}
