//! Findings and grades, which express what the faults of a node mean for the placement of the PBX.
//!
//! "The role" is the active role: the node that has it runs the PBX. `rows.rs` lists the findings, and
//! `docs/internals/placement.md` explains how they are used.

use serde::{Deserialize, Serialize};

use crate::catalog::{Finding, Kind};

/// How well a node would serve. The best grade comes first, so a lower value is better. A node has the grade of its
/// worst finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Grade {
    Ready,
    /// The node serves, but slowly or without new recordings.
    Strained,
    /// Some phones or trunks have no service.
    Partial,
    /// The node differs from the active node, so the PBX may not work there.
    Doubtful,
    /// Only the node's own network has service.
    CutOff,
    /// The node gives no service, or gave none when it was last active.
    Failed,
    /// The node is known not to work, and is tried only when no other node can take the role.
    Broken,
    /// The node cannot take the role.
    Unable,
    /// An operator has excluded the node, by a drain or by priority 0.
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

/// A property of a finding that some code treats specially. Each row of the catalog lists the rules of its findings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The finding moves the role even while maintenance or a stop pins it in place, because the node has halted, or
    /// its mount, its disk, its agent or its lease has failed.
    EndsPin,
    /// Not even `--force` moves the role to a node with this finding. That is also true of the grades `Unable` and
    /// `Barred`.
    RefusesForce,
    /// Any node may have the finding merely because it is active, so it may reappear on the next active node.
    FollowsRole,
    /// Status still counts such a standby as ready, because the finding is routine or hits all nodes at once.
    Routine,
    /// The node is starting or catching up. That ends within moments, so a vacant role may wait for the node.
    Arriving,
    /// A running package update may cause the finding for a moment.
    OfUpdate,
    /// The finding describes the node's contact with the present leader, and may end under another leader.
    OfLeader,
    /// The node cannot store entries now, so it is of no use as the second node of a quorum.
    NoQuorum,
    /// A suspended node with this finding still gets the first chance to be elected again. A fault of its network is
    /// usually the outage that is just ending, and a lack of free space is not urgent.
    MayResume,
    /// On the active node, the finding means that no phone reaches the VIP.
    SilencesVip,
    /// The finding does not matter on a node with priority 0, which never serves. That is also true of all findings
    /// that vip-agent reports.
    OfServer,
    /// vip-agent reports the finding without a sentence that gives the details.
    NoDetails,
    /// The replica is not healthy, so it is no source for a repair. This clears the flag `NodeState.healthy_replica`.
    OfReplica,
    /// The finding is about free space, and leaves the flag `NodeState.second_best` set.
    OfSpace,
}

/// What the catalog declares about one finding.
pub(crate) struct FindingRow {
    pub(crate) kind: Kind,
    pub(crate) grade: Grade,
    pub(crate) patience_ms: Option<u64>,
    pub(crate) rules: &'static [Rule],
    pub(crate) clause: &'static str,
}

impl Finding {
    /// Returns the kind of problem under which the manual explains the finding.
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

    /// Returns the finding as a clause about its node, such as "its disk is slow".
    pub fn clause(self) -> &'static str {
        self.row().clause
    }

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

/// A set of findings, with one bit for each. JSON has it as a list of names.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Finding>", into = "Vec<Finding>")]
pub struct Findings(u64);

impl Findings {
    pub const NONE: Self = Self(0);

    /// Returns the set with these bits. It ignores the bits that this release does not know.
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
        let mut remaining_bits = self.0;
        std::iter::from_fn(move || {
            let finding = Finding::ALL.get(remaining_bits.trailing_zeros() as usize)?;
            // Clear the lowest bit that is set.
            remaining_bits &= remaining_bits - 1;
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

    /// Returns the findings that count against the active node, which are those with a patience.
    #[must_use]
    pub fn while_active(self) -> Self {
        self.iter().filter(|finding| finding.patience_ms().is_some()).collect()
    }

    /// Returns the findings that do not have this rule.
    #[must_use]
    pub fn except(self, rule: Rule) -> Self {
        self.iter().filter(|finding| !finding.has(rule)).collect()
    }

    /// Returns true if one of the findings has this rule.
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
