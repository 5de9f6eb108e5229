//! Determines from the nodes' status which of them is active, and explains that in a sentence.

use holdfast_proto::control::{NodeStatus, PeerView, Role};

/// Returns the status of each reachable node, or the last known status of each unreachable one.
fn statuses(nodes: &[PeerView], reachable: bool) -> impl Iterator<Item = &NodeStatus> {
    let nodes = nodes.iter().filter(move |node| node.reachable == reachable);
    nodes.filter_map(|node| node.status.as_ref())
}

/// Returns the status of the active node, if it is reachable.
pub fn active(nodes: &[PeerView]) -> Option<&NodeStatus> {
    // A node that has not heard of a later leader may still call itself active, although its lease has expired. So only
    // a claim in the newest term that has a leader counts.
    let newest_term = statuses(nodes, true)
        .filter(|status| !status.leader.is_empty())
        .map(|status| status.term)
        .max()
        .unwrap_or(0);
    statuses(nodes, true)
        .find(|status| matches!(status.role(), Role::Active | Role::Handover) && status.term >= newest_term)
}

/// Returns true if a reachable node follows a leader that does not answer status queries.
fn follows_unreachable_leader(nodes: &[PeerView]) -> bool {
    statuses(nodes, true).any(|follower| statuses(nodes, false).any(|other| other.name == follower.leader))
}

/// Returns a clause that says why `active` is the active node, or why there is none.
pub fn why(nodes: &[PeerView], active: Option<&NodeStatus>) -> String {
    let reachable_count = nodes.iter().filter(|view| view.reachable).count();
    match active {
        Some(active) => {
            let how = match &active.last_failover {
                Some(failover) if failover.planned => "took over in a planned switchover",
                Some(failover) if failover.drill => "took over in a drill",
                Some(failover) if !failover.from.is_empty() => "took over in a failover",
                _ => "was elected",
            };
            format!("{} {how} in term {} and holds the lease", active.name, active.term)
        }
        None if follows_unreachable_leader(nodes) => "the leader does not answer status queries from this node".into(),
        None if reachable_count < 2 => "no quorum is reachable from this node".into(),
        None => match statuses(nodes, true).find(|status| status.role() == Role::Promoting) {
            Some(status) => format!("{} was elected and is mounting the file system", status.name),
            None => "an election is running, or no reachable node can serve".into(),
        },
    }
}
