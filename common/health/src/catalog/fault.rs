//! A fault that a node has observed. The catalog's row describes the kind of fault, and `Fault` describes one instance.

use crate::catalog::{Finding, Kind};

/// Something that is wrong with a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: Kind,
    /// The unit, service or address that the fault concerns. It is often empty.
    pub subject: String,
    /// A clause that describes this instance. It is empty if another fault or the finding's own clause does that.
    pub what: String,
    /// What the fault means for the placement of the PBX, if anything.
    pub finding: Option<Finding>,
    /// This is present if status lists the fault as a problem of its own.
    pub alarm: Option<Alarm>,
    /// True if the fault keeps the active node from serving, and nothing that vip-agent could do has helped.
    pub is_beyond_repair: bool,
}

/// What status needs to list a fault as a problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alarm {
    pub advice: String,
    /// When the fault began, or 0 if that is not known.
    pub since_unix_ms: u64,
    pub needs_action: bool,
}

impl Fault {
    /// Returns a fault that status lists with the advice of its row.
    pub fn alarm(kind: Kind, what: impl Into<String>) -> Self {
        Self {
            kind,
            subject: String::new(),
            what: what.into(),
            finding: None,
            alarm: Some(Alarm {
                advice: kind.advice(),
                since_unix_ms: 0,
                needs_action: kind.needs_action(),
            }),
            is_beyond_repair: false,
        }
    }

    /// Returns a fault that affects the node's grade, but that status does not list as a problem of its own.
    pub fn found(finding: Finding, what: impl Into<String>) -> Self {
        Self {
            kind: finding.kind(),
            subject: String::new(),
            what: what.into(),
            finding: Some(finding),
            alarm: None,
            is_beyond_repair: false,
        }
    }

    /// Sets the unit, service or address that the fault concerns.
    #[must_use]
    pub fn about(mut self, subject: &str) -> Self {
        subject.clone_into(&mut self.subject);
        self
    }

    /// Replaces the advice of the row with more specific steps.
    #[must_use]
    pub fn advise(mut self, advice: impl Into<String>) -> Self {
        if let Some(alarm) = &mut self.alarm {
            alarm.advice = advice.into();
        }
        self
    }

    #[must_use]
    pub fn with_finding(self, finding: Option<Finding>) -> Self {
        Self { finding, ..self }
    }

    #[must_use]
    pub fn beyond_repair(self, is_beyond_repair: bool) -> Self {
        Self {
            is_beyond_repair,
            ..self
        }
    }
}

impl From<Finding> for Fault {
    fn from(finding: Finding) -> Self {
        Self::found(finding, "")
    }
}
