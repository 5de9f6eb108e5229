//! Finds the problems of one reachable node, from those that it reports itself, its role and its replication.

use std::cmp::Reverse;

use crate::catalog::{Kind, Mark, Problem, Severity};
use holdfast_proto::control::Role;

use super::network::Links;
use super::view::{Cluster, Node};
use crate::status::words;

/// It is an alarm if nothing has arrived at a lagging standby for this long, or if its lag has not shrunk.
const STALLED_MS: u64 = 5_000;

pub(super) fn problems(cluster: &Cluster<'_>, links: &Links<'_>, node: &Node<'_>) -> Vec<Problem> {
    // Status derives some kinds from the state of all nodes, instead of taking them from one node's report.
    let reported = node.problems().filter(|problem| !problem.kind.has(Mark::Derived));
    let mut problems: Vec<Problem> = reported.map(|problem| attribute(problem, node.name)).collect();
    // A node that is cut off from the leader cannot catch up, and the problem about the link says why. Neither its lag
    // nor the wait after an unclean shutdown is reported in addition.
    if links.is_cut_from_leader(node.name) {
        problems.retain(|problem| problem.kind != Kind::UncleanShutdown);
    } else if !problems.iter().any(|problem| problem.kind.has(Mark::LeftOut)) {
        problems.extend(replication_problem(cluster, links, node).map(|problem| problem.on(node.name)));
    }
    problems.extend(role_problem(cluster, node).map(|problem| problem.on(node.name)));
    problems
}

/// Gives a problem that the node `reporter` has reported its node and its severity. The severity is at most a warning
/// here; `service::review` raises it if the problem explains an outage.
fn attribute(mut problem: Problem, reporter: &str) -> Problem {
    let kind = problem.kind;
    let clause = problem.summary.trim_end_matches('.');
    if kind.has(Mark::AboutPeer) && !problem.subject.is_empty() {
        problem.summary = clause.to_owned();
        problem.node = Some(std::mem::take(&mut problem.subject));
    } else {
        problem.summary = format!("{reporter}: {clause}");
        problem.node = Some(reporter.to_owned());
    }
    let is_passing = !kind.needs_action() && kind.severity() > Severity::Info;
    let is_warning = problem.needs_action || is_passing || kind.has(Mark::Degrading);
    problem.severity(if is_warning { Severity::Warning } else { Severity::Info })
}

/// Returns the problem that the node's role implies, such as a start or a switchover in progress.
fn role_problem(cluster: &Cluster<'_>, node: &Node<'_>) -> Option<Problem> {
    let name = node.name;
    let journal = format!("read `journalctl -u holdfast -u vip-agent` on {name}");
    let serves_elsewhere = cluster.active().is_some_and(|active| active.name != name);
    let severity = if serves_elsewhere {
        Severity::Warning
    } else {
        Severity::Critical
    };
    Some(match node.role {
        Role::Unspecified | Role::Starting => {
            let advice = format!("It joins the cluster automatically. If this lasts, {journal}.");
            Problem::new(Kind::NodeStarting, format!("{name} is starting and recovers its store")).advise(advice)
        }
        Role::Promoting => {
            let advice = format!("It serves in a moment. If this lasts, {journal}.");
            let summary = format!("{name} won the election and is taking over");
            Problem::new(Kind::SwitchoverInProgress, summary)
                .severity(severity)
                .advise(advice)
        }
        Role::Handover => {
            let advice = "Wait. The PBX is stopped gracefully and then starts on the new active node.";
            let summary = format!("{name} is handing the active role over");
            Problem::new(Kind::SwitchoverInProgress, summary)
                .severity(severity)
                .advise(advice)
        }
        Role::Suspended => {
            if let Some(held) = node.problem(Kind::PbxHeld) {
                return Some(
                    Problem::new(Kind::PbxHeld, format!("{name}: {}", held.summary))
                        .severity(severity)
                        .advise(held.advice),
                );
            }
            let summary = format!("the lease of {name} has expired: it has released the VIP, and requests wait");
            Problem::new(Kind::LeaseExpired, summary).severity(severity)
        }
        Role::Lost => {
            let summary = format!("{name} has lost the active role and is killing its PBX");
            let advice = format!("It becomes a standby within seconds. If it does not, reboot {name}.");
            Problem::new(Kind::RoleLost, summary).advise(advice)
        }
        // If the node reports the halt itself, that one stays instead, because it comes first and gives the reason.
        Role::Halted => {
            let advice = format!("For the reason, {journal}. Fix it, then restart holdfast there.");
            Problem::new(Kind::NodeHalted, format!("{name} has halted to protect its data")).advise(advice)
        }
        Role::Candidate | Role::Standby | Role::CatchingUp | Role::Active | Role::Down => return None,
    })
}

/// Returns the problem of a standby that receives nothing, follows no leader or lags behind.
fn replication_problem(cluster: &Cluster<'_>, links: &Links<'_>, node: &Node<'_>) -> Option<Problem> {
    let (name, status) = (node.name, &node.status);
    let leader = cluster
        .leader()
        .filter(|leader| leader.name != name && status.copy.is_none())?;
    let has_settled = status.links.is_empty() || links.has_settled(node);
    if status.lag_silent_ms >= STALLED_MS && has_settled {
        let port = leader.link(name).and_then(|link| link.replication.as_ref());
        let port = port.map_or_else(
            || "the replication port".to_owned(),
            |connection| format!("TCP port {}", connection.port),
        );
        let silent = words::duration(status.lag_silent_ms / 1000);
        let leader = leader.name;
        let summary = format!("nothing from {leader} has arrived at {name} on {port} for {silent}");
        let advice = format!(
            "{name} lacks changes and cannot take over. If small packets pass and large ones do not, correct the MTU: test \
             it with `ping -M do -s 1472 {}` on {leader}. Also check the firewalls and the disk of {name}.",
            node.address
        );
        return Some(Problem::new(Kind::ReplicationStalled, summary).advise(advice));
    }
    match node.role {
        Role::Candidate if cluster.active().is_some() => {
            let summary = format!("{name} does not follow the leader {}", leader.name);
            let advice = format!("If this lasts, check the network and read `journalctl -u holdfast` on {name}.");
            Some(Problem::new(Kind::NoLeader, summary).advise(advice))
        }
        // After an unclean shutdown (`forgetful`), a node counts as catching up even if it lacks nothing. It has its
        // own problem about that.
        Role::CatchingUp if status.forgetful && status.lag_bytes == 0 => None,
        Role::CatchingUp => Some(lag_problem(cluster, node)),
        _ => None,
    }
}

/// Describes a node that is catching up. That needs action only if its lag is not shrinking.
fn lag_problem(cluster: &Cluster<'_>, node: &Node<'_>) -> Problem {
    let (name, status) = (node.name, &node.status);
    let behind = format!("{name} is catching up: {} behind", cluster.lag_of(node));
    let risk = "If another node fails first, the PBX waits until this one has caught up.";
    let resync = match status.kept_state_unix_s {
        None => String::new(),
        Some(0) => "; it has no consistent state until that ends its resync".to_owned(),
        Some(unix_s) => {
            let age = words::duration((status.unix_ms / 1000).saturating_sub(unix_s));
            format!("; until that ends its resync, it keeps its consistent state of {age} ago")
        }
    };
    if status.lag_still_ms >= STALLED_MS && status.lag_silent_ms == 0 {
        let summary = format!(
            "{behind}, and the lag has not shrunk for {}{resync}",
            words::duration(status.lag_still_ms / 1000)
        );
        let advice =
            format!("{name} cannot keep up with the writes. Check its disk (`iostat -x 1`) and its network. {risk}");
        return Problem::new(Kind::ReplicationLag, summary).advise(advice);
    }
    let summary = match status.lag_left_ms {
        0 => format!("{behind}{resync}"),
        ms => format!("{behind}, about {} left{resync}", words::seconds(ms)),
    };
    let advice = format!("It catches up automatically. If the lag grows, check its disk and its network. {risk}");
    Problem::new(Kind::ReplicationLag, summary)
        .advise(advice)
        .needs_action(false)
}

/// Keeps one problem where several nodes report the same cause.
pub(super) fn merge_shared_causes(cluster: &Cluster<'_>, problems: &mut Vec<Problem>) {
    let active = cluster.active().map(|active| active.name);
    for kind in [Kind::ConfigDiffers, Kind::MembershipDiffers] {
        // Each node names the peers that differ from it, so the node that differs from both others is named most often.
        // Only the problem about that node stays. In a tie, a standby is blamed instead of the active node.
        let is_report = |problem: &Problem| problem.kind == kind;
        let times_named = |node: &Node<'_>| {
            problems
                .iter()
                .filter(|problem| is_report(problem) && problem.is_on(node.name))
                .count()
        };
        let most_named = cluster
            .nodes
            .iter()
            .min_by_key(|node| (Reverse(times_named(node)), Some(node.name) == active));
        problems.retain(|problem| {
            !is_report(problem) || most_named.is_some_and(|most_named| problem.is_on(most_named.name))
        });
    }
    // If the active node reports a full disk, that covers the standbys too. The table of nodes shows which are full.
    if let Some(active) = active
        && problems
            .iter()
            .any(|problem| problem.kind == Kind::DiskFull && problem.is_on(active))
    {
        problems.retain(|problem| problem.kind != Kind::DiskFull || problem.is_on(active));
    }
    // All nodes that were elected after one crash report it. A second report adds something only if it names other
    // files.
    let mut seen_advice = std::collections::HashSet::new();
    problems.retain(|problem| problem.kind != Kind::UnsyncedWritesLost || seen_advice.insert(problem.advice.clone()));
}
