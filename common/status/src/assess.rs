//! Collects the problems of all parts of the cluster, so that each cause is reported once.

use std::collections::HashSet;

use holdfast_proto::control::{ClusterStatus, Role};

use super::view::Cluster;
use super::{Assessment, Health, Kind, Problem, Severity, intended, network, node, procedures, quorum, service};
use crate::words;
use holdfast_logging::escape::printable;

/// Each cause, with the problems of the same node that follow from it and are not reported next to it.
const CONSEQUENCES: &[(Kind, &[Kind])] = {
    use Kind::*;
    const OUT_OF_SERVICE: &[Kind] = &[
        NoLeader,
        RoleLost,
        ReplicationLag,
        ReplicationStalled,
        UncleanShutdown,
        ResyncNeeded,
        StoreChanged,
        DiskSlow,
        DiskError,
    ];
    const RECEIVES_NOTHING: &[Kind] = &[NoLeader, ReplicationLag, ReplicationStalled, UncleanShutdown];
    &[
        (NoQuorum, &[NoLeader, LeaseExpired, RoleLost, UncleanShutdown]),
        // A pulled cable takes the VIP's network away too.
        (NoQuorum, &[VipLinkDown, VipNoRoute, VipUnreachable, VipNetworkSilent]),
        (StoreObsolete, &[NodeHalted, NoLeader, StoreChanged]),
        (NodeHalted, OUT_OF_SERVICE),
        (ResyncRunning, OUT_OF_SERVICE),
        (ResyncBlocked, OUT_OF_SERVICE),
        (ResyncNeeded, RECEIVES_NOTHING),
        (StoreChanged, RECEIVES_NOTHING),
        (ReplicationStalled, &[NoLeader, ReplicationLag, UncleanShutdown]),
        (DiskSlow, &[ReplicationStalled]),
        (DiskFull, &[ReplicationLag, ReplicationStalled]),
        (UnitEngineDown, &[UnitUnavailable]),
        (VipDuplicate, &[VipStray]),
    ]
};

/// Returns the verdict on the cluster and its problems.
pub fn assess(status: &ClusterStatus) -> Assessment {
    let cluster = Cluster::of(status);
    let links = network::Links::of(&cluster);
    let mut problems = quorum::problems(&cluster, &links);
    problems.extend(links.problems());
    for node in cluster.nodes.iter().filter(|node| node.reachable) {
        let mut own = node::problems(&cluster, &links, node);
        service::review(&cluster, node, &mut own);
        problems.extend(own);
    }
    problems.extend(intended::problems(&cluster));
    node::merge_shared_causes(&cluster, &mut problems);
    drop_consequences(&mut problems);
    add_unexplained(&cluster, &links, &mut problems);
    procedures::review(&cluster, &mut problems);

    let mut keys = HashSet::new();
    problems.retain(|problem| keys.insert(problem.key()));
    let starts = cluster.nodes.iter().map(|node| &node.status.problem_since);
    for problem in &mut problems {
        let key = problem.key();
        let remembered = starts.clone().find_map(|since| since.get(&key));
        problem.since = remembered.copied().unwrap_or(problem.since);
        // A node that runs an older release does not escape file names and the output of units.
        problem.summary = printable(&problem.summary);
        problem.advice = printable(&problem.advice);
    }
    Assessment::of(problems)
}

fn drop_consequences(problems: &mut Vec<Problem>) {
    for (cause, consequences) in CONSEQUENCES {
        let causes = problems.iter().filter(|problem| problem.id == *cause);
        let nodes: Vec<_> = causes.map(|problem| problem.node.clone()).collect();
        let follows = |problem: &Problem| {
            problem.is_any(consequences) && nodes.iter().any(|node| node.is_none() || *node == problem.node)
        };
        // A critical problem gives way only to another one, so the verdict stays true.
        let is_critical = |problem: &Problem| problem.severity == Severity::Critical;
        let cause_is_critical = problems
            .iter()
            .any(|problem| problem.id == *cause && is_critical(problem));
        problems.retain(|problem| !follows(problem) || (is_critical(problem) && !cause_is_critical));
    }
}

/// Reports each standby that could not take over for a reason that no other problem names.
fn add_unexplained(cluster: &Cluster<'_>, links: &network::Links<'_>, problems: &mut Vec<Problem>) {
    if cluster.active().is_none() {
        return;
    }
    for node in cluster.nodes.iter().filter(|node| node.reachable) {
        let is_about_it = |problem: &Problem| problem.is_on(node.name) && problem.severity > Severity::Info;
        let is_explained = problems.iter().any(is_about_it)
            || links.is_cut_from_leader(node.name)
            || service::has_failed_there_too(cluster, node);
        if node.is_ready() || is_explained || matches!(node.role, Role::Active | Role::Handover) {
            continue;
        }
        let summary = format!("{} could not take over: {}", node.name, node.why_not_ready());
        let advice = "This normally ends within seconds. If it lasts, read the node's journal.";
        problems.push(
            Problem::new(Kind::NodeNotReady, summary)
                .advice(advice)
                .on(node.name)
                .passing(),
        );
    }
}

/// Returns the verdict in a few words, such as `OK: n1 is serving; n2 and n3 could take over`.
pub fn headline(status: &ClusterStatus, assessment: &Assessment) -> String {
    let cluster = Cluster::of(status);
    let ready = cluster.nodes.iter().filter(|node| node.could_take_over());
    let ready: Vec<&str> = ready.map(|node| node.name).collect();
    let no_pbx = if cluster.has_no_pbx() {
        " files, but no PBX is configured"
    } else {
        ""
    };
    let critical = Vec::from_iter(
        assessment
            .problems
            .iter()
            .filter(|it| it.severity == Severity::Critical),
    );
    let is_overloaded = !critical.is_empty() && critical.iter().all(|it| it.id == Kind::UnitOverloaded);
    let state = match (assessment.health, cluster.active()) {
        (Health::Critical, _) if is_overloaded => "the PBX still has calls, but may accept no new ones".to_owned(),
        (Health::Critical, _) => "no service".to_owned(),
        (_, None) => "the active node does not answer status queries".to_owned(),
        (_, Some(active)) if active.status.alone => {
            let rest = if cluster.has_no_pbx() {
                "; no PBX is configured"
            } else {
                ""
            };
            format!("{} is serving alone; its disk has the only copy{rest}", active.name)
        }
        (_, Some(active)) if ready.is_empty() => {
            format!("{} is serving{no_pbx}; no standby could take over", active.name)
        }
        (_, Some(active)) => {
            let ready = words::list(&ready);
            format!("{} is serving{no_pbx}; {ready} could take over", active.name)
        }
    };
    printable(&format!("{}: {state}", assessment.health.as_str().to_uppercase()))
}

/// Returns the assessment for a local daemon that does not answer, with the error as its only problem.
pub fn daemon_unreachable(error: &str) -> Assessment {
    let advice = "Run `holdfast status` on another node to see whether the cluster serves.";
    Assessment::of(vec![
        Problem::new(Kind::DaemonUnreachable, printable(error)).advice(advice),
    ])
}
