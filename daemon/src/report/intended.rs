//! The states that an operator has asked for. They are not faults, and each is shown with the command that ends it.

use holdfast_proto::control::Order;
use serde_json::{Value, json};

use super::view::Cluster;
use crate::clock::Clock;
use crate::orders;

impl Cluster<'_> {
    pub fn order(&self, key: &str) -> Option<&Order> {
        orders::in_force(&self.orders, key)
    }

    fn drained(&self) -> impl Iterator<Item = (&str, &Order)> {
        let nodes = self.nodes.iter();
        nodes.filter_map(|node| Some((node.name, self.order(&orders::drain(node.name))?)))
    }
}

pub fn text(cluster: &Cluster<'_>, clock: &Clock) -> String {
    let entry = |order: &Order, what: &str, command: &str| {
        let since = clock.at(order.unix_ms);
        format!(
            "  * {what} (since {since}, entered on {})\n    End it with `holdfast {command}`.\n",
            order.node
        )
    };
    let stopped = cluster
        .order(orders::STOP)
        .map(|order| entry(order, "The PBX is kept stopped", "pbx start"));
    let maintenance = cluster.order(orders::MAINTENANCE).map(|order| {
        entry(
            order,
            "Maintenance is on: the PBX is neither restarted nor moved",
            "maintenance off",
        )
    });
    let drained = cluster
        .drained()
        .map(|(node, order)| entry(order, &format!("{node} is drained"), &format!("node undrain {node}")));
    let entries: String = stopped.into_iter().chain(maintenance).chain(drained).collect();
    if entries.is_empty() {
        return entries;
    }
    format!("Set by an operator\n{entries}")
}

pub fn json(cluster: &Cluster<'_>) -> Value {
    json!({
        "pbx_stopped": cluster.order(orders::STOP).is_some(),
        "maintenance": cluster.order(orders::MAINTENANCE).is_some(),
        "drained": cluster.drained().map(|(node, _)| node).collect::<Vec<_>>(),
    })
}
