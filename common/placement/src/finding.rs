//! What can be wrong with a node, and the table that grades it.

use serde::{Deserialize, Serialize};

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

macro_rules! table {
    ($($finding:ident: $grade:ident, $patience_ms:expr, $clause:literal;)*) => {
        /// One fault or drawback of a node. Its position is its bit on the wire, so new ones go at the end.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum Finding { $(#[doc = $clause] $finding),* }

        impl Finding {
            pub const ALL: &[Self] = &[$(Self::$finding),*];

            pub fn grade(self) -> Grade {
                match self { $(Self::$finding => Grade::$grade),* }
            }

            /// Returns how long the finding must last on the active node before the PBX leaves. `None` means that it
            /// counts only against a standby: a PBX that works needs no prediction of whether it would.
            pub fn patience_ms(self) -> Option<u64> {
                match self { $(Self::$finding => $patience_ms),* }
            }

            /// Returns the finding as a clause about its node.
            pub fn clause(self) -> &'static str {
                match self { $(Self::$finding => $clause),* }
            }
        }
    };
}

const STANDBY: Option<u64> = None;
/// The finding is no fault. It keeps the role where it is.
const PIN: Option<u64> = None;
const AT_ONCE: Option<u64> = Some(0);
/// This is a little less than a cut of the replication link needs to cause a failover.
const LINK: Option<u64> = Some(700);
/// By then the peers have reported whether they have the same fault.
const SECOND: Option<u64> = Some(1000);
/// vip-agent has already watched such a fault for up to four seconds when it reports it.
const NETWORK: Option<u64> = Some(6000);

table! {
    SlowDisk: Strained, SECOND, "its disk is slow";
    BelowFloor: Strained, Some(600_000), "its disk is below the floor for new recordings";
    DiskRecovering: Strained, STANDBY, "its disk has only just recovered from a fault";

    TargetUnreachable: Partial, NETWORK, "it cannot reach a trunk or gateway that another node reaches";
    AdditionalVipFailed: Partial, NETWORK, "an additional VIP does not work on it";
    AdditionalLinkDown: Partial, LINK, "the interface of an additional VIP has no link";

    OtherSoftware: Doubtful, STANDBY, "its software differs from the active node's";
    OtherAccounts: Doubtful, STANDBY, "its accounts or ports differ from the active node's";
    OtherRoutes: Doubtful, STANDBY, "its routes differ from the active node's";
    Divergent: Doubtful, STANDBY, "its replica differs from the other two";
    Backlog: Doubtful, STANDBY, "it is still applying received changes";
    NotReady: Doubtful, STANDBY, "it runs another release and reports a drawback";

    GatewayUnreachable: CutOff, NETWORK, "it cannot reach the default gateway";

    PbxFailed: Failed, SECOND, "the PBX failed on it, and restarts did not help";
    VipFailed: Failed, NETWORK, "phones cannot reach the VIP on it";
    LinkDown: Failed, LINK, "the interface of its VIP has no link";
    VipNotHeld: Failed, AT_ONCE, "it has not held the VIP for ten seconds";
    LateAnswers: Failed, AT_ONCE, "it has been unable to keep the lease for ten seconds";
    BelowReserve: Failed, SECOND, "its disk is below the reserve of bytes or inodes";
    DiskFull: Failed, SECOND, "its disk is full";
    DiskUnreadable: Failed, SECOND, "its disk cannot be read";
    FailedBefore: Failed, STANDBY, "the PBX or the VIP failed when it was last active";

    DiskStalled: Broken, SECOND, "its disk does not respond";
    ProgramMissing: Broken, STANDBY, "it lacks a program or file that the PBX needs";
    ImageMissing: Broken, STANDBY, "it lacks an image that the PBX needs";
    EngineDown: Broken, STANDBY, "its units cannot be started or checked";

    AgentMissing: Unable, Some(10_000), "its vip-agent is not connected";
    AgentStopping: Unable, AT_ONCE, "its vip-agent is being stopped";
    AgentWithoutUnits: Unable, SECOND, "its vip-agent was started with priority 0";
    MountFailed: Unable, AT_ONCE, "its mount failed";
    Halted: Unable, SECOND, "it has halted";
    NoInterface: Unable, STANDBY, "it has no interface for the VIP";
    PbxNotStopped: Unable, STANDBY, "its units are not known to be stopped";
    Starting: Unable, STANDBY, "it has just started";
    Unreachable: Unable, STANDBY, "it is unreachable";
    NotReceiving: Unable, STANDBY, "changes do not arrive there";
    CatchingUp: Unable, STANDBY, "it is catching up";
    NeedsResync: Unable, STANDBY, "it needs a resync";
    Joining: Unable, STANDBY, "it is still joining after `holdfast recover --alone`";
    NotAble: Unable, STANDBY, "it runs another release and reports that it cannot take over";

    NeverServes: Barred, STANDBY, "its priority is 0";
    Drained: Barred, STANDBY, "it is drained";

    LeftAlone: Ready, PIN, "somebody has stopped its PBX, or is restarting or upgrading it";
    Updating: Strained, STANDBY, "a package update is running on it";
    OtherVersion: Unable, STANDBY, "its database has another major version than the data";
}

impl Finding {
    /// Returns true if the finding moves the role even during maintenance or a stop, because the node has lost its
    /// mount or its agent.
    pub fn ends_pin(self) -> bool {
        use Finding::*;
        matches!(
            self,
            LateAnswers | DiskFull | DiskUnreadable | DiskStalled | MountFailed | Halted | AgentMissing | AgentStopping
        )
    }

    /// Returns true if not even `--force` moves the role to a node with this finding.
    pub fn refuses_force(self) -> bool {
        self.grade() >= Grade::Unable || matches!(self, Self::ImageMissing | Self::Divergent)
    }

    /// Returns true if any node may have this finding merely because it is active.
    pub fn follows_role(self) -> bool {
        matches!(self, Self::SlowDisk | Self::VipNotHeld | Self::LateAnswers)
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

    /// Returns true if status counts a standby with these findings as ready. A floor is often reached on all nodes
    /// at once, and an update is routine.
    pub fn is_ready(self) -> bool {
        self.without(&[Finding::BelowFloor, Finding::Updating, Finding::LeftAlone]) == Self::NONE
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
