//! The model that `status`, `health`, events, metrics and the web page share: one verdict and a list of problems.

use crate::catalog::{Problem, Severity};
use serde::{Deserialize, Serialize};

/// The verdict on the whole cluster. Its number is the exit code of `holdfast health` and the value of the metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// The PBX is served, all three nodes are up, and a standby could take over.
    Ok = 0,
    /// The PBX is served, but redundancy is reduced or an operator should act.
    Degraded = 1,
    /// There is no service, or a part that calls need is down.
    Critical = 2,
}

impl Health {
    /// Returns the value of `health` in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Degraded => "degraded",
            Self::Critical => "critical",
        }
    }
}

/// The verdict and the problems that lead to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assessment {
    pub health: Health,
    /// The most severe problem comes first.
    pub problems: Vec<Problem>,
}

impl Assessment {
    /// Sorts the problems and derives the verdict from the worst one.
    pub fn of(mut problems: Vec<Problem>) -> Self {
        problems.sort_by_key(|problem| std::cmp::Reverse((problem.severity, problem.needs_action)));
        let health = match problems.first().map(|worst| worst.severity) {
            None | Some(Severity::Info) => Health::Ok,
            Some(Severity::Warning) => Health::Degraded,
            Some(Severity::Critical) => Health::Critical,
        };
        Self { health, problems }
    }
}
