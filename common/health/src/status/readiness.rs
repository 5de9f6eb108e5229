//! Corrects each standby's own report of its lag and its readiness to take over, using what the leader reports.
//!
//! A standby that hears nothing from the leader cannot know which changes it lacks. A standby whose answers do not
//! reach the leader cannot know that either.

use crate::catalog::{Finding, Findings};
use crate::placement;
use holdfast_proto::control::{ClusterStatus, Link, NodeStatus, Role};

use super::view::{Cluster, LAG_UNKNOWN};
use crate::status::words;

/// A standby that is this far behind is catching up, however few bytes it lacks.
const FAR_BEHIND_MS: u64 = 5_000;

/// Corrects the lag, the role and the readiness of each standby in `status`. Corrections only make a node look worse.
pub fn correct_readiness(status: &mut ClusterStatus) {
    let cluster = Cluster::of(status);
    let committed = cluster.answering().map(|node| node.status.committed).max().unwrap_or(0);
    let leader = cluster.leader();
    let leader_links = leader
        .filter(|node| node.reachable)
        .map(|node| node.status.links.clone());
    let leader = leader.map_or_else(String::new, |leader| leader.name.to_owned());
    let facts = cluster.placement().filter(|_| cluster.active().is_some());
    for (member, peer) in placement::Node::ALL.into_iter().zip(&mut status.nodes) {
        let Some(node) = peer
            .status
            .as_mut()
            .filter(|node| node.name != leader && node.copy.is_none())
        else {
            continue;
        };
        // The leader knows how long the standby has confirmed nothing. This applies even if the standby is unreachable.
        let leader_link = leader_links.iter().flatten().find(|link| link.peer == node.name);
        if let Some(link) = leader_link.filter(|link| link.stalled_ms > 0) {
            node.lag_bytes = node.lag_bytes.max(link.lag_bytes).max(LAG_UNKNOWN);
            node.lag_left_ms = 0;
            for time in [&mut node.lag_ms, &mut node.lag_still_ms, &mut node.lag_silent_ms] {
                *time = link.stalled_ms.max(*time);
            }
        }
        if !peer.reachable {
            continue;
        }
        // A standby that is cut off may believe that it lacks nothing, although its log ends before the commit index.
        let obstacle = why_nothing_arrives(node, &leader, leader_link);
        if (obstacle.is_some() || node.leader.is_empty()) && node.sequenced < committed {
            node.lag_bytes = node.lag_bytes.max(LAG_UNKNOWN);
        }
        if let Some(obstacle) = obstacle {
            mark_not_ready(node, Finding::NotReceiving, obstacle);
            if node.role() == Role::Standby && node.lag_bytes > 0 {
                node.set_role(Role::CatchingUp);
            }
        }
        if let Some(link) = leader_link.filter(|link| link.behind_ms >= FAR_BEHIND_MS && node.role() == Role::Standby) {
            let time = words::duration(link.behind_ms / 1000);
            mark_not_ready(
                node,
                Finding::CatchingUp,
                format!("it lacks the changes of the last {time}"),
            );
            node.set_role(Role::CatchingUp);
        }
        // The leader decides who takes over, so a standby is ready only if the leader also sees it as ready.
        let findings = facts.as_ref().map(|facts| facts.findings(member));
        if let Some(finding) = findings
            .filter(|findings| node.could_take_over && !findings.is_ready())
            .and_then(Findings::worst)
        {
            mark_not_ready(node, finding, finding.clause().to_owned());
        }
    }
}

/// Marks the standby as unable to take over, with the finding and a clause that explains it.
fn mark_not_ready(node: &mut NodeStatus, finding: Finding, why: String) {
    node.could_take_over = false;
    node.findings = node.findings.map(|bits| bits | Findings::NONE.with(finding).bits());
    node.cannot_because.push(why);
}

/// Returns why changes from the leader do not arrive at this standby, if they do not. `leader_link` is the leader's
/// report about its link to the standby.
fn why_nothing_arrives(node: &NodeStatus, leader: &str, leader_link: Option<&Link>) -> Option<String> {
    let failing_port = |link: &Link| {
        link.replication
            .as_ref()
            .filter(|connection| !connection.error.is_empty())
            .map(|connection| connection.port)
    };
    if let Some(port) = node
        .links
        .iter()
        .find(|link| link.peer == leader)
        .and_then(failing_port)
    {
        Some(format!("it cannot connect to {leader} on TCP port {port}"))
    } else if let Some(port) = leader_link.and_then(failing_port) {
        Some(format!("{leader} cannot connect to it on TCP port {port}"))
    } else {
        (node.lag_silent_ms > 0 && !leader.is_empty()).then(|| format!("no changes from {leader} arrive there"))
    }
}
