//! Reports the states that an operator has set: a stopped PBX, maintenance, a drained node and a waiting command.
//!
//! The first three are problems and count for the verdict. Each is shown with the command that ends it.

use crate::catalog::{Kind, Mark, Problem};
use holdfast_proto::control::Order;
use serde_json::{Value, json};

use super::view::Cluster;
use crate::status::keys::Key;
use crate::status::orders;

impl Cluster<'_> {
    /// Returns the order with this key, if it is switched on.
    pub fn order(&self, key: &str) -> Option<&Order> {
        self.orders.by_key.get(key).filter(|order| order.on)
    }

    /// Works like `order`, with a typed key.
    pub fn in_force(&self, key: Key<'_>) -> Option<&Order> {
        key.in_force(&self.orders)
    }

    /// Returns the command that waits for an idle PBX. The command ends with the node on which it runs, so it does not
    /// count while that node is unreachable.
    pub fn waiting(&self) -> Option<&Order> {
        let is_up = |order: &&Order| self.nodes.iter().any(|node| node.name == order.node && node.reachable);
        orders::waiting(&self.orders).filter(is_up)
    }

    fn drained(&self) -> impl Iterator<Item = (&str, &Order)> {
        let nodes = self.nodes.iter();
        nodes.filter_map(|node| Some((node.name, self.in_force(Key::Drain(node.name))?)))
    }
}

/// Returns true if the problem is a state that an operator has set.
pub fn is_intended(problem: &Problem) -> bool {
    problem.kind.has(Mark::Intended)
}

pub(super) fn problems(cluster: &Cluster<'_>) -> Vec<Problem> {
    let problem = |kind, order: &Order, what: &str, command: &str| {
        let advice = format!("This was set on {}. End it with `holdfast {command}`.", order.node);
        Problem::new(kind, what).advise(advice).since(order.unix_ms)
    };
    let mut problems = Vec::new();
    // A stop or a drain that a procedure has given is left out, because the procedure is reported itself.
    if let Some(order) = cluster.in_force(Key::Stop)
        && !cluster.is_held_by_procedure(Key::Stop)
    {
        let what = "the PBX is kept stopped";
        problems.push(problem(Kind::PbxStopped, order, what, "pbx start"));
    }
    if let Some(order) = cluster.in_force(Key::Maintenance) {
        let what = "maintenance is on: a PBX that fails is neither restarted nor moved";
        problems.push(problem(Kind::MaintenanceOn, order, what, "maintenance off"));
    }
    for (node, order) in cluster.drained() {
        if cluster.is_held_by_procedure(Key::Drain(node)) {
            continue;
        }
        let what = format!("{node} is drained");
        let command = format!("node undrain {node}");
        problems.push(problem(Kind::NodeDrained, order, &what, &command).on(node));
    }
    problems
}

/// Returns the value of `intended` in the JSON output.
pub fn json(cluster: &Cluster<'_>) -> Value {
    json!({
        "pbx_stopped": cluster.in_force(Key::Stop).is_some() || cluster.is_restoring(),
        "maintenance": cluster.in_force(Key::Maintenance).is_some(),
        "waiting": cluster.waiting().map(|order| json!({
            "command": order.value,
            "node": order.node,
            "since_unix_ms": order.unix_ms,
        })),
        "drained": cluster.drained().map(|(node, _)| node).collect::<Vec<_>>(),
    })
}
