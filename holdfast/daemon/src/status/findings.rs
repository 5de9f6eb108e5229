//! Explains why this node could not take over.
//!
//! A *finding* is one fault or drawback of a node, such as a slow disk. The replicator collects the findings of this
//! node, including those of vip-agent. This file adds the few that only status shows, and words each one as a clause.
//! The results are `NodeStatus.findings` and `NodeStatus.cannot_because`.
//!
//! Some faults are visible only to the leader. `holdfast_health::status::correct_readiness` adds those later.

use holdfast_health::catalog::{Finding, Findings, Rule};
use holdfast_health::status::agent_report::{findings_of, sentences_of};
use holdfast_health::status::words;
use holdfast_proto::control::AgentReport;
use holdfast_replicator::node::view::View;

use crate::status::Sources;

/// Returns this node's findings.
pub(super) fn of(sources: &Sources, view: &View, agent: Option<&AgentReport>) -> Findings {
    // The survivor is the node that has served alone after `holdfast recover --alone`.
    let joins_survivor = view.survivor.is_some_and(|id| id != sources.local.id().0);
    let findings = (view.findings)
        .with_if(joins_survivor, Finding::Joining)
        .with_if(view.unclean_start || view.lag.is_far(), Finding::CatchingUp)
        .with_if(resync_source(sources).is_some(), Finding::NeedsResync);
    if !sources.local.config.never_serves() {
        return findings;
    }
    // A node with priority 0 never runs the PBX, so only the findings about its replica matter.
    let of_agent = agent.map_or(Findings::NONE, findings_of);
    findings
        .without(&Vec::from(of_agent))
        .except(Rule::OfServer)
        .with(Finding::NeverServes)
}

/// Returns the name of the active node if that node has offered this one a resync.
fn resync_source(sources: &Sources) -> Option<String> {
    let id = sources.offers.sources().into_iter().next()?;
    Some(sources.local.name_of(id))
}

/// Returns the clauses that describe these findings. `mount_fault` says why the last attempt to mount has failed.
pub(super) fn cannot_take_over(
    sources: &Sources,
    view: &View,
    findings: Findings,
    agent: Option<&AgentReport>,
    mount_fault: Option<&str>,
) -> Vec<String> {
    // vip-agent words most of its own findings, and the comparison with the active node names each port and account.
    let agent = agent.filter(|_| !sources.local.config.never_serves());
    let (mut clauses, explained) = agent.map(sentences_of).unwrap_or_default();
    if findings.contains(Finding::OtherAccounts) {
        let state = sources.agent.state();
        clauses.extend(state.differences.iter().map(|problem| problem.summary.clone()));
    }
    // `BelowFloor` needs no clause, because a standby with that finding still counts as ready.
    let skipped = explained.with(Finding::OtherAccounts).with(Finding::BelowFloor);
    for finding in findings.iter().filter(|finding| !skipped.contains(*finding)) {
        let detailed = details(sources, view, finding, mount_fault);
        clauses.push(detailed.unwrap_or_else(|| finding.clause().to_owned()));
    }
    clauses
}

/// Returns a clause for the finding if this node knows more than the catalog's clause says.
fn details(sources: &Sources, view: &View, finding: Finding, mount_fault: Option<&str>) -> Option<String> {
    Some(match finding {
        Finding::AgentMissing => "vip-agent is not connected".into(),
        Finding::AgentWithoutUnits => {
            "vip-agent was started with priority 0; run `holdfast cluster restart --all`".into()
        }
        Finding::MountFailed => format!("the mount failed: {}", mount_fault?),
        Finding::SlowDisk | Finding::DiskStalled | Finding::DiskFull | Finding::DiskUnreadable => {
            view.disk.as_ref()?.fault.to_string()
        }
        Finding::CatchingUp if view.unclean_start => "it is catching up after an unclean shutdown".into(),
        Finding::CatchingUp => format!(
            "it is catching up and lacks {} of the log",
            words::bytes(view.lag.bytes)
        ),
        Finding::NeedsResync => format!("it needs a resync from {}", resync_source(sources)?),
        Finding::Backlog => {
            let backlog = &view.unapplied;
            applying(backlog.bytes, backlog.left_ms(view.at_ms), backlog.still_ms(view.at_ms))
        }
        _ => return None,
    })
}

/// Describes the backlog of unapplied changes. `left_ms` is the estimated time to apply it, or 0 if unknown. `still_ms`
/// is how long the backlog has not shrunk, or 0 while it shrinks.
fn applying(bytes: u64, left_ms: u64, still_ms: u64) -> String {
    let outlook = match (left_ms, still_ms) {
        (0, 0) => String::new(),
        (_, 0) => format!(" (about {} left)", words::seconds(left_ms)),
        _ => format!(" (not shrinking for {})", words::seconds(still_ms)),
    };
    format!(
        "it is still applying {} of received changes{outlook}",
        words::bytes(bytes)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_says_how_long_it_takes_or_that_it_stands_still() {
        assert!(applying(200 << 20, 0, 0).ends_with("200.0 MiB of received changes"));
        assert!(applying(200 << 20, 2500, 0).ends_with("(about 2.50 s left)"));
        assert!(applying(200 << 20, 2500, 7000).ends_with("(not shrinking for 7.00 s)"));
    }
}
