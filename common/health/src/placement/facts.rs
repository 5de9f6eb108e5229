//! The input of `place`. Nodes exchange it and events keep it as JSON, so fields are only ever added, with a default.
//!
//! "The role" is the active role: the node that has it, the *holder*, mounts the file system and runs the PBX. A
//! *finding* is one fault or drawback of a node, and a node's *grade* is that of its worst finding.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::catalog::{Finding, Findings, Grade};

/// One of the three nodes, by its position in the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u64", into = "u64")]
pub struct Node(u8);

impl Node {
    pub const ALL: [Self; 3] = [Self(0), Self(1), Self(2)];

    pub fn index(self) -> usize {
        self.0.into()
    }

    /// Returns the other two nodes, in the order of the configuration.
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

/// Everything that one decision depends on. All times are ages or durations, so the decision needs no clock.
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

/// What is known about one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// The configured priority. Among nodes with equal grades, the higher priority is preferred.
    pub priority: u32,
    /// Each finding, with how many milliseconds it has lasted.
    pub findings: BTreeMap<Finding, u64>,
    /// Each grade from which the node has improved, with how many milliseconds ago that last happened.
    pub earlier_grades: BTreeMap<Grade, u64>,
    /// True if the node may have just died: an election has replaced it as the leader, or it does not follow the new
    /// leader yet.
    pub is_suspect: bool,
    /// The index of the last entry in the node's log. Of two equal standbys, the more up-to-date one takes over.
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
    /// Raft has elected `leader`, but no node is active. That has been so for `for_ms` milliseconds.
    Vacant {
        leader: Node,
        claim: Claim,
        for_ms: u64,
    },
    NoLeader,
}

/// How strong the claim of a leader to the vacant role is, which decides when it yields the role to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Claim {
    /// The leader has just won an election. It yields to a better grade, and among equal grades to a higher priority.
    Elected,
    /// The leader has served in this term, or has yielded without success, so it yields only to a better grade.
    Retained,
    /// The previous leader has chosen this one as its successor. The new leader does not decide again, because two
    /// leaders could otherwise overrule each other.
    Chosen,
}

/// The operator's orders that affect placement.
///
/// The nodes share orders through the register, a small key-value store outside the replicated log. `drain`, `stop` and
/// `maintenance` hold the order's revision in the register while the order is in force. A later order has a higher
/// revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orders {
    pub switchover: Option<Switchover>,
    /// The drain of the active node.
    pub drain: Option<u64>,
    pub stop: Option<u64>,
    pub maintenance: Option<u64>,
    /// True while a restore from a backup is unfinished.
    pub is_restoring: bool,
    /// Somebody has stopped a critical unit or service through systemd or Docker, or its upgrade is unfinished. That
    /// outlasts a failover.
    #[serde(default)]
    pub is_stopped_by_hand: bool,
    /// True while a procedure, such as a restore, keeps the PBX down and makes progress.
    #[serde(default)]
    pub is_held_by_procedure: bool,
    /// True while a command with `--when-idle` waits. That command acts when the calls have ended.
    pub is_waiting: bool,
    /// How long a node with a higher priority must have been ready for a failback. `None` means that failback is off.
    pub failback_after_ms: Option<u64>,
}

/// A request to hand the role over gracefully.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switchover {
    /// The node that should take over. `None` means the best standby.
    pub to: Option<Node>,
    /// True for `--force`, and for the shutdown of the active node.
    pub force: bool,
}

/// A reason to keep the role on the active node despite a fault. Only a finding with `Rule::EndsPin` overrides it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pin {
    Restore,
    Stop,
    Maintenance,
    /// Somebody has stopped the PBX, or is restarting or upgrading it, so the active node has the finding `LeftAlone`.
    Intervention,
}

/// The recent moves of the role, which limit how often it moves again. A node's past failure is not recorded here, but
/// as its finding `FailedBefore`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The finding that caused the move to the present node, and how many milliseconds ago that move was.
    pub last_move: Option<(Finding, u64)>,
    /// How many milliseconds ago the active node last began a failback.
    pub last_failback: Option<u64>,
}

/// The replicator's reasons to prevent or delay an automatic move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vetoes {
    /// The active node's findings that a move would not cure, because each write needs the disks of two nodes.
    pub incurable: Findings,
    /// The milliseconds until the next switchover may begin. This is above 0 if one has just failed, or could not
    /// finish now.
    pub retry_in_ms: u64,
}

impl Facts {
    pub fn node(&self, node: Node) -> &NodeFacts {
        &self.nodes[node.index()]
    }

    /// Returns the node that has the role, even if it is suspended.
    pub fn holder(&self) -> Option<Node> {
        match self.role {
            Role::Active(node) | Role::Suspended(node) => Some(node),
            Role::Vacant { .. } | Role::NoLeader => None,
        }
    }

    /// Returns the holder of the role, or the leader that has not taken the role yet.
    pub fn leader(&self) -> Option<Node> {
        match self.role {
            Role::Vacant { leader, .. } => Some(leader),
            _ => self.holder(),
        }
    }

    /// Returns true unless replication between the two nodes is known to fail.
    pub fn are_linked(&self, one: Node, other: Node) -> bool {
        !self.cut_links.contains(&[one, other]) && !self.cut_links.contains(&[other, one])
    }

    /// Returns what keeps the role on the active node: an order, or else an intervention by hand.
    pub fn pin(&self) -> Option<Pin> {
        let is_left_alone = |node: Node| self.node(node).findings.contains_key(&Finding::LeftAlone);
        let intervention = self.holder().is_some_and(is_left_alone).then_some(Pin::Intervention);
        self.orders.pin().or(intervention)
    }

    /// Returns the findings that count against a node in its present role.
    pub fn findings(&self, node: Node) -> Findings {
        let all: Findings = self.node(node).findings.keys().copied().collect();
        if self.holder() == Some(node) {
            all.while_active()
        } else {
            all
        }
    }
}

impl NodeFacts {
    /// Returns for how many milliseconds the node has been better than `grade`, or `u64::MAX` if no earlier grade was
    /// that bad. The caller must have checked that the node is better now.
    pub(crate) fn better_for_ms(&self, grade: Grade) -> u64 {
        let ended_ago_ms = self.earlier_grades.range(grade..).map(|(_, ago_ms)| *ago_ms);
        ended_ago_ms.min().unwrap_or(u64::MAX)
    }
}

impl Orders {
    /// Returns the order that keeps the role on the active node. A restore takes precedence over a stop, and a stop
    /// over maintenance.
    pub fn pin(&self) -> Option<Pin> {
        let restore = self.is_restoring.then_some(Pin::Restore);
        restore
            .or(self.stop.map(|_| Pin::Stop))
            .or(self.maintenance.map(|_| Pin::Maintenance))
    }
}
