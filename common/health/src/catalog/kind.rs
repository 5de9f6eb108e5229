//! The properties of each kind of problem: how severe it is, and how status and alerts treat it.
//!
//! The enum `Kind` itself is generated from the rows in `rows.rs`.

use serde::{Deserialize, Serialize};

use crate::catalog::{Kind, manual};

/// How much one problem affects the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The problem is worth knowing and leaves the cluster healthy.
    Info,
    /// The problem makes the cluster degraded.
    Warning,
    /// The problem interrupts the service.
    Critical,
}

impl Severity {
    /// Returns the value of `severity` in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// The part of the cluster that a problem concerns. Each has a section in the manual.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Topic {
    Roles,
    Network,
    Data,
    Vip,
    Pbx,
    Host,
}

/// The default severity of a kind of problem, combined with whether it needs action. `crate::status::assess` adjusts
/// the severity, because a fault that stops the active node only degrades the cluster if a standby has it.
#[derive(Clone, Copy)]
pub(crate) enum Level {
    /// There is no service, and an operator should act.
    Outage,
    /// There is no service, on purpose or for a moment.
    Pause,
    /// The cluster is degraded, and an operator should act.
    Alarm,
    /// The cluster is degraded, on purpose or until it has recovered automatically.
    Passing,
    Info,
}

/// A property of a kind of problem that some code treats specially. Each row of the catalog lists its marks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// Status derives the problem from the state of all nodes. A node's own report of it goes to its journal, and at
    /// most lends details to the derived problem.
    Derived,
    /// The problem belongs to the peer that its subject names, not to the node that reports it.
    AboutPeer,
    /// One such problem covers all failing connections, so the node that it names may change while it lasts.
    OfLinks,
    /// The problem reduces redundancy even while it needs no action.
    Degrading,
    /// The node is excluded from replication on purpose, so advice about its network would mislead.
    LeftOut,
    /// The problem says why a unit is not healthy. Of several such problems, the one that comes first in the catalog
    /// counts.
    ExplainsUnit,
    /// The problem belongs to the topic of the VIP, but is never the reason why the VIP does not work.
    NoVipOutage,
    /// The problem belongs to the topic of the VIP or the PBX, but is never the reason why vip-agent calls its node
    /// unfit to serve.
    NoObjection,
    /// A problem of this kind that has a finding names something that the node lacks. Only a standby's status mentions
    /// it as a reason why the node is not ready.
    Obstacle,
    /// The problem does not matter on a node with priority 0, which never serves.
    OfServer,
    /// The problem is a state that an operator has set, such as maintenance.
    Intended,
    /// The problem is expected on a node that a procedure or a drill has taken out of service.
    Absence,
    /// The problem is expected while a drill has cut the active node off.
    Isolation,
    /// The problem is expected while a drill or a procedure moves the PBX or starts it.
    Takeover,
    /// The problem is expected while a procedure changes the configuration of the nodes one by one.
    OfChange,
    /// The problem is expected after the nodes were given their first units, until each node has been restarted.
    OfCutOver,
}

/// What the catalog declares about one kind of problem.
pub(crate) struct KindRow {
    pub(crate) id: &'static str,
    pub(crate) topic: Topic,
    pub(crate) level: Level,
    pub(crate) text: &'static str,
    pub(crate) advice: &'static str,
    pub(crate) marks: &'static [Mark],
    pub(crate) hides: &'static [Kind],
}

impl Kind {
    /// Returns the kind with this id, or `None` for an id of a newer release.
    pub fn from_id(id: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.id() == id)
    }

    pub fn id(self) -> &'static str {
        self.row().id
    }

    pub fn topic(self) -> Topic {
        self.row().topic
    }

    pub fn has(self, mark: Mark) -> bool {
        self.row().marks.contains(&mark)
    }

    /// Returns the kinds that have this mark, in the order of the catalog.
    pub fn with(mark: Mark) -> impl Iterator<Item = Self> {
        Self::ALL.iter().copied().filter(move |kind| kind.has(mark))
    }

    /// Returns the problems of the same node that follow from this one, and are not reported next to it.
    pub fn consequences(self) -> &'static [Self] {
        self.row().hides
    }

    pub fn severity(self) -> Severity {
        match self.row().level {
            Level::Outage | Level::Pause => Severity::Critical,
            Level::Alarm | Level::Passing => Severity::Warning,
            Level::Info => Severity::Info,
        }
    }

    pub fn needs_action(self) -> bool {
        matches!(self.row().level, Level::Outage | Level::Alarm)
    }

    /// Returns the advice as plain text. Whoever raises the problem replaces it only to name more specific steps.
    pub fn advice(self) -> String {
        manual::without_links(self.row().advice)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn ids_are_unique_and_kebab_case() {
        let ids = BTreeSet::from_iter(crate::catalog::Kind::ALL.iter().map(|kind| kind.id()));
        assert_eq!(ids.len(), crate::catalog::Kind::ALL.len());
        let is_word =
            |word: &str| !word.is_empty() && word.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9'));
        for id in ids {
            assert!(id.split('-').all(is_word), "{id}");
        }
    }

    /// Two problems that hid each other would both vanish.
    #[test]
    fn no_problem_follows_from_itself() {
        fn assert_no_cycle(kind: crate::catalog::Kind, depth_left: usize) {
            assert!(depth_left > 0, "{kind:?} is part of a cycle");
            kind.consequences()
                .iter()
                .for_each(|next| assert_no_cycle(*next, depth_left - 1));
        }
        crate::catalog::Kind::ALL
            .iter()
            .for_each(|kind| assert_no_cycle(*kind, 10));
    }
}
