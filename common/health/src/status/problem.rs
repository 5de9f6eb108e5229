//! The model that `status`, `health`, events, metrics and the web page share: one verdict and a list of problems.

use crate::catalog::{Kind, Mark, Severity, Topic};
use serde::{Deserialize, Serialize};

/// The verdict on the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// The PBX is served, all three nodes are up, and a standby could take over.
    Ok,
    /// The PBX is served, but redundancy is reduced or an operator should act.
    Degraded,
    /// There is no service, or a part that calls need is down.
    Critical,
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

fn health(severity: Severity) -> Health {
    match severity {
        Severity::Info => Health::Ok,
        Severity::Warning => Health::Degraded,
        Severity::Critical => Health::Critical,
    }
}

/// One thing that is wrong. Its texts may quote file names and the output of units, but hold no control characters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The id of a [`Kind`], or an id from a peer that runs a newer release.
    pub id: String,
    pub severity: Severity,
    /// The node that has the problem; `None` if it concerns the whole cluster.
    pub node: Option<String>,
    /// The unit, peer or path that distinguishes this problem from another with the same id and node. It is often
    /// empty.
    pub subject: String,
    /// When the problem began, in milliseconds since the Unix epoch; 0 if that is not known.
    pub since: u64,
    /// What is wrong, in one sentence that names the node. Numbers in it may change from call to call.
    pub summary: String,
    /// What happens automatically, or what to do.
    pub advice: String,
    /// False if the problem ends automatically or an operator asked for it. `status` marks the others with `!`.
    pub needs_action: bool,
    /// True if a running drill or procedure causes the problem on purpose.
    pub is_planned: bool,
}

impl Problem {
    /// Returns a problem of the whole cluster, with the severity and the advice from the catalog.
    pub(super) fn new(kind: Kind, summary: impl Into<String>) -> Self {
        Self {
            id: kind.id().to_owned(),
            severity: kind.severity(),
            node: None,
            subject: String::new(),
            since: 0,
            summary: summary.into(),
            advice: kind.advice(),
            needs_action: kind.needs_action(),
            is_planned: false,
        }
    }

    /// Returns the problem's kind in the catalog, or `None` for a problem of a newer release.
    pub fn kind(&self) -> Option<Kind> {
        Kind::from_id(&self.id)
    }

    pub fn is_any(&self, kinds: &[Kind]) -> bool {
        kinds.iter().any(|kind| self.id == *kind)
    }

    pub fn has(&self, mark: Mark) -> bool {
        self.kind().is_some_and(|kind| kind.has(mark))
    }

    pub(super) fn concerns(&self, topic: Topic) -> bool {
        self.kind().is_some_and(|kind| kind.topic() == topic)
    }

    pub(super) fn severity(self, severity: Severity) -> Self {
        Self { severity, ..self }
    }

    pub(super) fn advice(self, advice: impl Into<String>) -> Self {
        Self {
            advice: advice.into(),
            ..self
        }
    }

    /// Sets the node that has the problem.
    pub(super) fn on(mut self, node: &str) -> Self {
        self.node = Some(node.to_owned());
        self
    }

    /// Sets the problem's subject.
    pub(super) fn about(mut self, subject: &str) -> Self {
        subject.clone_into(&mut self.subject);
        self
    }

    pub(super) fn since(self, since: u64) -> Self {
        Self { since, ..self }
    }

    /// Marks the problem as one that needs no action.
    pub(super) fn passing(mut self) -> Self {
        self.needs_action = false;
        self
    }

    pub(super) fn is_on(&self, node: &str) -> bool {
        self.node.as_deref() == Some(node)
    }

    /// Returns a key that is unique within an assessment and stays the same for as long as the problem lasts.
    pub fn key(&self) -> String {
        let node = self.node.as_deref().filter(|_| !self.has(Mark::OfLinks));
        format!("{}/{}/{}", self.id, node.unwrap_or(""), self.subject)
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
        let health = problems.first().map_or(Health::Ok, |worst| health(worst.severity));
        Self { health, problems }
    }
}
