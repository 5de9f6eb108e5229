//! The input of `place`. Nodes exchange it and events keep it as JSON, so fields are only ever added, with a default.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Finding, Findings, Grade};

/// One of the three nodes, by its position in the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u64", into = "u64")]
pub struct Node(u8);

impl Node {
    pub const ALL: [Self; 3] = [Self(0), Self(1), Self(2)];

    pub fn index(self) -> usize {
        self.0.into()
    }

    #[doc(hidden)]
    pub fn others(self) -> [Self; 2] {
        let [one, other] = [1, 2].map(|step| Self((self.0 + step) % 3));
        [one.min(other), one.max(other)]
    }

    /// Returns the Raft id, which counts from 1.
    pub fn id(self) -> u64 {
        u64::from(self.0) + 1
    }
}

impl TryFrom<u64> for Node {
    type Error = &'static str;

    fn try_from(id: u64) -> Result<Self, Self::Error> {
        let node = Self::ALL.into_iter().find(|node| node.id() == id);
        node.ok_or("a node's id is 1, 2 or 3")
    }
}

impl From<Node> for u64 {
    fn from(node: Node) -> Self {
        node.id()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts {
    pub nodes: [NodeFacts; 3],
    pub role: Role,
    pub orders: Orders,
    /// The calls in progress, if a unit counts them.
    pub calls: Option<u64>,
    pub history: History,
    pub vetoes: Vetoes,
    /// True while one node is its own quorum, after `holdfast recover --alone`.
    pub is_alone: bool,
    /// The pairs of nodes between which replication is known not to work in both directions.
    #[serde(default)]
    pub cut_links: Vec<[Node; 2]>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    pub priority: u32,
    /// Each finding, with how many milliseconds it has lasted.
    pub findings: BTreeMap<Finding, u64>,
    /// Each grade that the node has had before, with how many milliseconds ago that ended.
    pub earlier_grades: BTreeMap<Grade, u64>,
    /// True if it may have just died: an election has replaced it as the leader, or it does not follow the new one yet.
    pub is_suspect: bool,
    /// The end of its log. Of two equal standbys, the more up-to-date one takes over.
    pub last_index: u64,
    /// What an unreachable node reports about itself, if the third node still has contact with it.
    #[serde(default)]
    pub relayed: Option<Findings>,
}

/// Who has the active role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    Active(Node),
    /// The node keeps its PBX, but has no lease or cannot write.
    Suspended(Node),
    /// This leader has been without the role for so long.
    Vacant {
        leader: Node,
        claim: Claim,
        for_ms: u64,
    },
    NoLeader,
}

/// What a leader without the role does if another node is as good.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Claim {
    /// It has just won an election, and yields to a higher priority.
    Elected,
    /// It has served in this term, or has yielded without success, so it yields only to a better grade.
    Retained,
    /// The previous leader has decided for it. It does not decide again, or two leaders could overrule each other.
    Chosen,
}

/// What the operator wants. An order's number is its revision in the register, so a later order has a higher one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orders {
    pub switchover: Option<Switchover>,
    /// The drain of the active node.
    pub drain: Option<u64>,
    pub stop: Option<u64>,
    pub maintenance: Option<u64>,
    pub is_restoring: bool,
    /// Somebody has stopped a critical unit or service through systemd or Docker, or its upgrade is unfinished. That
    /// outlasts a failover.
    #[serde(default)]
    pub is_stopped_by_hand: bool,
    /// A procedure keeps the PBX down and makes progress.
    #[doc(hidden)]
    #[serde(default)]
    pub is_held_by_procedure: bool,
    /// True while a command with `--when-idle` waits. That command acts when the calls have ended.
    pub is_waiting: bool,
    /// How long a node with a higher priority must have been ready for a failback. `None` means that failback is off.
    pub failback_after_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switchover {
    /// `None` means the best standby.
    pub to: Option<Node>,
    /// True for `--force`, and for the shutdown of the active node.
    pub force: bool,
}

/// What keeps the role where it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pin {
    Restore,
    Stop,
    Maintenance,
    /// The active node has the finding `LeftAlone`.
    Intervention,
}

/// Recent moves, each with how many milliseconds ago it was. A past failure is the finding `FailedBefore`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The finding for which the role came to its present node.
    pub last_move: Option<(Finding, u64)>,
    /// The last failback that the active node has begun.
    pub last_failback: Option<u64>,
}

/// What replication has to say against an automatic move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vetoes {
    /// The active node's findings that a move would not cure, because each write needs the disks of two nodes.
    pub incurable: Findings,
    /// A switchover has just failed, or could not finish now. The next may begin in this many milliseconds.
    pub retry_in_ms: u64,
}

impl Facts {
    pub fn node(&self, node: Node) -> &NodeFacts {
        &self.nodes[node.index()]
    }

    pub fn holder(&self) -> Option<Node> {
        match self.role {
            Role::Active(node) | Role::Suspended(node) => Some(node),
            Role::Vacant { .. } | Role::NoLeader => None,
        }
    }

    #[doc(hidden)]
    pub fn leader(&self) -> Option<Node> {
        match self.role {
            Role::Vacant { leader, .. } => Some(leader),
            _ => self.holder(),
        }
    }

    #[doc(hidden)]
    pub fn are_linked(&self, one: Node, other: Node) -> bool {
        !self.cut_links.contains(&[one, other]) && !self.cut_links.contains(&[other, one])
    }

    pub fn pin(&self) -> Option<Pin> {
        let is_left_alone = |node: Node| self.node(node).findings.contains_key(&Finding::LeftAlone);
        let intervention = self.holder().is_some_and(is_left_alone).then_some(Pin::Intervention);
        self.orders.pin().or(intervention)
    }

    /// Returns the findings that count against a node in its present role.
    pub fn findings(&self, node: Node) -> Findings {
        let all = Findings::from_iter(self.node(node).findings.keys().copied());
        if self.holder() == Some(node) {
            all.while_active()
        } else {
            all
        }
    }
}

impl NodeFacts {
    /// Returns for how many milliseconds a node that is now better than this grade has been so.
    pub(crate) fn better_for_ms(&self, grade: Grade) -> u64 {
        let since = self.earlier_grades.range(grade..).map(|(_, ago_ms)| *ago_ms);
        since.min().unwrap_or(u64::MAX)
    }
}

impl Orders {
    pub fn pin(&self) -> Option<Pin> {
        let restore = self.is_restoring.then_some(Pin::Restore);
        restore
            .or(self.stop.map(|_| Pin::Stop))
            .or(self.maintenance.map(|_| Pin::Maintenance))
    }
}
