//! Finds the problems of the cluster as a whole: missing nodes, no quorum, and no active node or more than one.

use holdfast_proto::control::Role;

use super::network::Links;
use super::view::{Cluster, Node};
use crate::catalog::{Kind, Problem};
use crate::status::words;

pub(super) fn problems(cluster: &Cluster<'_>, links: &Links<'_>) -> Vec<Problem> {
    let removed = cluster.nodes.iter().filter(|node| node.removed && !node.reachable);
    let mut problems: Vec<Problem> = removed.map(removed_node).collect();
    // After `holdfast recover --alone`, the operator has given the other nodes up, and must not be told to start them.
    let is_alone = cluster.nodes.iter().any(|node| node.reachable && node.status.alone);
    let is_down = |node: &&Node<'_>| !node.removed && !links.is_up(node) && !is_alone;
    let down: Vec<&Node<'_>> = cluster.nodes.iter().filter(is_down).collect();
    let up = cluster.nodes.iter().filter(|node| links.is_up(node)).count();
    // An unfinished setup or a missing quorum explains the missing nodes and the missing active node, so either is
    // reported instead of those.
    if let Some(waiting) = setup_waiting(cluster, &down) {
        problems.push(waiting);
        return problems;
    }
    // A node that serves holds the lease, so it has a quorum whatever its status queries say.
    let is_serving = cluster.active().is_some_and(|active| active.status.writable);
    if up < 2 && !is_alone && !is_serving {
        problems.push(no_quorum(cluster, &down));
        return problems;
    }
    problems.extend(down.iter().map(|node| unreachable(cluster, node)));
    problems.extend(no_active_node(cluster, links));
    problems.extend(conflicting_claims(cluster));
    problems
}

/// Reports a cluster that is being set up and waits for its nodes. It has no data yet, so its missing nodes are no
/// outage.
fn setup_waiting(cluster: &Cluster<'_>, down: &[&Node<'_>]) -> Option<Problem> {
    let is_new = |node: &Node<'_>| node.status.sequenced == 0 && node.status.history == 0;
    let is_setup_running = cluster.procedures().any(|(_, progress)| progress.command == "setup");
    (is_setup_running && !down.is_empty() && cluster.nodes.iter().all(is_new)).then(|| {
        let names: Vec<&str> = down.iter().map(|node| node.name).collect();
        let names = words::list(&names);
        Problem::new(Kind::SetupWaiting, format!("the cluster waits for {names} to join"))
    })
}

/// Reports that the node that was asked reaches no second node, or that it was replaced, if that is the reason.
fn no_quorum(cluster: &Cluster<'_>, down: &[&Node<'_>]) -> Problem {
    let asked = &cluster.status.asked;
    if let Some(replaced) = cluster.asked().and_then(|node| node.problem(Kind::NodeReplaced)) {
        return Problem::new(Kind::NodeReplaced, replaced.summary)
            .on(asked)
            .since(replaced.since);
    }
    let names: Vec<&str> = down.iter().map(|node| node.name).collect();
    let summary = format!("{asked} has no quorum: it cannot reach {}", words::list(&names));
    let mut advice = format!("{asked} cannot serve until it reaches a second node. Start one, or fix the network.");
    if down.len() > 1 {
        advice += &format!(
            " If only {asked} is disconnected, run `holdfast status` on another node. If both are lost, see `holdfast recover --help`."
        );
    }
    let since = down.iter().map(|node| node.last_heard_unix_ms).max().unwrap_or(0);
    Problem::new(Kind::NoQuorum, summary)
        .advise(advice)
        .on(asked)
        .since(since)
}

fn removed_node(node: &Node<'_>) -> Problem {
    let name = node.name;
    let summary = format!("{name} was removed from the cluster, so both remaining nodes are required");
    let advice = format!("Add a machine in its place with `holdfast node replace {name} --ca DIR`.");
    Problem::new(Kind::NodeRemoved, summary).advise(advice).on(name)
}

fn unreachable(cluster: &Cluster<'_>, node: &Node<'_>) -> Problem {
    let (name, address) = (node.name, node.address);
    let history = match node.last_heard_unix_ms {
        0 => "it has not answered since this daemon started".to_owned(),
        _ => format!("last known role: {}", words::role(node.last_role())),
    };
    let mut advice = format!(
        "Check the power and the network of {name} ({address}), and run `systemctl start holdfast` there. It catches up \
         automatically. If it is dead, run `holdfast node replace {name} --ca DIR`."
    );
    if cluster.active().is_some() {
        advice += " Meanwhile, do not stop either of the other nodes.";
    }
    Problem::new(Kind::NodeUnreachable, format!("{name} is unreachable ({history})"))
        .advise(advice)
        .on(name)
        .since(node.last_heard_unix_ms)
}

/// Reports that no node is active, with the reason if only one node has the data.
fn no_active_node(cluster: &Cluster<'_>, links: &Links<'_>) -> Option<Problem> {
    // These roles have critical problems of their own, which say more.
    let is_in_transition = |node: &Node<'_>| matches!(node.role, Role::Promoting | Role::Suspended);
    // A leader that runs but does not answer status queries may well be active.
    let is_leader_running = cluster
        .leader()
        .is_some_and(|leader| !leader.reachable && links.is_up(leader));
    if cluster.active().is_some() || cluster.nodes.iter().any(is_in_transition) || is_leader_running {
        return None;
    }
    Some(if let Some((source, target)) = cluster.being_copied() {
        let summary = format!("no node is active: only {source} has all the data, and {target} is resyncing from it");
        let advice = format!(
            "Start the third node if its store still exists. Otherwise {source} becomes active after the resync, unless \
             {target} has a new disk: then follow \"Two nodes are lost\" in docs/troubleshooting.md."
        );
        Problem::new(Kind::SingleReplica, summary).advise(advice)
    } else if let Some((last, others)) = cluster.last_with_data() {
        let summary = format!("only {last} has the data: the stores of {others} are empty or partly resynced");
        let advice = format!(
            "No node becomes active until two have the data. Bring one of the old stores back if you can. Otherwise follow \
             \"Two nodes are lost\" in docs/troubleshooting.md, on {last}."
        );
        Problem::new(Kind::SingleReplica, summary).advise(advice)
    } else {
        Problem::new(Kind::NoActiveNode, "no node is active")
    })
}

/// Reports several nodes that each claim to be active, or to hold the VIP.
fn conflicting_claims(cluster: &Cluster<'_>) -> Vec<Problem> {
    const ASK_AGAIN: &str = "One answer may be older than the other, so run `holdfast status` again. If it persists,";
    let mut problems = Vec::new();
    let current = cluster.nodes.iter().filter(|node| node.reachable && !node.outdated);
    let active: Vec<&str> = current
        .clone()
        .filter(|node| node.role == Role::Active)
        .map(|node| node.name)
        .collect();
    if active.len() > 1 {
        let summary = format!("{} each report that they are active", words::list(&active));
        let advice = match current.clone().any(|node| cluster.has_other_data(node)) {
            true => {
                "They have different data. Decide which is correct, and disconnect the other node at once.".to_owned()
            }
            false => format!("{ASK_AGAIN} disconnect the node with the lower term."),
        };
        problems.push(Problem::new(Kind::MultipleActive, summary).advise(advice));
    }
    let holders: Vec<&str> = current.filter(|node| node.holds_vip()).map(|node| node.name).collect();
    if holders.len() > 1 {
        let summary = format!("{} each report that they hold the VIP", words::list(&holders));
        let advice = format!("{ASK_AGAIN} stop vip-agent on the node that is not active.");
        problems.push(Problem::new(Kind::VipDuplicate, summary).advise(advice));
    }
    problems
}
