//! This node's findings, with their details. `holdfast_health::status` adds the findings that only the peers can see.

use holdfast_health::catalog::{Finding, Findings, Rule};
use holdfast_health::status::agent_report::{findings_of, sentences_of};
use holdfast_health::status::words;
use holdfast_proto::control::AgentReport;
use holdfast_replicator::node::view::View;

use crate::status::Sources;

/// Returns this node's findings. `offer` names the active node if that node has offered this one a resync.
pub(crate) fn findings(sources: &Sources, view: &View, offer: Option<&str>) -> Findings {
    let findings = (view.findings)
        .with_if(
            view.survivor.is_some_and(|id| id != sources.local.id().0),
            Finding::Joining,
        )
        .with_if(view.forgetful || view.lag.is_far(), Finding::CatchingUp)
        .with_if(offer.is_some(), Finding::NeedsResync);
    match sources.local.config.never_serves() {
        true => {
            let reported = sources
                .agent
                .state()
                .report
                .as_ref()
                .map_or(Findings::NONE, findings_of);
            let findings = findings.without(&Vec::from(reported)).except(Rule::OfServer);
            findings.with(Finding::NeverServes)
        }
        false => findings,
    }
}

/// Returns the reasons why this node cannot take over, as text for these findings.
pub(crate) fn cannot_take_over(
    sources: &Sources,
    view: &View,
    findings: Findings,
    agent: Option<&AgentReport>,
    mount_fault: Option<&(String, u64)>,
    offer: Option<&str>,
) -> Vec<String> {
    let agent = agent.filter(|_| !sources.local.config.never_serves());
    let (mut because, explained) = agent.map(sentences_of).unwrap_or_default();
    let differences = sources.agent.state().differences.clone();
    let differences = differences
        .into_iter()
        .filter(|_| findings.contains(Finding::OtherAccounts));
    because.extend(differences.map(|notice| notice.what));
    let explained = explained.with(Finding::OtherAccounts).with(Finding::BelowFloor);
    for finding in findings.iter().filter(|finding| !explained.contains(*finding)) {
        because.push(match (finding, &view.disk, mount_fault, offer) {
            (Finding::AgentMissing, ..) => "vip-agent is not connected".into(),
            (Finding::AgentWithoutUnits, ..) => {
                "vip-agent was started with priority 0; run `holdfast cluster restart --all`".into()
            }
            (Finding::MountFailed, _, Some((why, _)), _) => format!("the mount failed: {why}"),
            (
                Finding::SlowDisk | Finding::DiskStalled | Finding::DiskFull | Finding::DiskUnreadable,
                Some(trouble),
                ..,
            ) => trouble.fault.to_string(),
            (Finding::CatchingUp, ..) if view.forgetful => "it is catching up after an unclean shutdown".into(),
            (Finding::CatchingUp, ..) => format!(
                "it is catching up and lacks {} of the log",
                words::bytes(view.lag.bytes)
            ),
            (Finding::NeedsResync, .., Some(active)) => format!("it needs a resync from {active}"),
            (Finding::Backlog, ..) => {
                let (backlog, now_ms) = (&view.unapplied, view.at_ms);
                applying(backlog.bytes, backlog.left_ms(now_ms), backlog.still_ms(now_ms))
            }
            _ => finding.clause().into(),
        });
    }
    because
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
