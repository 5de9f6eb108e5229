//! The reasons that this node knows of why it could not take over. `report` adds those that only its peers can see.

use holdfast_proto::control::AgentReport;
use holdfast_replicator::node::eligibility::UNAPPLIED_MAX;
use holdfast_replicator::node::view::View;

use crate::status::Sources;
use crate::words;

/// `offer` names the active node if it has asked this node to resync.
pub(crate) fn cannot_take_over(
    sources: &Sources,
    view: &View,
    agent: Option<&AgentReport>,
    mount_fault: Option<&(String, u64)>,
    offer: Option<String>,
) -> Vec<String> {
    let (mut because, serves) = (Vec::new(), !sources.local.config.never_serves());
    match agent {
        None if sources.local.needs_agent() => because.push("vip-agent is not connected".into()),
        Some(report) if !report.eligible && serves => because.extend(report.not_eligible_because.clone()),
        _ => {}
    }
    if sources.agent.lacks_units() {
        because.push("vip-agent was started with priority 0; run `holdfast cluster restart --all`".into());
    }
    if view.survivor.is_some_and(|id| id != sources.local.id().0) {
        because.push("it is still joining after `holdfast recover --alone`".into());
    }
    if sources.agent.is_drained() && serves {
        because.push("it is drained".into());
    }
    if !sources.agent.software_differences().is_empty() {
        because.push("its software differs from the active node's".into());
    }
    because.extend(sources.agent.obstacles());
    because.extend(mount_fault.map(|(why, _)| format!("the mount failed: {why}")));
    because.extend(view.halted.as_ref().map(|_| "it has halted".into()));
    because.extend(view.disk.as_ref().map(|trouble| trouble.fault.to_string()));
    if view.forgetful {
        because.push("it is catching up after an unclean shutdown".into());
    }
    if view.lag.is_far() {
        because.push(format!(
            "it is catching up and lacks {} of the log",
            words::bytes(view.lag.bytes)
        ));
    }
    because.extend(offer.map(|active| format!("it needs a resync from {active}")));
    if view.unapplied.bytes > UNAPPLIED_MAX {
        let (backlog, now_ms) = (&view.unapplied, view.at_ms);
        because.push(applying(
            backlog.bytes,
            backlog.left_ms(now_ms),
            backlog.still_ms(now_ms),
        ));
    }
    if !view.has_room {
        because.push("its disk is below the reserve of bytes or inodes".into());
    }
    if sources.integrity.odd_one_out().as_ref() == Some(&sources.local.node().name) {
        because.push("its replica differs from the other two".into());
    }
    if because.is_empty() && !view.has_settled {
        because.push("it has just started".into());
    }
    if !serves {
        because.push("its priority is 0".into());
    }
    because
}

/// `left_ms` is 0 if it is not known, and `still_ms` is 0 while the backlog shrinks.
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
