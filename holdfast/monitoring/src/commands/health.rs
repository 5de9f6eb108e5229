//! `holdfast health`: the verdict in one line, with the exit codes of a Nagios plugin.

use std::process::ExitCode;

use clap::Args;
use holdfast_cluster::error::Result;
use holdfast_cluster::terminal::output;
use holdfast_cluster::terminal::target::Target;
use holdfast_health::status::Assessment;
use holdfast_system::escape::printable;

use crate::commands::status;

/// The exit code for a verdict that cannot be determined.
pub const UNKNOWN: u8 = 3;

const HELP: &str = "\
Exit codes:
  0  OK        the PBX is served, and each standby is ready unless it has priority 0
  1  DEGRADED  the PBX is served, but redundancy is reduced or something needs action
  2  CRITICAL  there is no service, or a part that calls need is down
  3  UNKNOWN   this node's daemon did not answer, or the arguments are wrong

Members of the group holdfast may run this without root.

Example:
  holdfast health";

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Health {
    #[command(flatten)]
    target: Target,
}

impl Health {
    pub fn run(self) -> Result<ExitCode> {
        let (code, line) = match status::fetch(&self.target) {
            Ok(status) => {
                let assessment = holdfast_health::status::assess(&status);
                let line = holdfast_health::status::headline(&status, &assessment) + &details(&assessment);
                (assessment.health as u8, line)
            }
            Err(error) => (
                UNKNOWN,
                format!(
                    "UNKNOWN: [{}] {error}",
                    holdfast_health::catalog::Kind::DaemonUnreachable.id()
                ),
            ),
        };
        // Nagios takes whatever follows a vertical bar for performance data.
        output::print(&format!("{}\n", printable(&line).replace('|', r"\x7c")))?;
        Ok(ExitCode::from(code))
    }
}

/// Returns the summary of the worst problem, which the headline names, and the ids of the others that affect the
/// verdict.
fn details(assessment: &Assessment) -> String {
    let problems = assessment.problems.iter();
    let mut problems = problems.filter(|problem| problem.severity > holdfast_health::catalog::Severity::Info);
    let Some(worst) = problems.next() else {
        return String::new();
    };
    let others: Vec<&str> = problems.map(|problem| problem.id()).collect();
    let also = if others.is_empty() {
        String::new()
    } else {
        format!("; also {}", others.join(", "))
    };
    format!(" {}{also}", worst.summary)
}
