//! Checks `[cluster]`, its three nodes, and which of them this machine is.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use crate::check::is_word;
use crate::document::Document;
use crate::{Cluster, Node, Priorities, defaults, network, priority, raw};

const FAILBACK_AFTER_S: u64 = 600;

/// Checks `[cluster]`. The result always has three nodes. After an error, some of them may be placeholders.
pub(crate) fn check(document: &Document, raw: Option<raw::Cluster>) -> Cluster {
    let raw = document.present("cluster", raw, "a table [cluster] with the keys name, id and nodes");
    let raw = raw.unwrap_or_else(|| {
        document.ignore("cluster");
        raw::Cluster::default()
    });
    let what = "1 to 64 letters, digits, dots, dashes or underscores, such as \"pbx\"";
    let name = document.required("cluster.name", raw.name, what, |name| {
        is_word(name, 64, |c| c.is_ascii_alphanumeric() || "._-".contains(c)).then(|| name.to_owned())
    });
    let what = "the id that `holdfast init` wrote, such as \"92f06b08e304a688\"";
    let id = document.required("cluster.id", raw.id, what, |id| {
        is_word(id, 64, |c| c.is_ascii_alphanumeric() || c == '-').then(|| id.to_owned())
    });
    if raw.nodes.len() != 3 {
        let got = format!("{} nodes", raw.nodes.len());
        document.reject("cluster.nodes", "exactly three nodes", got);
    }
    let mut nodes: Vec<Node> = Vec::new();
    for (index, raw) in raw.nodes.into_iter().take(3).enumerate() {
        let node = node(document, index, raw);
        distinct(document, index, &node, &nodes);
        nodes.push(node);
    }
    nodes.resize(3, Node::new("", Ipv4Addr::UNSPECIFIED.into()));
    let removed = nodes.iter().filter(|node| node.removed).count();
    if removed > 1 {
        let what = "at most one removed node, because a quorum needs two nodes";
        document.reject("cluster.nodes", what, format!("{removed} removed nodes"));
    }
    Cluster {
        name: name.unwrap_or_default(),
        id: id.unwrap_or_default(),
        revision: document
            .number("cluster.revision", raw.revision, 0, 0..=u32::MAX)
            .into(),
        nodes,
    }
}

fn node(document: &Document, index: usize, raw: raw::Node) -> Node {
    let key = |name: &str| format!("cluster.nodes[{index}].{name}");
    let what = "1 to 32 lower-case letters, digits or dashes, such as \"n1\"";
    let name = document.required(&key("name"), raw.name, what, |name| {
        is_word(name, 32, |c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-').then(|| name.to_owned())
    });
    let what = "the static IP address of the machine, such as \"10.0.0.131\"";
    let address = document.required(&key("address"), raw.address, what, |text| {
        text.parse::<IpAddr>()
            .ok()
            .filter(|address| network::can_be_bound(*address))
    });
    let port = |name, value, default| document.number(&key(name), value, default, 1..=u16::MAX);
    let replication_port = port("replication_port", raw.replication_port, defaults::REPLICATION_PORT);
    let control_port = port("control_port", raw.control_port, defaults::CONTROL_PORT);
    if replication_port == control_port {
        let got = format!("{control_port} for both replication and control");
        document.reject(&key("control_port"), "two different ports", got);
    }
    Node {
        name: name.unwrap_or_default(),
        address: address.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
        replication_port,
        control_port,
        removed: raw.removed.unwrap_or(false),
    }
}

fn distinct(document: &Document, index: usize, node: &Node, earlier: &[Node]) {
    let report = |name: &str, what: &str, got: String| {
        document.reject(&format!("cluster.nodes[{index}].{name}"), what, got);
    };
    if !node.name.is_empty() && earlier.iter().any(|other| other.name == node.name) {
        report("name", "three different names", format!("{:?} twice", node.name));
    }
    let has_address = |node: &Node| !node.address.is_unspecified();
    let mut comparable = earlier.iter().filter(|other| has_address(other) && has_address(node));
    if let Some(other) = comparable.clone().find(|other| other.address == node.address) {
        let got = format!("{} for both {} and {}", node.address, other.name, node.name);
        report("address", "three different addresses", got);
    }
    if let Some(other) = comparable
        .next()
        .filter(|other| other.address.is_ipv4() != node.address.is_ipv4())
    {
        let got = format!(
            "{} and {}, which are of different families",
            other.address, node.address
        );
        report("address", "all three IPv4 or all three IPv6", got);
    }
}

/// Returns the index of this machine in `cluster.nodes`.
pub(crate) fn this(document: &Document, node: Option<String>, cluster: &Cluster) -> usize {
    let names: Vec<&str> = cluster.nodes.iter().map(|node| node.name.as_str()).collect();
    if names.contains(&"") && !names.contains(&node.as_deref().unwrap_or("?")) {
        // `node` may refer to a node whose invalid name has already been reported, so a second error is suppressed.
        document.ignore("node");
    }
    let what = format!("the name of this machine, which is one of {}", names.join(", "));
    let position = document.required("node", node, &what, |node| names.iter().position(|name| *name == node));
    if let Some(node) = position.map(|index| &cluster.nodes[index]).filter(|node| node.removed) {
        let name = &node.name;
        let advice = format!("run `holdfast node replace {name}` on another node, and follow its instructions");
        document.report(document.wrong("node", format!("{name} was removed from the cluster"), advice));
    }
    position.unwrap_or(0)
}

pub(crate) fn priorities(document: &Document, raw: &raw::Cluster) -> Priorities {
    let mut of_nodes = [priority::DEFAULT; 3];
    for (index, node) in raw.nodes.iter().take(3).enumerate() {
        let key = format!("cluster.nodes[{index}].priority");
        let priority = document.number(&key, node.priority, priority::DEFAULT, 0..=1000);
        if priority == 0 && of_nodes.contains(&0) {
            let what = "at most one node with priority 0, because a failover needs two that can serve";
            document.reject(&key, what, "another one");
        }
        of_nodes[index] = priority;
    }
    let after_s = document.number(
        "cluster.failback_after_s",
        raw.failback_after_s,
        FAILBACK_AFTER_S,
        1..=604_800,
    );
    Priorities {
        of_nodes,
        // At a lower rate, one large message would hold the heartbeats back for longer than an election timeout.
        remote_mbit_s: raw
            .remote_mbit_s
            .map(|it| document.number("cluster.remote_mbit_s", Some(it), 10, 10..=10_000)),
        failback_after: (raw.failback == Some(true)).then(|| Duration::from_secs(after_s)),
    }
}
