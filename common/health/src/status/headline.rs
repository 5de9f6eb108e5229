//! Builds the first line of status: the verdict, what service phones get, whether a node could take over, and the id of
//! the worst problem.

use crate::catalog::{Kind, Severity};
use crate::placement::place;
use holdfast_proto::UnitState;
use holdfast_proto::control::{ClusterStatus, Role, UnitStatus};
use holdfast_system::escape::printable;

use crate::status::agent_report::problems_of_unit;
use crate::status::serving::{Outage, outages};
use crate::status::view::{Cluster, Node};
use crate::status::{Assessment, Health, words};

const NO_SERVICE: &str = "no service";

/// Returns the verdict in a few words, such as `DEGRADED: n1 is serving; n2 could take over - [disk-slow]`.
pub fn headline(status: &ClusterStatus, assessment: &Assessment) -> String {
    let cluster = Cluster::of(status);
    let worst = assessment
        .problems
        .first()
        .filter(|problem| problem.severity > Severity::Info);
    let state = match (assessment.health, cluster.active()) {
        (Health::Critical, _) => describe_outage(&cluster),
        (_, Some(active)) => describe_serving(&cluster, active),
        _ if worst.is_some_and(|problem| problem.kind == Kind::SetupWaiting) => {
            "the cluster is being set up".to_owned()
        }
        _ => "the active node does not answer status queries".to_owned(),
    };
    let worst = worst
        .map(|problem| format!(" - [{}]", problem.id()))
        .unwrap_or_default();
    printable(&format!(
        "{}: {state}{worst}",
        assessment.health.as_str().to_uppercase()
    ))
}

/// Describes a cluster whose active node serves.
fn describe_serving(cluster: &Cluster<'_>, active: &Node<'_>) -> String {
    let name = active.name;
    match (active.status.alone, cluster.has_no_pbx()) {
        (true, true) => format!("{name} is serving alone; its disk has the only copy; no PBX is configured"),
        (true, false) => format!("{name} is serving alone; its disk has the only copy"),
        (false, true) => format!(
            "{name} is serving files, but no PBX is configured; {}",
            describe_takeover(cluster)
        ),
        (false, false) => format!("{name} is serving; {}", describe_takeover(cluster)),
    }
}

/// Describes which standby would take over if the active node died.
fn describe_takeover(cluster: &Cluster<'_>) -> String {
    let (ready, successors) = takeover_candidates(cluster);
    match (ready.as_slice(), successors.as_slice()) {
        ([], []) => "no standby could take over".to_owned(),
        ([], [name]) => format!("{name} is not ready, but could take over"),
        ([], names) => format!("{} are not ready, but could take over", words::list(names)),
        (ready, _) => format!("{} could take over", words::list(ready)),
    }
}

/// Returns two sentences that explain the headline if it says that no standby could take over, although one is ready.
/// A switchover has the vote of the active node, and a failover does not.
pub fn why_ready_is_not_enough(cluster: &Cluster<'_>, assessment: &Assessment) -> Option<String> {
    let active = cluster.active()?;
    let (ready_after_loss, successors) = takeover_candidates(cluster);
    let could_fail_over = !ready_after_loss.is_empty() || !successors.is_empty();
    if could_fail_over || active.status.alone || assessment.health == Health::Critical {
        return None;
    }
    let ready = cluster.nodes.iter().filter(|node| node.could_take_over());
    let ready: Vec<&str> = ready.map(|node| node.name).collect();
    let cause = match ready.as_slice() {
        [] => return None,
        [name] => format!("{name} alone has no quorum"),
        names => format!("{} cannot form a quorum", words::list(names)),
    };
    let effect = match cluster.has_no_pbx() {
        true => "the service stops",
        false => "calls stop",
    };
    Some(format!(
        "You can switch over to {}. If {} fails now, {effect}, because {cause}.",
        ready.join(" or "),
        active.name
    ))
}

/// Returns the names of the ready standbys that would serve if the active node died, and of the best standbys that
/// would, whether they are ready or not. Both lists are empty if the standbys would have no quorum.
fn takeover_candidates<'a>(cluster: &Cluster<'a>) -> (Vec<&'a str>, Vec<&'a str>) {
    let facts_after_loss = cluster
        .placement()
        .and_then(|facts| Some(facts.without(facts.holder()?)));
    match facts_after_loss {
        Some(facts) => {
            let successors = place(&facts).successors;
            // Without a successor, as without a quorum, no node counts as ready.
            let is_ready = |node: &_| !successors.is_empty() && facts.findings(*node).is_ready();
            let ready: Vec<_> = crate::placement::Node::ALL.into_iter().filter(is_ready).collect();
            (names_of(cluster, &ready), names_of(cluster, &successors))
        }
        // The facts of a newer release may not be readable, and those of a node that has only just become active name
        // no holder yet. The standbys' own reports count instead, but only if both are there to form a quorum.
        None if cluster.nodes.iter().all(|node| node.reachable) => {
            let ready = cluster.nodes.iter().filter(|node| node.could_take_over());
            (ready.map(|node| node.name).collect(), Vec::new())
        }
        None => (Vec::new(), Vec::new()),
    }
}

fn names_of<'a>(cluster: &Cluster<'a>, nodes: &[crate::placement::Node]) -> Vec<&'a str> {
    nodes
        .iter()
        .filter_map(|node| Some(cluster.nodes.get(node.index())?.name))
        .collect()
}

/// Describes what service phones get while the verdict is critical.
fn describe_outage(cluster: &Cluster<'_>) -> String {
    if let Some(node) = cluster.isolated() {
        return format!("{} does not serve, and reaches no other node", node.name);
    }
    // The peers' last reports count as current for a little longer than the lease lasts.
    let has_lost_lease = |node: &&Node<'_>| node.role == Role::Suspended && node.status.lease_left_ms == 0;
    if let Some(node) = cluster.asked().filter(has_lost_lease) {
        return format!("{} does not serve, and has lost its lease", node.name);
    }
    if let Some(name) = starting_node(cluster) {
        return format!("{NO_SERVICE} while {name} starts the PBX");
    }
    // Phones reach the node that holds the VIP, or the active node if no VIP is configured.
    let is_called_by_phones = |node: &&Node<'_>| match cluster.status.vip.as_str() {
        "" => node.role == Role::Active,
        _ => node.holds_vip(),
    };
    let Some(node) = cluster.nodes.iter().find(is_called_by_phones) else {
        return NO_SERVICE.to_owned();
    };
    let Some(agent) = node.agent() else {
        return NO_SERVICE.to_owned();
    };
    let name = node.name;
    let outages = outages(cluster, node);
    let is_overloaded =
        |unit: &UnitStatus| problems_of_unit(agent, &unit.name).any(|problem| problem.kind == Kind::UnitOverloaded);
    // The parts with a SIP probe show whether phones get an answer. If no part has one, the critical parts stand in.
    let all_parts = || agent.units.iter().flat_map(parts);
    let has_sip_probe = all_parts().any(|part| part.has_sip_probe);
    let is_needed_for_calls = |part: &UnitStatus| match has_sip_probe {
        true => part.has_sip_probe,
        false => !part.non_critical,
    };
    let is_needed_unit_overloaded = agent
        .units
        .iter()
        .any(|unit| is_overloaded(unit) && parts(unit).any(is_needed_for_calls));
    if outages.contains(&Outage::VipSilent) {
        NO_SERVICE.to_owned()
    } else if is_needed_unit_overloaded {
        "the PBX still has calls, but may accept no new ones".to_owned()
    } else if !all_parts().any(|part| is_needed_for_calls(part) && part.state() == UnitState::Healthy) {
        NO_SERVICE.to_owned()
    } else if outages.contains(&Outage::ReadOnly) {
        format!("the PBX runs on {name}, but cannot write")
    } else if outages.contains(&Outage::OwnNetworkOnly) {
        format!("{name} serves only its own network")
    } else if has_sip_probe {
        format!("{name} answers phones, but calls may fail")
    } else {
        format!("a part of the PBX runs on {name}, but calls may fail")
    }
}

/// Returns the name of the active node if it is still starting the PBX: a critical unit is starting, none has a fault,
/// and no part of the last critical unit is healthy yet.
fn starting_node<'a>(cluster: &Cluster<'a>) -> Option<&'a str> {
    let node = cluster.active()?;
    let critical = || {
        node.agent()
            .into_iter()
            .flat_map(|agent| &agent.units)
            .filter(|unit| !unit.non_critical)
    };
    let is_starting = critical().any(|unit| unit.state() == UnitState::Starting);
    let has_fault = critical().any(|unit| matches!(unit.state(), UnitState::Failed | UnitState::Unhealthy));
    let is_last_up = critical()
        .next_back()
        .is_some_and(|last| parts(last).any(|part| part.state() == UnitState::Healthy));
    (is_starting && !has_fault && !is_last_up).then_some(node.name)
}

/// Returns a unit and its services.
fn parts(unit: &UnitStatus) -> impl Iterator<Item = &UnitStatus> {
    std::iter::once(unit).chain(&unit.services)
}
