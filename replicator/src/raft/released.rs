//! The flags and sentences that accompany the findings on the wire.
//!
//! A *finding* is one fault or drawback of a node (see `holdfast_health::placement`). A peer of another release may not
//! know every finding, and then judges a node by four flags in its state message.

use holdfast_health::catalog::{Finding, Findings, Grade, Rule};
use holdfast_health::placement::Reason;
use holdfast_proto::stream::NodeState;

// Nodes of other releases compare these values with the reason in a handover message. Do not reword them.
/// The reason for a switchover that an operator requested.
pub const PLANNED: &str = "planned";
/// The reason for a switchover from a drained node.
pub const DRAINED: &str = "it is drained";
/// The reason for a failback.
pub const FAILBACK: &str = "failback to a node with a higher priority";
/// The reason for a handover from a node that cannot keep the lease or the VIP.
const LATE: &str = "its lease, or the virtual address, doesn't hold here: the others' answers come too late";

/// Returns the sentence that stands for this reason in a handover message.
pub(crate) fn sentence(reason: Reason) -> &'static str {
    match reason {
        Reason::Drained => DRAINED,
        Reason::Failback => FAILBACK,
        Reason::Fault(Finding::LateAnswers | Finding::VipNotHeld) => LATE,
        Reason::Fault(finding) if finding != Finding::AgentStopping => finding.clause(),
        _ => PLANNED,
    }
}

/// The flags of `NodeState` that summarize the findings.
pub(crate) struct Flags {
    pub(crate) eligible: bool,
    pub(crate) second_best: bool,
    pub(crate) last_resort: bool,
    pub(crate) healthy_replica: bool,
}

impl Flags {
    pub(crate) fn of(findings: Findings) -> Self {
        Self {
            eligible: findings.is_ready(),
            second_best: findings.except(Rule::OfSpace).grade() <= Grade::Doubtful,
            last_resort: findings.grade() < Grade::Unable,
            healthy_replica: !findings.any(Rule::OfReplica),
        }
    }
}

/// Returns the findings that a peer reports. If it sends some that this release does not know, a finding of a
/// similar grade is derived from its flags.
pub(crate) fn findings(state: &NodeState) -> Findings {
    let known = Findings::from_bits(state.findings.unwrap_or(0));
    match state {
        _ if state.findings == Some(known.bits()) => known,
        NodeState { priority: Some(0), .. } => known.with(Finding::NeverServes),
        NodeState { eligible: true, .. } => known,
        NodeState { second_best: true, .. } => known.with(Finding::NotReady),
        NodeState { last_resort: true, .. } => known.with(Finding::FailedBefore),
        _ => known.with(Finding::NotAble),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_of_each_finding_are_read_back_as_a_similar_grade() {
        for finding in Finding::ALL {
            let flags = Flags::of(Findings::NONE.with(*finding));
            for bits in [None, Some(1 << 63)] {
                let grade = findings(&NodeState {
                    findings: bits,
                    eligible: flags.eligible,
                    second_best: flags.second_best,
                    last_resort: flags.last_resort,
                    ..NodeState::default()
                })
                .grade();
                assert_eq!(grade >= Grade::Unable, finding.grade() >= Grade::Unable, "{finding:?}");
                let is_routine = matches!(finding, Finding::BelowFloor | Finding::Updating | Finding::LeftAlone);
                assert_eq!(grade == Grade::Ready, is_routine, "{finding:?}");
            }
        }
    }
}
