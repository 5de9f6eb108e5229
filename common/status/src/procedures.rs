//! The procedures that run or are unfinished, such as a migration. Each node publishes its own in the register.

use holdfast_proto::control::Orders;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use crate::compat::procedures::key;
use crate::keys::Key;
use crate::view::{Cluster, Node};
use crate::{Kind, Problem, Severity};

/// A procedure may restart its own node, which then does not answer for a moment.
const RESTART_WITHIN_MS: u64 = 20_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// It is 0 for a procedure that release 0.3.0 has begun.
    #[doc(hidden)]
    pub id: u64,
    /// The command, without the program's name.
    pub command: String,
    pub step: String,
    pub number: usize,
    pub total: usize,
    pub is_undoing: bool,
    /// It has passed its point of no return.
    pub is_committed: bool,
    /// It keeps the PBX down.
    pub is_down: bool,
    /// When the PBX was told to stop, or else when the daemon first saw `is_down`. The daemon keeps it until the PBX has
    /// started.
    pub down_since_unix_ms: u64,
    /// Its present step interrupts calls.
    pub interrupts: bool,
    /// The nodes that it has taken out of service, by their position in the configuration.
    pub absent: Vec<usize>,
    /// It changes the configuration, which the nodes put into effect one by one.
    pub reconfigures: bool,
    /// The keys of the orders that it has given and will end.
    pub orders: Vec<String>,
    /// Why the last attempt has left work undone.
    pub failure: Option<String>,
}

impl Progress {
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
    #[doc(hidden)]
    pub fn holds_role(&self) -> bool {
        self.is_down && self.failure.is_none()
    }

    pub fn position(&self) -> String {
        let verb = if self.is_undoing { "undoing" } else { "at" };
        format!("{verb} step {} of {} ({})", self.number, self.total, self.step)
    }
}

const AGENT_PREFIX: &str = "holdfast-procedure (";

/// Returns the `user-agent` with which a procedure makes its requests, so that the history can name it.
#[doc(hidden)]
pub fn user_agent(command: &str) -> String {
    format!("{AGENT_PREFIX}{command})")
}

/// Returns the command that was given to [`user_agent`].
#[doc(hidden)]
pub fn procedure_in(user_agent: &str) -> Option<&str> {
    Some(user_agent.strip_prefix(AGENT_PREFIX)?.rsplit_once(')')?.0)
}

pub fn of_node(given: &Orders, node: &str) -> Vec<Progress> {
    let published = Key::Procedures(node).in_force(given);
    published.map_or_else(Vec::new, |it| serde_json::from_str(&it.value).unwrap_or_default())
}

impl<'a> Cluster<'a> {
    pub fn procedures(&self) -> impl Iterator<Item = (&Node<'a>, Progress)> {
        let members = self.nodes.iter().filter(|node| !node.removed);
        members.flat_map(|node| of_node(&self.orders, node.name).into_iter().map(move |it| (node, it)))
    }

    pub(crate) fn is_lost(&self, node: &Node<'_>) -> bool {
        let now = self.asked().map_or(u64::MAX, |asked| asked.status.unix_ms);
        !node.reachable && now.saturating_sub(node.last_heard_unix_ms) > RESTART_WITHIN_MS
    }

    /// Returns true if a procedure has given this order and is able to end it.
    pub(crate) fn is_held_by_procedure(&self, key: Key<'_>) -> bool {
        let key = &key.to_string();
        self.procedures()
            .any(|(node, progress)| !self.is_lost(node) && progress.orders.iter().any(|held| held == key))
    }

    /// Returns true if the marker of a restore keeps the PBX stopped.
    #[doc(hidden)]
    pub fn is_restoring(&self) -> bool {
        (self.active()).is_some_and(|node| node.notices().any(|it| it.id == Kind::RestoreUnfinished))
    }

    /// Returns true if an order or a restore keeps the PBX stopped, and a problem of its own says so.
    pub(crate) fn is_stopped_on_purpose(&self) -> bool {
        self.in_force(Key::Stop).is_some() || (self.is_restoring() && self.procedures().any(|(_, it)| it.is_down))
    }

    /// Returns true if the node that serves has no units. Without a report of its agent, that may be unknown.
    pub(crate) fn has_no_pbx(&self) -> bool {
        let agent = self.active().and_then(Node::agent);
        !self.status.needs_agent || agent.is_some_and(|agent| agent.units.is_empty())
    }
}

pub(crate) fn problems(cluster: &Cluster<'_>) -> Vec<Problem> {
    let problem = |(node, progress): (&Node<'_>, Progress)| {
        let (name, command, position) = (node.name, &progress.command, progress.position());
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
                unfinished("that node does not answer").advice(format!("It goes on when {name} is back."))
            }
            Some(why) => unfinished(why).advice(format!(
                "Fix the cause. {name} keeps trying, and `holdfast procedure continue` there tries now.{abort}"
            )),
            None => Problem::new(
                Kind::ProcedureRunning,
                format!("`holdfast {command}` on {name} is {position}"),
            )
            .advice(format!(
                "Wait. `holdfast procedure continue` on {name} follows it.{abort}"
            )),
        };
        // If the cluster has the PBX's units, their own problems tell whether it serves.
        let is_outage = progress.is_down && (cluster.is_stopped_on_purpose() || cluster.has_no_pbx());
        let severity = if is_outage {
            Severity::Critical
        } else {
            problem.severity
        };
        problem.severity(severity).on(name).about(command)
    };
    cluster.procedures().map(problem).collect()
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
