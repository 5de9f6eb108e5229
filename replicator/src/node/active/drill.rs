//! Runs a failover drill: the active node drops all messages to and from its peers on purpose. To the peers this is a
//! failure like any other, so it needs no rule of its own to be safe.

use crate::node::Node;
use crate::node::role::Role;
use crate::raft::wire::PeerMessage;
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;
use raft::eraftpb::MessageType;

/// The isolation ends after this many election timeouts even if nobody was elected. That allows for one split vote.
/// With the default timers, the node then resumes within its grace period.
const ELECTION_TIMEOUTS: u64 = 3;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DrillError {
    #[error("this node is not active, or a switchover is running")]
    NotActive,
    #[error("a drill is already running")]
    AlreadyRunning,
    #[error("no standby is ready")]
    NoStandby,
    #[error("{0} is not reachable or is still catching up, and an election needs both standbys")]
    NoQuorum(String),
    #[error("the daemon is stopping")]
    Stopping,
}

impl<D: Disk, M: Meta> Node<D, M> {
    /// Starts the isolation if the standbys could take over, and returns its longest duration in milliseconds. With
    /// `dry_run`, it only checks.
    pub(in crate::node) fn begin_drill(&mut self, dry_run: bool) -> Result<u64, DrillError> {
        let now_ms = self.now.boot_ms;
        if self.is_isolated() {
            return Err(DrillError::AlreadyRunning);
        }
        if !matches!(self.role, Role::Active { .. }) || !self.may_answer() {
            return Err(DrillError::NotActive);
        }
        let force = false;
        if self.decide_switchover(None, force).is_err() {
            return Err(DrillError::NoStandby);
        }
        if let Some(peer) = self.config.peers().find(|peer| !self.core.could_vote(peer.0, now_ms)) {
            return Err(DrillError::NoQuorum(self.name(peer)));
        }
        let lasts_ms = ELECTION_TIMEOUTS * self.config.election_ms();
        if !dry_run {
            tracing::warn!("drill: this node ignores its peers until they have elected another one");
            self.isolated_until_ms = now_ms + lasts_ms;
        }
        Ok(lasts_ms)
    }

    pub(in crate::node) fn is_isolated(&self) -> bool {
        self.now.boot_ms < self.isolated_until_ms
    }

    /// Returns true if a drill drops this message. The first heartbeat of a new leader ends the isolation. A leader
    /// with priority 0 does not count, because it never serves and might hand the role back.
    pub(in crate::node) fn drill_drops(&mut self, from: u64, message: &PeerMessage) -> bool {
        if let PeerMessage::Raft(raft) = message
            && raft.message.msg_type == MessageType::MsgHeartbeat
            && raft.message.term > self.core.term()
            && self.core.priority_of(from) > 0
        {
            self.isolated_until_ms = 0;
        }
        self.is_isolated()
    }
}
