//! Determines from the nodes' status which of them is active, and explains that in a sentence.

use holdfast_proto::control::{NodeStatus, PeerView, Role};

/// Returns the status of each reachable node, or the last known status of each unreachable one.
fn statuses(nodes: &[PeerView], reachable: bool) -> impl Iterator<Item = &NodeStatus> {
    let nodes = nodes.iter().filter(move |node| node.reachable == reachable);
    nodes.filter_map(|node| node.status.as_ref())
}

/// Returns the newest term in which a reachable node knows a leader.
fn newest_term(nodes: &[PeerView]) -> u64 {
    let led = statuses(nodes, true).filter(|status| !status.leader.is_empty());
    led.map(|status| status.term).max().unwrap_or(0)
}

/// Returns the status of the active node, if it is reachable.
pub fn active(nodes: &[PeerView]) -> Option<&NodeStatus> {
    // A node that has not heard of a later leader may still call itself active, although its lease has expired. So only
    // a claim in the newest term that has a leader counts.
    let newest_term = newest_term(nodes);
    statuses(nodes, true).find(|status| claims_role(status) && status.term >= newest_term)
}

fn claims_role(status: &NodeStatus) -> bool {
    matches!(status.role(), Role::Active | Role::Handover)
}

/// The longest time that a peer's answer can have been under way.
const ANSWER_MS_MAX: u64 = 1500;

/// Returns true if a peer's last answer claims the active role or a VIP in an earlier term, and may be older than the
/// present leader's lease. A claim that is newer than that lease is a real conflict.
pub(super) fn is_outdated(peer: &PeerView, nodes: &[PeerView]) -> bool {
    let Some(status) = peer.status.as_ref().filter(|_| peer.reachable) else {
        return false;
    };
    let holds_vip = (status.agent.as_ref()).is_some_and(|agent| agent.vip_held || !agent.vips_held.is_empty());
    let is_older_than_lease = |leader: &NodeStatus| {
        let view = nodes
            .iter()
            .find(|view| view.status.as_ref().is_some_and(|it| it.name == leader.name))?;
        let promotion = leader.last_failover.as_ref()?;
        // Only the age of the lease is taken from the leader's clock.
        let age_ms = leader
            .unix_ms
            .saturating_sub(promotion.began_unix_ms + promotion.lease_ms);
        Some(peer.last_heard_unix_ms + age_ms <= view.last_heard_unix_ms + ANSWER_MS_MAX)
    };
    (claims_role(status) || holds_vip)
        && status.term < newest_term(nodes)
        && active(nodes).map_or(claims_role(status), |leader| is_older_than_lease(leader) == Some(true))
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
