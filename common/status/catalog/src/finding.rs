//! The findings: what the faults of a node mean for the placement of the PBX.

use serde::{Deserialize, Serialize};

use crate::{Finding, Kind};

/// How well a node would serve, best first. A node has the grade of its worst finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Grade {
    Ready,
    /// It serves, but slowly or without new recordings.
    Strained,
    /// Some phones or trunks have no service.
    Partial,
    /// It differs from the active node, so the PBX may not work there.
    Doubtful,
    /// Only its own network has service.
    CutOff,
    /// It gives no service, or gave none when it was last active.
    Failed,
    /// It is known not to work, and is tried only when no other node can be.
    Broken,
    /// It cannot take the role.
    Unable,
    /// An operator has excluded it.
    Barred,
}

impl Grade {
    pub const ALL: [Self; 9] = {
        use Grade::*;
        [
            Ready, Strained, Partial, Doubtful, CutOff, Failed, Broken, Unable, Barred,
        ]
    };

    pub fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Strained => "strained",
            Self::Partial => "partial",
            Self::Doubtful => "doubtful",
            Self::CutOff => "cut-off",
            Self::Failed => "failed",
            Self::Broken => "broken",
            Self::Unable => "unable",
            Self::Barred => "barred",
        }
    }
}

/// How a finding is treated, beyond its grade and its patience.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// It moves the role even during maintenance or a stop, because the node has lost its mount or its agent.
    EndsPin,
    /// Not even `--force` moves the role to such a node. That is also true of every grade from `Unable` on.
    RefusesForce,
    /// Any node may have it merely because it is active.
    FollowsRole,
    /// Status still counts such a standby as ready, because the finding is routine or hits all nodes at once.
    Routine,
    /// It ends within moments, so a vacant role may wait for the node.
    Arriving,
    /// A running package update may cause it for a moment.
    OfUpdate,
    /// It describes the node's contact with the present leader, and may end under another.
    OfLeader,
    /// The node cannot store entries now, so it is of no use as the second node of a quorum.
    NoQuorum,
    /// A suspended node still gets the first chance to be elected again. A fault of its network is usually the outage
    /// that is just ending, and its free space is not urgent.
    MayResume,
    /// On the active node, it means that no phone reaches the VIP.
    SilencesVip,
    /// It does not matter on a node with priority 0. That is also true of all that vip-agent finds.
    OfServer,
    /// vip-agent reports it without a sentence that gives the details.
    NoDetails,
    /// For older releases: it clears the flag `healthy_replica`.
    OfReplica,
    /// For older releases: it leaves the flag `second_best` set.
    OfSpace,
    /// For older releases: a node does not report it during `holdfast switchover --force`.
    HiddenByForce,
}

pub(crate) struct FindingRow {
    pub(crate) kind: Kind,
    pub(crate) grade: Grade,
    pub(crate) patience_ms: Option<u64>,
    pub(crate) rules: &'static [Rule],
    pub(crate) clause: &'static str,
}

impl Finding {
    /// Returns the kind of problem under which the manual explains it.
    #[doc(hidden)]
    pub fn kind(self) -> Kind {
        self.row().kind
    }

    pub fn grade(self) -> Grade {
        self.row().grade
    }

    /// Returns how long the finding must last on the active node before the PBX leaves. `None` means that it counts
    /// only against a standby: a PBX that works needs no prediction of whether it would.
    pub fn patience_ms(self) -> Option<u64> {
        self.row().patience_ms
    }

    /// Returns the finding as a clause about its node.
    pub fn clause(self) -> &'static str {
        self.row().clause
    }

    #[doc(hidden)]
    pub fn has(self, rule: Rule) -> bool {
        self.row().rules.contains(&rule)
    }

    /// Returns true if the finding moves the role even during maintenance or a stop.
    pub fn ends_pin(self) -> bool {
        self.has(Rule::EndsPin)
    }

    /// Returns true if not even `--force` moves the role to a node with this finding.
    pub fn refuses_force(self) -> bool {
        self.grade() >= Grade::Unable || self.has(Rule::RefusesForce)
    }

    /// Returns true if any node may have this finding merely because it is active.
    pub fn follows_role(self) -> bool {
        self.has(Rule::FollowsRole)
    }
}

/// A set of findings.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Finding>", into = "Vec<Finding>")]
pub struct Findings(u64);

impl Findings {
    pub const NONE: Self = Self(0);

    /// Ignores the bits that this release does not know.
    pub fn from_bits(bits: u64) -> Self {
        Self(bits & (u64::MAX >> (64 - Finding::ALL.len())))
    }

    pub fn bits(self) -> u64 {
        self.0
    }

    pub fn contains(self, finding: Finding) -> bool {
        self.0 >> finding as u32 & 1 == 1
    }

    pub fn iter(self) -> impl Iterator<Item = Finding> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let finding = Finding::ALL.get(rest.trailing_zeros() as usize)?;
            rest &= rest - 1;
            Some(*finding)
        })
    }

    #[must_use]
    pub fn with(self, finding: Finding) -> Self {
        self.with_if(true, finding)
    }

    #[must_use]
    pub fn with_if(self, is_found: bool, finding: Finding) -> Self {
        Self(self.0 | u64::from(is_found) << finding as u32)
    }

    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    #[must_use]
    pub fn without(self, findings: &[Finding]) -> Self {
        self.iter().filter(|finding| !findings.contains(finding)).collect()
    }

    /// Returns those that count against a node with the active role.
    #[must_use]
    pub fn while_active(self) -> Self {
        self.iter().filter(|finding| finding.patience_ms().is_some()).collect()
    }

    /// Returns those to which the rule does not apply.
    #[doc(hidden)]
    #[must_use]
    pub fn except(self, rule: Rule) -> Self {
        self.iter().filter(|finding| !finding.has(rule)).collect()
    }

    #[doc(hidden)]
    pub fn any(self, rule: Rule) -> bool {
        self.iter().any(|finding| finding.has(rule))
    }

    /// Returns true if status counts a standby with these findings as ready.
    pub fn is_ready(self) -> bool {
        self.except(Rule::Routine) == Self::NONE
    }

    pub fn worst(self) -> Option<Finding> {
        self.iter().max_by_key(|finding| finding.grade())
    }

    pub fn grade(self) -> Grade {
        self.worst().map_or(Grade::Ready, Finding::grade)
    }
}

impl FromIterator<Finding> for Findings {
    fn from_iter<I: IntoIterator<Item = Finding>>(findings: I) -> Self {
        findings.into_iter().fold(Self::NONE, Self::with)
    }
}

impl From<Vec<Finding>> for Findings {
    fn from(findings: Vec<Finding>) -> Self {
        Self::from_iter(findings)
    }
}

impl From<Findings> for Vec<Finding> {
    fn from(findings: Findings) -> Self {
        findings.iter().collect()
    }
}

impl std::fmt::Debug for Findings {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_set().entries(self.iter()).finish()
    }
}
