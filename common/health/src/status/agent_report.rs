//! Converts between vip-agent's problems and `AgentReport`, the message that the agent sends to the daemon.
//!
//! The report has a notice for each listed problem, a bit for each finding, and sentences that say why a standby is not
//! ready.

use crate::catalog::{Finding, Findings, Grade, Mark, Problem, Rule};
use holdfast_proto::control::{AgentReport, Notice};

/// Returns a report in which only the fields that follow from these problems are set. `is_standby` is true while the
/// node has no role.
pub fn report_of(problems: &[Problem], is_standby: bool) -> AgentReport {
    let mut report = AgentReport::default();
    let mut findings = Findings::NONE;
    let mut against_eligibility = Findings::NONE;
    for problem in problems {
        if problem.is_listed {
            report.notices.push(Notice::from(problem));
        }
        let Some(finding) = problem.finding else { continue };
        findings = findings.with(finding);
        if problem.summary.is_empty() {
            continue;
        }
        // Something that the node lacks leaves it eligible. A listed problem of another kind needs no sentence.
        if problem.kind.has(Mark::Obstacle) {
            report.obstacles.push(problem.summary.clone());
        } else if !problem.is_listed {
            report.not_eligible_because.push(problem.summary.clone());
            against_eligibility = against_eligibility.with(finding);
        }
    }
    report.findings = Some(findings.bits());
    report.eligible = report.not_eligible_because.is_empty();
    // Only a daemon of release 0.5.0 reads these two flags.
    report.last_resort = is_standby && !report.eligible && against_eligibility.grade() < Grade::Unable;
    report.stopping = findings.contains(Finding::AgentStopping);
    report
}

/// Returns the problems that an agent reports.
pub fn problems_of(report: &AgentReport) -> impl Iterator<Item = Problem> {
    report.notices.iter().map(Problem::from)
}

/// Returns the problems that an agent reports about one unit.
pub fn problems_of_unit(report: &AgentReport, unit: &str) -> impl Iterator<Item = Problem> {
    problems_of(report).filter(move |problem| problem.subject == unit)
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
    fn each_problem_goes_into_the_fields_in_which_released_daemons_look_for_it() {
        let missing = Problem::new(Kind::UnitUnavailable, "no program").with_finding(Some(Finding::ProgramMissing));
        let other_version = Problem::new(Kind::VersionDiffers, "16").with_finding(Some(Finding::OtherVersion));
        let mut problems = vec![missing, other_version, Finding::Updating.into()];
        let report = report_of(&problems, true);
        assert!(report.eligible && !report.last_resort);
        assert_eq!(
            (report.notices.len(), &report.obstacles),
            (2, &vec!["no program".to_owned()])
        );
        assert_eq!(sentences_of(&report).1, Findings::NONE.with(Finding::ProgramMissing));

        problems.push(Problem::unlisted(Finding::FailedBefore, "it failed"));
        let report = report_of(&problems, true);
        assert!(!report.eligible && report.last_resort);
        problems.push(Problem::unlisted(Finding::AgentStopping, "it stops"));
        let report = report_of(&problems, true);
        assert!(report.stopping && !report.last_resort);
        assert_eq!(report.not_eligible_because, ["it failed", "it stops"]);
    }
}
