//! Converts between vip-agent's list of faults and `AgentReport`, the message that the agent sends to the daemon.
//!
//! Current releases read the report's *findings*, a bit for each fault that affects where the PBX runs. Older releases
//! read only its flags and sentences, so each report has both forms.

use crate::catalog::{Fault, Finding, Findings, Grade, Mark, Rule};
use holdfast_proto::control::{AgentReport, Notice};

/// Returns a report in which only the fields that follow from these faults are set. `is_standby` is true while the node
/// has no role.
pub fn report_of(faults: &[Fault], is_standby: bool) -> AgentReport {
    let findings: Findings = faults.iter().filter_map(|fault| fault.finding).collect();
    // A fault with a finding and a text becomes a sentence in one of two lists. An obstacle is something that the node
    // lacks. An objection makes the node ineligible, unless the fault is already reported as an alarm.
    let described = faults
        .iter()
        .filter(|fault| fault.finding.is_some() && !fault.what.is_empty());
    let (obstacles, mut objections): (Vec<_>, Vec<_>) = described.partition(|fault| fault.kind.has(Mark::Obstacle));
    objections.retain(|fault| fault.alarm.is_none());
    let objection_findings: Findings = objections.iter().filter_map(|fault| fault.finding).collect();
    let beyond_repair = || faults.iter().filter(|fault| fault.is_beyond_repair);
    AgentReport {
        findings: Some(findings.bits()),
        notices: faults.iter().filter_map(notice).collect(),
        eligible: objections.is_empty(),
        not_eligible_because: sentences(&objections),
        obstacles: sentences(&obstacles),
        last_resort: is_standby && !objections.is_empty() && objection_findings.grade() < Grade::Unable,
        gives_up: beyond_repair().next().is_some(),
        pbx_failed: beyond_repair().any(|fault| fault.finding == Some(Finding::PbxFailed)),
        stopping: findings.contains(Finding::AgentStopping),
        ..AgentReport::default()
    }
}

fn sentences(faults: &[&Fault]) -> Vec<String> {
    faults.iter().map(|fault| fault.what.clone()).collect()
}

/// Returns the notice for a fault that status lists as a problem of its own.
fn notice(fault: &Fault) -> Option<Notice> {
    let alarm = fault.alarm.as_ref()?;
    Some(Notice {
        id: fault.kind.id().to_owned(),
        subject: fault.subject.clone(),
        what: fault.what.clone(),
        advice: alarm.advice.clone(),
        since_unix_ms: alarm.since_unix_ms,
        serious: alarm.needs_action,
    })
}

/// Returns the findings that an agent reports.
pub fn findings_of(report: &AgentReport) -> Findings {
    Findings::from_bits(report.findings())
}

/// Returns a standby's reasons for not being ready, and the findings that they explain.
pub fn sentences_of(report: &AgentReport) -> (Vec<String>, Findings) {
    let sentences = [&report.not_eligible_because[..], &report.obstacles].concat();
    let explained = match sentences.is_empty() {
        true => Findings::NONE,
        false => findings_of(report).except(Rule::NoDetails),
    };
    (sentences, explained)
}

#[cfg(test)]
mod tests {
    use crate::catalog::Kind;

    use super::*;

    #[test]
    fn each_fault_goes_into_the_fields_in_which_released_daemons_look_for_it() {
        let missing = Fault::alarm(Kind::UnitUnavailable, "no program").with_finding(Some(Finding::ProgramMissing));
        let other_version = Fault::alarm(Kind::VersionDiffers, "16").with_finding(Some(Finding::OtherVersion));
        let mut faults = vec![missing, other_version, Finding::Updating.into()];
        let report = report_of(&faults, true);
        assert!(report.eligible && !report.last_resort);
        assert_eq!(
            (report.notices.len(), &report.obstacles),
            (2, &vec!["no program".to_owned()])
        );
        assert_eq!(sentences_of(&report).1, Findings::NONE.with(Finding::ProgramMissing));

        faults.push(Fault::found(Finding::FailedBefore, "it failed"));
        let report = report_of(&faults, true);
        assert!(!report.eligible && report.last_resort && !report.gives_up);
        faults.push(Fault::found(Finding::AgentStopping, "it stops"));
        let report = report_of(&faults, true);
        assert!(report.stopping && !report.last_resort);
        assert_eq!(report.not_eligible_because, ["it failed", "it stops"]);

        for (finding, pbx_failed) in [(Finding::VipFailed, false), (Finding::PbxFailed, true)] {
            assert!(!report_of(&[finding.into()], false).gives_up);
            let report = report_of(&[Fault::from(finding).beyond_repair(true)], false);
            assert_eq!((report.gives_up, report.pbx_failed), (true, pbx_failed));
        }
    }
}
