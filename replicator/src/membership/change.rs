//! Decides whether an operator may move, replace or remove a node. A change must not cut off the active node or break
//! the quorum.

use super::{Snapshot, is_empty};
use crate::NodeId;
use holdfast_proto::control::change_request::Change;
use holdfast_proto::control::{Member, NodeStatus, Role};

/// Why a change is refused. The strings are the names of nodes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeRefusal {
    #[error("no node is named {name:?}; the nodes are {names}")]
    UnknownNode { name: String, names: String },
    #[error("the request does not say what to change")]
    Unspecified,
    #[error("this node's store is empty and another node has the data: run the command on that node")]
    DataElsewhere,
    #[error(
        "this node has not adopted the newest addresses yet: try again in a moment or on another node. If this persists, `holdfast status` gives the reason"
    )]
    Outdated,
    #[error("{0} is active and would be cut off: run `holdfast switchover` first")]
    MovesActive(String),
    #[error("{0} was removed: run `holdfast node replace {0} --ca DIR` to add a machine under that name")]
    MovesRemoved(String),
    #[error("while {name} is away both other nodes are needed, and {other} {hindrance}")]
    NeedsBoth {
        name: String,
        other: String,
        hindrance: Hindrance,
    },
    #[error("{0} is this node: run the command on another node")]
    ThisNode(String),
    #[error("{name} still takes part in replication{}: stop it first", if *.is_active { " and is active" } else { "" })]
    StillReplicates { name: String, is_active: bool },
    #[error(
        "{0} still answers. Stop it first (`systemctl stop holdfast vip-agent` on {0}), or change its address with `holdfast node move {0} --addr ADDRESS`"
    )]
    StillAnswers(String),
    #[error(
        "{name} is unreachable from here, but {other} still reaches it. Check the network between this node and {name}, or stop it first (`systemctl stop holdfast vip-agent` on {name})"
    )]
    ReachedByOther { name: String, other: String },
    #[error(
        "{other} was removed, so there is no quorum without {name} and the new machine could not be resynced. Bring {name} back or, if it is lost, run `holdfast recover`"
    )]
    OtherRemoved { name: String, other: String },
    #[error(
        "{other} does not answer, and it must learn that {name} is now another machine. Bring {other} back first or, if both are lost, run `holdfast recover`"
    )]
    OtherSilent { name: String, other: String },
    #[error(
        "no node is active, so the new machine could not be resynced. See `holdfast status`, and replace {0} when a node is active"
    )]
    NoActiveNode(String),
    #[error(
        "this node has the only replica since `holdfast recover`. Add a second one with `holdfast node replace` first"
    )]
    OnlyReplica,
}

/// Why a node cannot be one of the two that form the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Hindrance {
    #[error("was removed: add a machine for it first with `holdfast node replace`")]
    Removed,
    #[error("does not answer: bring it back first")]
    Silent,
    #[error("is being resynced: wait until that has finished")]
    Resyncing,
    #[error("has halted: see `holdfast status`")]
    Halted,
    #[error("is still starting: wait until it has started")]
    Starting,
    #[error("does not vote yet: wait until it has caught up")]
    NotVoting,
    #[error("is behind: wait until it has caught up")]
    CatchingUp,
    #[error("is not connected: see `holdfast status`")]
    Disconnected,
    #[error("does not follow the active node: see `holdfast status`")]
    NotFollowing,
}

/// Returns the name of the leader that a peer follows. A node that is being resynced reports its source in that field,
/// which may be gone, so it counts as following nobody.
fn leader(status: &NodeStatus) -> Option<&str> {
    Some(status.leader.as_str()).filter(|leader| !leader.is_empty() && status.copy.is_none())
}

impl Snapshot {
    /// Checks whether the operator may make this change to the node `name`.
    ///
    /// `is_idle` is true if [`Self::nobody_leads`] has held for longer than an election takes. A move then cuts nothing
    /// off, and may be what restores the cluster.
    pub fn permits(&self, name: &str, change: Change, is_idle: bool) -> Result<(), ChangeRefusal> {
        let Some((node, member)) = self.nodes().find(|(_, member)| member.name == name) else {
            let names: Vec<&str> = self.nodes().map(|(_, member)| member.name.as_str()).collect();
            let name = name.to_owned();
            let names = names.join(", ");
            return Err(ChangeRefusal::UnknownNode { name, names });
        };
        if self.is_data_elsewhere {
            return Err(ChangeRefusal::DataElsewhere);
        }
        // A change must build on the newest membership. The revision of a silent or empty node does not count, because
        // nobody would adopt it.
        let is_newer = |status: &NodeStatus| {
            let revision = status.members.as_ref().map_or(0, |members| members.revision);
            !is_empty(status) && revision > self.members.revision
        };
        if self.answers().any(|(_, status)| is_newer(status)) {
            return Err(ChangeRefusal::Outdated);
        }
        // The node counts as active also if the third node follows it, because it may be cut off only from this one.
        let is_followed = self
            .answers()
            .any(|(other, status)| other != node && leader(status) == Some(name));
        let is_active = self.active == Some(node) || is_followed;
        let name = name.to_owned();
        let answers = self.answer(node).is_some();
        match change {
            Change::Unspecified => Err(ChangeRefusal::Unspecified),
            Change::Move if is_active => Err(ChangeRefusal::MovesActive(name)),
            Change::Move if member.removed => Err(ChangeRefusal::MovesRemoved(name)),
            Change::Move if is_idle => Ok(()),
            Change::Move => self.has_quorum_without(node, name),
            // The remaining changes remove or replace a node, which must have stopped.
            _ if node == self.id => Err(ChangeRefusal::ThisNode(name)),
            _ if is_active || (!answers && self.is_connected(node)) => {
                Err(ChangeRefusal::StillReplicates { name, is_active })
            }
            _ if answers => Err(ChangeRefusal::StillAnswers(name)),
            Change::Remove if self.is_recovering => Err(ChangeRefusal::OnlyReplica),
            Change::Remove => self.has_quorum_without(node, name),
            Change::Replace if self.is_recovering => Ok(()),
            Change::Replace => self.can_resync_replacement(node, name),
        }
    }

    /// True if no node is active, as far as this node and those that answer can know.
    pub fn nobody_leads(&self) -> bool {
        let can_know = !self.is_out && (self.is_recovering || self.answers().next().is_some());
        can_know && self.active.is_none() && self.answers().all(|(_, status)| leader(status).is_none())
    }

    /// Checks that both other nodes can form the quorum while `node` is away.
    fn has_quorum_without(&self, node: NodeId, name: String) -> Result<(), ChangeRefusal> {
        let mut others = self.nodes().filter(|(other, _)| *other != node);
        match others.find_map(|(other, member)| Some((member.name.clone(), self.hindrance(other, member)?))) {
            Some((other, hindrance)) => Err(ChangeRefusal::NeedsBoth { name, other, hindrance }),
            None => Ok(()),
        }
    }

    /// Returns why `node` cannot be part of the quorum now, or `None` if it can.
    fn hindrance(&self, node: NodeId, member: &Member) -> Option<Hindrance> {
        let (role, has_unclean_start) = match self.answer(node) {
            _ if member.removed => return Some(Hindrance::Removed),
            _ if node == self.id => (self.role, self.has_unclean_start),
            None => return Some(Hindrance::Silent),
            Some(status) if status.copy.is_some() => return Some(Hindrance::Resyncing),
            Some(status) => (status.role(), status.forgetful),
        };
        match role {
            Role::Halted => Some(Hindrance::Halted),
            Role::Starting => Some(Hindrance::Starting),
            _ if has_unclean_start => Some(Hindrance::NotVoting),
            Role::CatchingUp => Some(Hindrance::CatchingUp),
            // A node can answer on its control port and still take no part, for example just after a move.
            _ if node != self.id && !self.is_connected(node) => Some(Hindrance::Disconnected),
            Role::Candidate if self.active.is_some() => Some(Hindrance::NotFollowing),
            _ => None,
        }
    }

    /// Checks that a new machine for `node` could be resynced. The third node must form a quorum with this one and must
    /// learn of the change, and some node must be active.
    fn can_resync_replacement(&self, node: NodeId, name: String) -> Result<(), ChangeRefusal> {
        for (third, member) in self.nodes().filter(|(other, _)| *other != node) {
            let other = member.name.clone();
            if member.removed {
                return Err(ChangeRefusal::OtherRemoved { name, other });
            }
            if third != self.id && self.answer(third).is_none() {
                return Err(ChangeRefusal::OtherSilent { name, other });
            }
        }
        if self.active.is_none() {
            return Err(ChangeRefusal::NoActiveNode(name));
        }
        Ok(())
    }
}
