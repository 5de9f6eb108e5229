//! Collects the problems of all parts of the cluster, so that each cause is reported once.

use std::collections::HashSet;

use holdfast_proto::control::{ClusterStatus, Role};
use holdfast_system::escape::printable;

use super::view::Cluster;
use super::{Assessment, intended, network, node, planned, procedures, quorum, service};
use crate::catalog::{Kind, Problem, Severity};

/// Returns the verdict on the cluster and its problems.
pub fn assess(status: &ClusterStatus) -> Assessment {
    let cluster = Cluster::of(status);
    let links = network::Links::of(&cluster);
    // Collect the problems of the whole cluster, of the network, of each node, and the states that an operator has set.
    let mut problems = quorum::problems(&cluster, &links);
    problems.extend(links.problems());
    for node in cluster.answering() {
        let mut own = node::problems(&cluster, &links, node);
        service::review(&cluster, node, &mut own);
        problems.extend(own);
    }
    problems.extend(intended::problems(&cluster));
    // Report each cause once. Only after that is it clear which standby is not ready without any problem saying why.
    node::merge_shared_causes(&cluster, &mut problems);
    drop_consequences(&mut problems);
    add_unready_standbys(&cluster, &links, &mut problems);
    // Look for planned problems last, because that needs the complete list.
    problems.extend(procedures::problems(&cluster));
    planned::review(&cluster, &mut problems);
    advise_on_outdated_files(&cluster, &mut problems);

    // Of several problems with the same key, the first stays.
    let mut seen_keys = HashSet::new();
    problems.retain(|problem| seen_keys.insert(problem.key()));
    // The daemon that was asked remembers when it first saw each problem. That time takes precedence.
    let remembered_starts = cluster.nodes.iter().map(|node| &node.status.problem_since);
    for problem in &mut problems {
        let key = problem.key();
        let remembered = remembered_starts.clone().find_map(|since| since.get(&key));
        problem.since = remembered.copied().unwrap_or(problem.since);
        // The texts may quote file names and the output of units.
        problem.summary = printable(&problem.summary);
        problem.advice = printable(&problem.advice);
    }
    Assessment::of(problems)
}

/// Replaces the advice about different software if the active node's Compose files may be outdated. The usual advice
/// would copy those files to the standbys.
fn advise_on_outdated_files(cluster: &Cluster<'_>, problems: &mut [Problem]) {
    let active_agent = cluster.active().and_then(|node| node.agent());
    let Some(outdated) = active_agent.and_then(crate::status::software::outdated_files) else {
        return;
    };
    for problem in problems
        .iter_mut()
        .filter(|problem| problem.kind == Kind::SoftwareDiffers && problem.subject.is_empty())
    {
        problem.advice = format!(
            "The active node's files may be outdated. Follow the advice of `{}` first.",
            outdated.id()
        );
    }
}

/// Removes each problem that follows from another problem of the same node or of the whole cluster. The catalog lists
/// the consequences of each kind under `hides`.
fn drop_consequences(problems: &mut Vec<Problem>) {
    let causes = problems.clone();
    let is_critical = |problem: &Problem| problem.severity == Severity::Critical;
    let explains = |cause: &Problem, problem: &Problem| {
        cause.kind.consequences().contains(&problem.kind)
            && (cause.node.is_none() || cause.node == problem.node)
            // Only a critical problem may hide another critical one. Otherwise the verdict would improve.
            && (is_critical(cause) || !is_critical(problem))
    };
    problems.retain(|problem| !causes.iter().any(|cause| explains(cause, problem)));
}

/// Reports each standby that could not take over for a reason that no other problem names.
fn add_unready_standbys(cluster: &Cluster<'_>, links: &network::Links<'_>, problems: &mut Vec<Problem>) {
    if cluster.active().is_none() {
        return;
    }
    for node in cluster.answering() {
        let is_about_node = |problem: &Problem| problem.is_on(node.name) && problem.severity > Severity::Info;
        let is_explained = problems.iter().any(is_about_node)
            || links.is_cut_from_leader(node.name)
            || service::has_failed_there_too(cluster, node);
        if node.is_ready() || is_explained || matches!(node.role, Role::Active | Role::Handover) {
            continue;
        }
        let summary = format!("{} is not ready: {}", node.name, node.why_not_ready());
        let advice = "This normally ends within seconds. If it lasts, read the node's journal.";
        problems.push(
            Problem::new(Kind::NodeNotReady, summary)
                .advise(advice)
                .on(node.name)
                .needs_action(false),
        );
    }
}

/// Returns the assessment for a local daemon that does not answer, with the error as its only problem.
pub fn daemon_unreachable(error: &str) -> Assessment {
    let advice = "Run `holdfast status` on another node to see whether the cluster serves.";
    Assessment::of(vec![
        Problem::new(Kind::DaemonUnreachable, printable(error)).advise(advice),
    ])
}
