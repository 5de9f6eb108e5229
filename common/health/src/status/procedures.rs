//! Reports the procedures that are running or unfinished.
//!
//! A procedure is a command of several recorded steps, such as `holdfast migrate`, which can be resumed or undone after
//! an interruption. Each node publishes the progress of its own procedures in the register, the key-value store that
//! the nodes share.

use holdfast_proto::control::Orders;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::catalog::{Kind, Problem, Severity};
use crate::status::keys::Key;
use crate::status::view::{Cluster, Node};

/// A procedure may restart its own node, so that node counts as lost only after it has been silent for this long.
const RESTART_WITHIN_MS: u64 = 20_000;
/// A node that leaves its cluster is silent until its PBX has started, and only then takes the other servers out.
const LEAVE_WITHIN_MS: u64 = 300_000;

/// How far one procedure has come, and what it currently does to the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// The procedure's id. It is 0 for a procedure that release 0.3.0 has begun.
    pub id: u64,
    /// The command, without the program's name.
    pub command: String,
    /// The current step, which is step `number` of `total`.
    pub step: String,
    pub number: usize,
    pub total: usize,
    pub is_undoing: bool,
    /// True if the procedure has passed its point of no return.
    pub is_committed: bool,
    /// True while the procedure keeps the PBX down.
    pub is_down: bool,
    /// When the PBX was told to stop, or else when the daemon first saw `is_down`. The daemon keeps it until the PBX
    /// has started.
    pub down_since_unix_ms: u64,
    /// True if the current step interrupts calls.
    pub interrupts: bool,
    /// The nodes that the procedure has taken out of service, by their position in the configuration.
    pub absent: Vec<usize>,
    /// True if the procedure changes the configuration, which the nodes put into effect one by one.
    pub reconfigures: bool,
    /// The keys of the orders, such as a stop or a drain, that the procedure has given and will end.
    pub orders: Vec<String>,
    /// Why the last attempt has left work undone.
    pub failure: Option<String>,
}

impl Progress {
    /// Returns true once `holdfast leave` has drained the standbys, which it does just before it stops its node.
    pub(crate) fn is_leaving(&self) -> bool {
        let is_drain = |key: &String| matches!(Key::parse(key), Some(Key::Drain(_)));
        self.command == "leave" && self.failure.is_none() && self.orders.iter().any(is_drain)
    }

    /// Reads the progress from a procedure's file.
    pub fn of_record(bytes: &[u8]) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Record {
            progress: Progress,
        }
        serde_json::from_slice::<Record>(bytes).map(|record| record.progress)
    }

    /// Returns true while an operator's switchover or drain must wait. Every action has a deadline, so a procedure that
    /// has not failed is making progress.
    pub fn holds_role(&self) -> bool {
        self.is_down && self.failure.is_none()
    }

    /// Returns a phrase such as "at step 2 of 5 (STEP)".
    pub fn position(&self) -> String {
        let verb = if self.is_undoing { "undoing" } else { "at" };
        format!("{verb} step {} of {} ({})", self.number, self.total, self.step)
    }
}

const AGENT_PREFIX: &str = "holdfast-procedure (";

/// Returns the `user-agent` header with which a procedure makes its requests, so that the event history can name it.
pub fn user_agent(command: &str) -> String {
    format!("{AGENT_PREFIX}{command})")
}

/// Returns the command that was given to [`user_agent`].
pub fn procedure_in(user_agent: &str) -> Option<&str> {
    Some(user_agent.strip_prefix(AGENT_PREFIX)?.rsplit_once(')')?.0)
}

/// Returns the procedures that this node has published.
pub fn of_node(given: &Orders, node: &str) -> Vec<Progress> {
    Key::Procedures(node).parsed(given).unwrap_or_default()
}

impl<'a> Cluster<'a> {
    /// Returns the procedures of all nodes that have not been removed, each with its node.
    pub fn procedures(&self) -> impl Iterator<Item = (&Node<'a>, Progress)> {
        let members = self.nodes.iter().filter(|node| !node.removed);
        members.flat_map(|node| {
            of_node(&self.orders, node.name)
                .into_iter()
                .map(move |progress| (node, progress))
        })
    }

    /// Returns true if the node has been silent for longer than its procedure explains.
    pub(crate) fn is_lost(&self, node: &Node<'_>) -> bool {
        let now = self.asked().map_or(u64::MAX, |asked| asked.status.unix_ms);
        let limit_ms = match of_node(&self.orders, node.name).iter().any(Progress::is_leaving) {
            true => LEAVE_WITHIN_MS,
            false => RESTART_WITHIN_MS,
        };
        !node.reachable && now.saturating_sub(node.last_heard_unix_ms) > limit_ms
    }

    /// Returns true if a procedure has given this order and is able to end it.
    pub(crate) fn is_held_by_procedure(&self, key: Key<'_>) -> bool {
        let key = &key.to_string();
        self.procedures()
            .any(|(node, progress)| !self.is_lost(node) && progress.orders.iter().any(|held| held == key))
    }

    /// Returns true if the active node reports an unfinished restore, which keeps the PBX stopped.
    pub fn is_restoring(&self) -> bool {
        (self.active()).is_some_and(|node| node.problem(Kind::RestoreUnfinished).is_some())
    }

    /// Returns true if an order or a restore keeps the PBX stopped. The order or the procedure is then reported as a
    /// problem, so the stopped units need not be.
    pub(crate) fn is_stopped_on_purpose(&self) -> bool {
        self.in_force(Key::Stop).is_some()
            || (self.is_restoring() && self.procedures().any(|(_, progress)| progress.is_down))
    }

    /// Returns true if the cluster is known to have no units. It returns false if the cluster needs vip-agent and the
    /// active node has no report from it.
    pub(crate) fn has_no_pbx(&self) -> bool {
        let agent = self.active().and_then(Node::agent);
        !self.status.needs_agent || agent.is_some_and(|agent| agent.units.is_empty())
    }
}

/// Returns a problem for each procedure that is running or unfinished.
pub(crate) fn problems(cluster: &Cluster<'_>) -> Vec<Problem> {
    cluster
        .procedures()
        .map(|(node, progress)| procedure_problem(cluster, node, &progress))
        .collect()
}

/// Describes one procedure. The problem is critical while the procedure keeps the PBX down.
fn procedure_problem(cluster: &Cluster<'_>, node: &Node<'_>, progress: &Progress) -> Problem {
    let name = node.name;
    let command = &progress.command;
    let position = progress.position();
    let abort = match (progress.is_committed, progress.is_down) {
        _ if progress.is_undoing => "",
        (false, _) => " `holdfast procedure abort` there undoes it.",
        (true, false) => " `holdfast procedure abort` there gives up the rest.",
        (true, true) => " It can no longer be undone.",
    };
    let unfinished = |why: &str| {
        let summary = format!("`holdfast {command}` on {name} is unfinished, {position}: {why}");
        Problem::new(Kind::ProcedureUnfinished, summary)
    };
    let problem = match &progress.failure {
        _ if cluster.is_lost(node) => {
            unfinished("that node does not answer").advise(format!("It goes on when {name} is back."))
        }
        Some(why) => unfinished(why).advise(format!(
            "Fix the cause. {name} keeps trying, and `holdfast procedure continue` there tries now.{abort}"
        )),
        None => Problem::new(
            Kind::ProcedureRunning,
            format!("`holdfast {command}` on {name} is {position}"),
        )
        .advise(format!(
            "Wait. `holdfast procedure continue` on {name} follows it.{abort}"
        )),
    };
    // Unless the PBX is stopped on purpose or has no units, the problems of its units show whether it serves.
    let is_outage = progress.is_down && (cluster.is_stopped_on_purpose() || cluster.has_no_pbx());
    let severity = if is_outage {
        Severity::Critical
    } else {
        problem.severity
    };
    problem.severity(severity).on(name).about(command)
}

pub(crate) fn json(cluster: &Cluster<'_>) -> Value {
    let entry = |(node, progress): (&Node<'_>, Progress)| {
        json!({
            "command": progress.command,
            "node": node.name,
            "step": progress.step,
            "step_number": progress.number,
            "steps": progress.total,
            "undoing": progress.is_undoing,
            "error": progress.failure,
        })
    };
    cluster.procedures().map(entry).collect()
}
