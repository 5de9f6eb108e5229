//! `Problem`, which carries something that is wrong from the code that observes it to status, the events and the
//! alerts.
//!
//! The catalog's row describes a kind of problem, and a `Problem` describes one instance. Between processes it travels
//! as the message `Notice`, and this file has both conversions.

use holdfast_proto::control::Notice;

use crate::catalog::{Finding, Kind, Mark, Severity};

/// One thing that is wrong. Its texts may quote file names and the output of units, which `assess` makes printable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub kind: Kind,
    /// The id of a problem from a newer release, whose kind is `Unclassified` here.
    unknown_id: Option<String>,
    /// The unit, peer or path that distinguishes this problem from another of the same kind and node. It is often
    /// empty.
    pub subject: String,
    /// What is wrong. A node reports a clause, to which `assess` adds the node's name. Numbers in it may change from
    /// call to call.
    pub summary: String,
    /// What happens automatically, or what to do.
    pub advice: String,
    /// When the problem began, in milliseconds since the Unix epoch; 0 if that is not known.
    pub since: u64,
    /// False if the problem ends automatically or an operator asked for it. `status` marks the others with `!`.
    pub needs_action: bool,

    // Only vip-agent sets the next two fields.
    /// What the problem means for the placement of the PBX, if anything.
    pub finding: Option<Finding>,
    /// False if status shows the problem only as a reason why its node is not ready.
    pub is_listed: bool,

    // `assess` decides the remaining fields, because they depend on the state of the whole cluster.
    pub severity: Severity,
    /// The node that has the problem; `None` if it concerns the whole cluster.
    pub node: Option<String>,
    /// True if a running drill or procedure causes the problem on purpose.
    pub is_planned: bool,
}

impl Problem {
    /// Returns a problem with the level and the advice of its row in the catalog.
    pub fn new(kind: Kind, summary: impl Into<String>) -> Self {
        Self::without_advice(kind, summary.into()).advise(kind.advice())
    }

    /// Returns a problem that affects its node's grade, but that status does not list. The summary is empty if another
    /// problem or the finding's own clause describes it.
    pub fn unlisted(finding: Finding, summary: impl Into<String>) -> Self {
        Self {
            finding: Some(finding),
            is_listed: false,
            ..Self::without_advice(finding.kind(), summary.into())
        }
    }

    fn without_advice(kind: Kind, summary: String) -> Self {
        Self {
            kind,
            unknown_id: None,
            subject: String::new(),
            summary,
            advice: String::new(),
            since: 0,
            needs_action: kind.needs_action(),
            finding: None,
            is_listed: true,
            severity: kind.severity(),
            node: None,
            is_planned: false,
        }
    }

    /// Returns the first problem of this kind that a daemon or an agent has reported.
    pub fn find<'a>(notices: impl IntoIterator<Item = &'a Notice>, kind: Kind) -> Option<Self> {
        notices
            .into_iter()
            .find(|notice| notice.id == kind.id())
            .map(Self::from)
    }

    /// Returns the id under which users know the problem.
    pub fn id(&self) -> &str {
        self.unknown_id.as_deref().unwrap_or(self.kind.id())
    }

    /// Returns a key that is unique within an assessment and stays the same for as long as the problem lasts.
    pub fn key(&self) -> String {
        let node = self.node.as_deref().filter(|_| !self.kind.has(Mark::OfLinks));
        format!("{}/{}/{}", self.id(), node.unwrap_or(""), self.subject)
    }

    pub(crate) fn is_on(&self, node: &str) -> bool {
        self.node.as_deref() == Some(node)
    }

    /// Sets the problem's subject.
    #[must_use]
    pub fn about(mut self, subject: &str) -> Self {
        subject.clone_into(&mut self.subject);
        self
    }

    /// Replaces the advice of the row with more specific steps.
    #[must_use]
    pub fn advise(mut self, advice: impl Into<String>) -> Self {
        self.advice = advice.into();
        self
    }

    #[must_use]
    pub fn since(self, since: u64) -> Self {
        Self { since, ..self }
    }

    #[must_use]
    pub fn needs_action(self, needs_action: bool) -> Self {
        Self { needs_action, ..self }
    }

    #[must_use]
    pub fn with_finding(self, finding: Option<Finding>) -> Self {
        Self { finding, ..self }
    }

    #[must_use]
    pub fn severity(self, severity: Severity) -> Self {
        Self { severity, ..self }
    }

    /// Sets the node that has the problem.
    #[must_use]
    pub fn on(mut self, node: &str) -> Self {
        self.node = Some(node.to_owned());
        self
    }
}

impl From<Finding> for Problem {
    fn from(finding: Finding) -> Self {
        Self::unlisted(finding, "")
    }
}

impl From<&Problem> for Notice {
    fn from(problem: &Problem) -> Self {
        Self {
            id: problem.id().to_owned(),
            subject: problem.subject.clone(),
            what: problem.summary.clone(),
            advice: problem.advice.clone(),
            since_unix_ms: problem.since,
            serious: problem.needs_action,
        }
    }
}

impl From<&Notice> for Problem {
    fn from(notice: &Notice) -> Self {
        let kind = Kind::from_id(&notice.id);
        Self {
            unknown_id: (kind.is_none() && !notice.id.is_empty()).then(|| notice.id.clone()),
            subject: notice.subject.clone(),
            advice: notice.advice.clone(),
            since: notice.since_unix_ms,
            needs_action: notice.serious,
            ..Self::without_advice(kind.unwrap_or(Kind::Unclassified), notice.what.clone())
        }
    }
}
