//! Builds the JSON form of status, which programs read. Keys are only ever added. A number that is not known is null.

use holdfast_proto::control::{
    ClusterStatus, Connection, Failover, Link, RecordingsStatus, Role, Snapshot, UnitStatus,
};
use serde_json::{Value, json};

use super::Assessment;
use super::view::{Cluster, Node, phases};
use crate::catalog::Problem;
use crate::status::serving::units_are_healthy;
use crate::status::words;

/// Returns the document that `holdfast status --json` prints.
pub fn json(status: &ClusterStatus) -> Value {
    json_with(status, &super::assess(status))
}

/// Returns the same document for a status that has been assessed already.
pub fn json_with(status: &ClusterStatus, assessment: &Assessment) -> Value {
    let cluster = Cluster::of(status);
    json!({
        "health": assessment.health,
        "headline": super::headline(status, assessment),
        "problems": assessment.problems.iter().map(problem).collect::<Vec<_>>(),
        "cluster": status.cluster,
        "cluster_id": status.cluster_id,
        "asked": status.asked,
        "term": status.term,
        "active": cluster.active().map(|node| node.name),
        "why": status.why,
        "placement": super::why::Explanation::of(&cluster).map(|explanation| explanation.json()),
        "calls": cluster.calls().and_then(|calls| calls.count),
        "vip": (!status.vip.is_empty()).then_some(&status.vip),
        "vips": cluster.vips(),
        "vip_holders": cluster.vip_holders(),
        "vip_fencing": (!status.vip.is_empty()).then(|| if cluster.why_vip_wait().is_none() { "gate" } else { "expiry" }),
        "intended": super::intended::json(&cluster),
        "procedures": super::procedures::json(&cluster),
        "backups": crate::status::snapshot::last_successes(status).into_iter().map(|(name, success)| json!({
            "name": name,
            "node": success.node,
            "succeeded_unix_ms": success.unix_ms,
            "taken_unix_ms": crate::status::jobs::taken_unix_ms(success),
            "verified_unix_ms": crate::status::backups::verified_unix_ms(&cluster.orders).filter(|_| name == crate::status::jobs::BACKUP),
        })).collect::<Vec<_>>(),
        "recordings": cluster.active().and_then(|node| node.status.recordings.as_ref()).map(recordings),
        "nodes": cluster.nodes.iter().map(|member| node(&cluster, member)).collect::<Vec<_>>(),
        "last_failover": cluster.last_failover().map(|(to, record)| failover(to.name, record)),
    })
}

/// Returns the document for a local daemon that does not answer. Only this document has the key `error`.
pub fn json_without_daemon(error: &str) -> Value {
    let assessment = super::daemon_unreachable(error);
    json!({
        "health": assessment.health,
        "problems": assessment.problems.iter().map(problem).collect::<Vec<_>>(),
        "error": error,
        "active": null,
        "vip_holders": [],
        "nodes": [],
    })
}

/// Returns one element of `problems`.
pub fn problem(problem: &Problem) -> Value {
    json!({
        "id": problem.id(),
        "severity": problem.severity,
        "node": problem.node,
        "subject": (!problem.subject.is_empty()).then_some(&problem.subject),
        "since_unix_ms": (problem.since > 0).then_some(problem.since),
        "summary": problem.summary,
        "advice": problem.advice,
        "needs_action": problem.needs_action,
        "planned": problem.is_planned,
    })
}

/// Returns one element of `nodes`.
fn node(cluster: &Cluster<'_>, node: &Node<'_>) -> Value {
    let status = &node.status;
    // The last report of an unreachable node's agent may be outdated, so it is left out.
    let agent = node.agent().filter(|_| node.reachable);
    // The log indices of a node that has never answered are unknown, so they are null instead of 0.
    let has_answered = node.reachable || node.last_heard_unix_ms > 0;
    let known = |number: u64| has_answered.then_some(number);
    let mut document = json!({
        "name": node.name,
        "id": status.id,
        "address": node.address,
        "role": node.role_word(),
        "last_known_role": has_answered.then(|| words::role(node.last_role())),
        "reachable": node.reachable,
        "outdated": node.outdated,
        "last_heard_unix_ms": (node.last_heard_unix_ms > 0).then_some(node.last_heard_unix_ms),
        "term": known(status.term),
        "leader": (!status.leader.is_empty()).then_some(&status.leader),
        "sequenced": known(status.sequenced),
        "durable": known(status.durable),
        "committed": known(status.committed),
        "applied": known(status.applied),
        "checkpointed": known(status.checkpointed),
        "first_index": known(status.first_index),
        "lag_bytes": known(status.lag_bytes),
        "lag_ms": known(status.lag_ms),
        "behind_ms": cluster.behind_ms(node).unwrap_or(0),
        "lag_left_ms": known(status.lag_left_ms),
        "lag_still_ms": known(status.lag_still_ms),
        "lag_silent_ms": known(status.lag_silent_ms),
        "lease_left_ms": if node.reachable { status.lease_left_ms } else { 0 },
        "forgetful": status.forgetful,
        "io_engine": (!status.io_engine.is_empty()).then_some(&status.io_engine),
    });
    let rest = json!({
        "vip": node.holds_vip(),
        "vips_held": node.vips_held(),
        "vip_gated": node.has_vip_gate(),
        "mounted": node.reachable && status.mounted,
        "writable": node.reachable && status.writable,
        "mount_path": status.mount_path,
        "copy": status.copy.as_ref().filter(|_| node.reachable).map(|copy| json!({
            "source": copy.source,
            "keys": copy.keys,
            "keys_total": copy.keys_total,
            "permille": copy.permille,
            "bytes": copy.bytes,
            "left_ms": (copy.left_ms > 0).then_some(copy.left_ms),
        })),
        "scrub": status.scrub.as_ref().map(|scrub| json!({
            "running": scrub.running,
            "began_unix_ms": (scrub.began_unix_ms > 0).then_some(scrub.began_unix_ms),
            "ended_unix_ms": (scrub.ended_unix_ms > 0).then_some(scrub.ended_unix_ms),
            "next_unix_ms": (scrub.next_unix_ms > 0).then_some(scrub.next_unix_ms),
            "keys": scrub.keys,
            "keys_total": scrub.keys_total,
            "bytes": scrub.bytes,
            "found": scrub.found,
            "mended": scrub.mended,
            "metadata_differ": scrub.metadata_differ,
            "unjudged": scrub.unjudged,
            "last": scrub.last.as_ref().map(|last| json!({
                "keys": last.keys,
                "bytes": last.bytes,
                "found": last.found,
                "mended": last.mended,
                "metadata_differ": last.metadata_differ,
                "unjudged": last.unjudged,
            })),
            "trouble": (!scrub.trouble.is_empty()).then_some(&scrub.trouble),
        })),
        "agent_connected": agent.is_some(),
        "agent_phase": agent.map(|agent| &agent.phase),
        "eligible": agent.map(|agent| agent.eligible),
        "units": agent.map_or_else(Vec::new, |agent| agent.units.iter().map(unit).collect()),
        "priority": status.priority,
        "alone": node.reachable && status.alone,
        "could_take_over": node.could_take_over(),
        "cannot_because": cannot_because(node),
        "software_differences": status.software_differences,
        "notices": node.problems().map(|problem| notice(&problem)).collect::<Vec<_>>(),
        "links": status.links.iter().filter(|_| node.reachable).map(link).collect::<Vec<_>>(),
        "log_lines_dropped": status.log_lines_dropped,
        "last_failover": node.failover().map(|record| failover(node.name, record)),
        "uptime_ms": status.uptime_ms,
        "version": status.version,
        "store_free_bytes": status.store_free_bytes,
        "store_total_bytes": status.store_total_bytes,
        "resident_bytes": status.resident_bytes,
        "unix_ms": status.unix_ms,
    });
    let (healthy_unix_ms, has_changed) = cluster.last_healthy_run(node).unzip();
    document["commit"] = json!((!status.commit.is_empty()).then_some(&status.commit));
    document["pbx_healthy"] =
        (node.role == Role::Active && !node.outdated && agent.is_some_and(units_are_healthy)).into();
    document["pbx_last_healthy_unix_ms"] = healthy_unix_ms.into();
    document["software_changed_since"] = has_changed.flatten().into();
    document["snapshots"] = status
        .snapshots
        .iter()
        .filter(|_| node.reachable)
        .map(snapshot)
        .collect();
    if let (Value::Object(document), Value::Object(rest)) = (&mut document, rest) {
        document.extend(rest);
    }
    document
}

/// Returns one element of a node's `snapshots`, which `holdfast snapshot list --json` prints too.
pub fn snapshot(snapshot: &Snapshot) -> Value {
    let is_taken = snapshot.index > 0;
    json!({
        "name": snapshot.name,
        "path": snapshot.path,
        "state": crate::status::snapshot::state(snapshot),
        "index": is_taken.then_some(snapshot.index),
        "created_unix_ms": is_taken.then_some(snapshot.created_unix_ms),
        "held_bytes": snapshot.held_bytes,
        "temporary": snapshot.temporary,
        "ended_because": (!snapshot.ended.is_empty()).then_some(&snapshot.ended),
    })
}

/// Returns the reasons why the node could not take over.
fn cannot_because(node: &Node<'_>) -> Vec<String> {
    if node.reachable {
        node.status.cannot_because.clone()
    } else {
        vec!["it is unreachable".to_owned()]
    }
}

fn recordings(recordings: &RecordingsStatus) -> Value {
    json!({
        "kept_versions": recordings.kept_versions,
        "kept_bytes": recordings.kept_bytes,
        "archive": (!recordings.archive_url.is_empty()).then(|| json!({
            "url": recordings.archive_url,
            "covered_files": recordings.census.map(|census| census.covered_files),
            "archived_files": recordings.census.map(|census| census.archived_files),
            "last_upload_unix_ms": recordings.census.map(|census| census.last_upload_unix_ms).filter(|at| *at > 0),
            "counted_unix_ms": recordings.census.map(|census| census.counted_unix_ms),
            "backlog_files": recordings.backlog_files,
            "backlog_bytes": recordings.backlog_bytes,
            "backlog_age_ms": recordings.backlog_age_ms,
            "scanning": recordings.scanning,
            "uploaded_files": recordings.uploaded_files,
            "uploaded_bytes": recordings.uploaded_bytes,
            "failures": recordings.failures,
        })),
    })
}

fn link(link: &Link) -> Value {
    let error = |connection: &Option<Connection>| {
        connection
            .clone()
            .map(|connection| connection.error)
            .filter(|error| !error.is_empty())
    };
    json!({
        "peer": link.peer,
        "replication_error": error(&link.replication),
        "control_error": error(&link.control),
        "stalled_ms": link.stalled_ms,
    })
}

fn unit(unit: &UnitStatus) -> Value {
    json!({
        "name": unit.name,
        "state": unit.state,
        "detail": unit.detail,
        "since_unix_ms": unit.since_unix_ms,
        "critical": !unit.non_critical,
        "services": Vec::from_iter(unit.services.iter().map(|service| json!({
            "name": service.name,
            "state": service.state,
            "detail": service.detail,
            "critical": !service.non_critical,
        }))),
    })
}

/// Returns one element of a node's `notices`, which are the problems that it reports itself.
fn notice(problem: &Problem) -> Value {
    json!({
        "id": problem.id(),
        "what": problem.summary,
        "advice": problem.advice,
        "since_unix_ms": (problem.since > 0).then_some(problem.since),
        "serious": problem.needs_action,
    })
}

/// Returns `last_failover`, which failover events carry too.
pub fn failover(to: &str, failover: &Failover) -> Value {
    let mut document = json!({
        "to": to,
        "from": (!failover.from.is_empty()).then_some(&failover.from),
        "reason": failover.reason,
        "drill": failover.drill,
        "began_unix_ms": failover.began_unix_ms,
        "calls": failover.calls,
    });
    for (phase, ms) in phases(failover) {
        document[format!("{phase}_ms")] = ms.into();
    }
    document
}
