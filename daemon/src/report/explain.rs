//! Every abnormal state in a sentence, and what to do about it in another.

use holdfast_proto::control::{ClusterStatus, NodeStatus, Notice, Role, UnitStatus};

use super::view::{Cluster, Node};
use super::{Assessment, Problem, Severity, catalog};
use crate::clock::Clock;
use crate::{orders, words};

pub struct Finding {
    pub id: String,
    pub node: Option<String>,
    pub what: String,
    pub advice: String,
    /// Someone should act.
    pub serious: bool,
}

/// Returns the verdict on the cluster and its problems.
pub fn assess(status: &ClusterStatus) -> Assessment {
    let clock = Clock {
        now_unix_ms: 0,
        offset_s: 0,
    };
    let no_service = [
        catalog::NO_QUORUM,
        catalog::SINGLE_REPLICA,
        catalog::NO_ACTIVE_NODE,
        catalog::VIP_NOT_HELD,
        catalog::UNIT_FAILED,
    ];
    let problem = |finding: Finding| Problem {
        severity: match finding.serious {
            true if no_service.contains(&finding.id.as_str()) => Severity::Critical,
            true => Severity::Warning,
            false => Severity::Info,
        },
        id: finding.id,
        node: finding.node,
        subject: String::new(),
        since: 0,
        summary: finding.what,
        advice: finding.advice,
        needs_action: finding.serious,
    };
    Assessment::of(
        findings(&Cluster::of(status), &clock)
            .into_iter()
            .map(problem)
            .collect(),
    )
}

/// The serious ones first; otherwise the cluster's before the nodes', in their order.
pub fn findings(cluster: &Cluster<'_>, clock: &Clock) -> Vec<Finding> {
    let mut findings = Vec::new();
    of_cluster(cluster, &mut findings);
    for node in &cluster.nodes {
        let first = findings.len();
        if node.reachable {
            of_role(node, &mut findings);
            of_duties(cluster, node, &mut findings);
            of_units(cluster, node, &mut findings);
            of_notices(node, clock, &mut findings);
        } else if node.removed {
            findings.push(taken_out(node));
        } else {
            findings.push(out_of_reach(node, clock));
        }
        for finding in &mut findings[first..] {
            finding.node = Some(node.name.to_owned());
        }
    }
    findings.sort_by_key(|finding| !finding.serious);
    findings
}

/// `not reached since 12:03:07 (last known: standby, 0 B behind)`.
pub fn reached(node: &Node<'_>, clock: &Clock) -> String {
    if node.last_heard_unix_ms == 0 {
        return "never reached since this daemon started".to_owned();
    }
    let behind = match node.last_role() {
        Role::Active | Role::Handover => String::new(),
        _ => format!(", {} behind", words::bytes(node.status.lag_bytes)),
    };
    let since = clock.at(node.last_heard_unix_ms);
    format!(
        "not reached since {since} (last known: {}{behind})",
        words::role(node.last_role())
    )
}

fn serious(id: &str, what: String, advice: impl Into<String>) -> Finding {
    Finding {
        id: id.into(),
        node: None,
        what,
        advice: advice.into(),
        serious: true,
    }
}

fn passing(id: &str, what: String, advice: impl Into<String>) -> Finding {
    Finding {
        id: id.into(),
        node: None,
        what,
        advice: advice.into(),
        serious: false,
    }
}

fn of_cluster(cluster: &Cluster<'_>, findings: &mut Vec<Finding>) {
    let reachable = cluster.reachable();
    // Replication may reach whom no question reaches.
    let asked = cluster.nodes.iter().find(|node| node.name == cluster.status.asked);
    let leader = asked.map_or("", |node| node.status.leader.as_str());
    if asked.is_some_and(|node| node.role == Role::Active && node.status.writable) && reachable < 2 {
        findings.push(serious(catalog::CONTROL_LINK_DOWN,
            format!("{leader} serves, and no other node answers questions: what is said of them is old"),
            "Replication goes on, or it wouldn't serve. See that the control ports (7401) are open between the nodes' static addresses.",
        ));
    } else if cluster.nodes.iter().any(|node| node.name == leader && !node.reachable) {
        findings.push(serious(catalog::CONTROL_LINK_DOWN,
            format!("{leader} leads, and doesn't answer questions: whether it serves isn't known here"),
            format!("Ask there. See that its control port (7401) is open between the nodes' static addresses, and at `journalctl -u holdfast` on {leader}."),
        ));
    } else if reachable < 2 {
        let what = format!(
            "{} sees no majority: of three nodes it reaches {reachable}, itself included",
            cluster.status.asked
        );
        findings.push(serious(
            catalog::NO_QUORUM,
            what,
            "Nothing is accepted here until a second node is back. Start it, or mend the network.",
        ));
    } else if let Some((last, copied)) = cluster.being_copied() {
        findings.push(serious(catalog::SINGLE_REPLICA,
            format!("No node is active: {last} has all data, and {copied} gets what it lacks of them"),
            format!(
                "Start the third node if its store is there: then one becomes active at once. Without it {last} becomes active by itself after \
                 the copy, but not if the disk of {copied} is new: see `Two nodes are gone for good` in the runbook then."
            ),
        ));
    } else if let Some((last, others)) = cluster.last_with_data() {
        findings.push(serious(catalog::SINGLE_REPLICA,
            format!("{last} alone has the data: {others} have none, or half a copy"),
            format!(
                "A new disk gets its copy from an active node, and none becomes active before two have the data. If the store that one of them had can \
                 be had again, bring it back; else see `Two nodes are gone for good` in the runbook, on {last}."
            ),
        ));
    } else if cluster.active().is_none() {
        let what = "No node is active, so nobody serves the PBX's files".to_owned();
        findings.push(serious(
            catalog::NO_ACTIVE_NODE,
            what,
            "An election takes about two seconds. If this stays, see the nodes below.",
        ));
    }
    let actives: Vec<&str> = cluster
        .nodes
        .iter()
        .filter(|n| n.role == Role::Active)
        .map(|n| n.name)
        .collect();
    if actives.len() > 1 {
        let what = format!("{} each say that they are active", actives.join(" and "));
        let advice = "One answer is older than the other: ask again. If it stays, cut the one with the lower term off.";
        findings.push(serious(catalog::MULTIPLE_ACTIVE, what, advice));
    }
    let holders = cluster.vip_holders();
    if holders.len() > 1 {
        let what = format!("{} each say that they hold the VIP", holders.join(" and "));
        let advice =
            "One answer is older than the other: ask again. If it stays, stop vip-agent where the role isn't active.";
        findings.push(serious(catalog::VIP_DUPLICATE, what, advice));
    }
}

fn taken_out(node: &Node<'_>) -> Finding {
    passing(
        catalog::NODE_REMOVED,
        format!(
            "{} was taken out of the cluster: two nodes are left, and both are needed",
            node.name
        ),
        format!(
            "`holdfast node replace {} --ca DIR` on one of them takes a machine in for it.",
            node.name
        ),
    )
}

fn out_of_reach(node: &Node<'_>, clock: &Clock) -> Finding {
    let what = format!("{}: {}", node.name, reached(node, clock));
    let advice = format!(
        "While the other two are up, the service goes on. If the machine runs, `systemctl start holdfast` on it; else \
         start it, or mend its network ({}). It catches up by itself.",
        node.address
    );
    serious(catalog::NODE_UNREACHABLE, what, advice)
}

/// A node catches up by the log and doesn't come nearer.
pub struct Stall {
    pub why: &'static str,
    pub advice: String,
}

pub fn stall(status: &NodeStatus) -> Option<Stall> {
    let name = &status.name;
    match (status.lag_still_ms, status.lag_silent_ms) {
        (0, _) => None,
        (_, 0) => Some(Stall {
            why: "as much is written as comes",
            advice: format!(
                "{name} can't keep up: look at its disk (`iostat -x 1`) and at its network. It catches up when less is written."
            ),
        }),
        _ => Some(Stall {
            why: "nothing has been taken in",
            advice: format!(
                "It is tried again all the time. Look at the network between {name} and the active node, at {name}'s disk (`df`, \
                 `iostat -x 1`), and at `journalctl -u holdfast` on both."
            ),
        }),
    }
}

fn catching_up(node: &Node<'_>) -> Finding {
    let (name, status) = (node.name, &node.status);
    let behind = words::behind(status.lag_bytes, status.lag_ms);
    if let Some(Stall { why, advice }) = stall(status) {
        let still = words::seconds(status.lag_still_ms);
        let since = match status.lag_silent_ms {
            0 => String::new(),
            ms => format!(" for {}", words::seconds(ms)),
        };
        return serious(
            catalog::REPLICATION_STALLED,
            format!("{name} is catching up: {behind} behind, and for {still} that hasn't become less: {why}{since}"),
            advice,
        );
    }
    let left = match status.lag_left_ms {
        0 => String::new(),
        ms => format!(", about {} left", words::seconds(ms)),
    };
    passing(
        catalog::REPLICATION_LAG,
        format!("{name} is catching up: {behind} behind{left}"),
        "It goes on by itself. If it falls further behind, look at its disk and network.",
    )
}

fn of_role(node: &Node<'_>, findings: &mut Vec<Finding>) {
    let name = node.name;
    let status = &node.status;
    findings.extend(match node.role {
        Role::Unspecified | Role::Starting => Some(passing(catalog::NODE_STARTING,
            format!("{name} is starting: it recovers its own store"),
            format!("It joins by itself. If this lasts, see `journalctl -u holdfast` on {name}."),
        )),
        // Its notice says how far the copy is.
        Role::CatchingUp if status.copy.is_some() => None,
        Role::CatchingUp => Some(catching_up(node)),
        Role::Promoting => Some(passing(catalog::SWITCHOVER_IN_PROGRESS,
            format!("{name} won the election and is taking over"),
            format!("It serves in a moment. If this lasts, see `journalctl -u holdfast -u vip-agent` on {name}."),
        )),
        Role::Suspended => Some(serious(catalog::LEASE_EXPIRED,
            format!("{name} was active and lost its lease, for no majority answers it: the VIP is dropped, requests wait"),
            "If the others answer before the grace ends, it goes on with the same calls; otherwise its PBX is killed. \
             Look at the network between the nodes.",
        )),
        Role::Lost => Some(serious(catalog::ROLE_LOST,
            format!("{name} lost the active role: everything that used it there is being killed"),
            format!("It becomes a standby by itself within seconds. If it doesn't, reboot {name}."),
        )),
        Role::Handover => Some(passing(catalog::SWITCHOVER_IN_PROGRESS,
            format!("{name} is giving the active role away"),
            "Wait for it: the PBX is stopped in order first.",
        )),
        Role::Candidate => Some(serious(catalog::NO_LEADER,
            format!("{name} knows no leader"),
            format!("It needs one other node. Look at the network between the nodes and at `journalctl -u holdfast` on {name}."),
        )),
        Role::Halted => Some(serious(catalog::NODE_HALTED,
            format!("{name} stopped itself to keep its data safe"),
            format!("The reason is given with its notices and in `journalctl -u holdfast` on {name}. Mend it, then restart."),
        )),
        Role::Standby | Role::Active | Role::Down => None,
    });
    if status.forgetful {
        findings.push(passing(catalog::UNCLEAN_SHUTDOWN,
            format!(
                "{name} ended without a clean stop and may have lost entries that it had received: it doesn't vote yet"
            ),
            "It catches up with the leader by itself and votes again. With no leader it waits for all three, or for ten seconds with one other (half a minute, if the third is heard and not elected): then the durable logs decide.",
        ));
    }
}

fn of_duties(cluster: &Cluster<'_>, node: &Node<'_>, findings: &mut Vec<Finding>) {
    let (name, status) = (node.name, &node.status);
    let active = node.role == Role::Active;
    if active && !status.writable {
        let what = format!("{name} is active and its file system doesn't serve yet");
        findings.push(serious(
            catalog::MOUNT_FAILED,
            what,
            format!("If this lasts, see `journalctl -u holdfast` on {name}."),
        ));
    }
    let should_be_mounted = matches!(
        node.role,
        Role::Active | Role::Standby | Role::CatchingUp | Role::Handover
    );
    if should_be_mounted && !status.mounted {
        let what = format!("{} isn't mounted on {name}", status.mount_path);
        let advice = format!(
            "It is mounted again within a second. If it isn't after ten: `journalctl -u holdfast` on {name}, then restart holdfast there, \
             which stops the PBX if {name} is active."
        );
        findings.push(serious(catalog::MOUNT_FAILED, what, advice));
    }
    let Some(agent) = node.agent() else {
        // While its store is copied it has no use for one.
        if !cluster.status.needs_agent || status.copy.is_some() {
            return;
        }
        let what = format!("vip-agent isn't connected on {name}: nobody looks after the VIP and the PBX there");
        findings.push(serious(
            catalog::AGENT_DISCONNECTED,
            what,
            format!("`systemctl start vip-agent` on {name}; if it fails, `journalctl -u vip-agent`."),
        ));
        return;
    };
    if active && !cluster.status.vip.is_empty() && !agent.vip_held {
        let what = format!("{name} is active and doesn't hold the VIP {}", cluster.status.vip);
        let phase = if agent.phase.is_empty() {
            String::new()
        } else {
            format!("Its agent: {}. ", agent.phase)
        };
        findings.push(serious(
            catalog::VIP_NOT_HELD,
            what,
            format!("{phase}If this lasts, see `journalctl -u vip-agent` on {name}."),
        ));
    }
    if agent.vip_held
        && matches!(
            node.role,
            Role::Standby | Role::CatchingUp | Role::Candidate | Role::Halted
        )
    {
        let what = format!("{name} holds the VIP and is {}", words::role(node.role));
        let advice = "The address expires by itself within two seconds. If it stays, remove it with `ip address del`.";
        findings.push(serious(catalog::VIP_STRAY, what, advice));
    }
    if !agent.eligible {
        let why = agent.not_eligible_because.join("; ");
        let why = if why.is_empty() {
            "its agent doesn't say why".to_owned()
        } else {
            why
        };
        let has_a_role = matches!(
            node.role,
            Role::Promoting | Role::Active | Role::Suspended | Role::Handover
        );
        let (what, advice) = if has_a_role {
            (
                format!(
                    "{name} is {}, but would not be chosen now: {why}",
                    words::role(node.role)
                ),
                "Mend what is named: until then the others come first.",
            )
        } else {
            (
                format!("{name} may not become active: {why}"),
                "It replicates all the same. Mend what is named, and it is eligible again by itself.",
            )
        };
        findings.push(serious(catalog::NODE_NOT_READY, what, advice));
    }
}

fn of_units(cluster: &Cluster<'_>, node: &Node<'_>, findings: &mut Vec<Finding>) {
    let (name, Some(agent)) = (node.name, node.agent()) else {
        return;
    };
    let is_active = node.role == Role::Active;
    let in_maintenance = is_active && cluster.order(orders::MAINTENANCE).is_some();
    let is_kept_stopped = is_active && cluster.order(orders::STOP).is_some();
    let is_in_transition = |unit: &UnitStatus| matches!(unit.state.as_str(), "starting" | "stopping");
    // A unit that is stopped meanwhile waits for its turn.
    let is_busy = agent
        .units
        .iter()
        .any(|unit| is_in_transition(unit) && !unit.non_critical);
    for unit in &agent.units {
        if unit.state == "stopped" && (is_kept_stopped || is_busy) {
            continue;
        }
        let detail = if unit.detail.is_empty() {
            String::new()
        } else {
            format!(": {}", unit.detail)
        };
        let says = format!("{} on {name} is {}{detail}", unit.name, unit.state);
        let running = matches!(unit.state.as_str(), "healthy" | "unhealthy" | "starting");
        if in_maintenance && unit.state != "healthy" {
            findings.push(passing(
                catalog::UNIT_NOT_RUNNING,
                says,
                "Maintenance is on, so nothing is done about it.",
            ));
        } else if matches!(unit.state.as_str(), "unhealthy" | "failed") {
            findings.push(serious(
                catalog::UNIT_UNHEALTHY,
                says,
                format!("See the unit's own log and `journalctl -u vip-agent` on {name}."),
            ));
        } else if is_in_transition(unit) {
            findings.push(passing(
                catalog::UNIT_NOT_RUNNING,
                says,
                "Wait for it; its timeout is in the configuration.",
            ));
        } else if is_active && unit.state == "stopped" {
            findings.push(serious(
                catalog::UNIT_NOT_RUNNING,
                says,
                format!("It should run here. See `journalctl -u vip-agent` on {name}."),
            ));
        } else if running && matches!(node.role, Role::Standby | Role::CatchingUp) {
            let advice =
                "A standby's PBX must not run: vip-agent stops it. See what starts it, a restart policy perhaps.";
            findings.push(serious(catalog::UNIT_STRAY, says, advice));
        }
    }
}

fn of_notices(node: &Node<'_>, clock: &Clock, findings: &mut Vec<Finding>) {
    let agents = node.agent().map(|agent| agent.notices.as_slice()).unwrap_or_default();
    for Notice {
        what,
        advice,
        since_unix_ms,
        serious,
        id,
        ..
    } in node.status.notices.iter().chain(agents)
    {
        let since = if *since_unix_ms == 0 {
            String::new()
        } else {
            format!(" (since {})", clock.at(*since_unix_ms))
        };
        let what = format!("{}: {}{since}", node.name, what.trim_end_matches('.'));
        findings.push(Finding {
            id: if id.is_empty() { catalog::UNCLASSIFIED } else { id }.into(),
            node: None,
            what,
            advice: advice.clone(),
            serious: *serious,
        });
    }
}
