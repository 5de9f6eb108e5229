//! Judges the peers by their state messages: whether they could vote or take over, and how much space they have.
//!
//! A *finding* is one fault or drawback of a node (see `holdfast_health::placement`). Each node reports its own
//! findings, and the leader adds those that only it can see, such as a peer's lag.

use super::{Core, DEFAULT_PRIORITY, HERE_MS, Peer};
use crate::raft::memory_log::OldEntries;
use crate::raft::released;
use holdfast_health::catalog::{Finding, Findings};
use holdfast_proto::stream::{NodeState, Third};
use holdfast_storage::types::LogIndex;

/// The reason why a node cannot take over now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// The node is not heard, or this leader's entries do not reach it.
    NotReached,
    /// Its replica is known to be divergent.
    Differs,
    /// It reports that it is not eligible.
    NotEligible,
    /// It has not caught up after an unclean shutdown.
    UncleanStart,
    /// This leader's log no longer has the entries that it lacks, so the active node must resync it.
    LeftBehind,
    /// It lacks this many bytes of the log.
    Behind(u64),
    /// Its priority is 0.
    NeverServes,
}

/// What this node tells its peers so that they can place the PBX and their writes. The owner supplies it, and the core
/// carries it in its state messages. `NodeState` in `stream.proto` describes the values.
#[derive(Default)]
pub(crate) struct PlacementFacts {
    pub(crate) priority: Option<u32>,
    pub(crate) findings: Findings,
    pub(crate) stop_order: u64,
    /// It is `None` until the first measurement.
    pub(crate) space: Option<OwnSpace>,
}

/// The space of this node's store, in bytes.
#[derive(Clone, Copy)]
pub(crate) struct OwnSpace {
    /// The free space above the reserve.
    pub(crate) free: u64,
    /// The free space that overwrites may use, which includes a part of the reserve.
    pub(crate) spare: u64,
    pub(crate) headroom: u64,
    /// The size of the volume.
    pub(crate) total: u64,
}

/// The free space of a node that has been silent for this long is ignored, because the node may have stopped.
const ROOM_REPORT_VALID_MS: u64 = 10_000;

impl<O: OldEntries> Core<O> {
    /// Returns true if this node reports that it is ready to take over.
    pub fn is_eligible(&self) -> bool {
        self.placement.findings.is_ready()
    }

    /// Returns the findings that a peer reports, and those that this node observes about it.
    pub(crate) fn findings_of(&self, id: u64, now_ms: u64) -> Findings {
        let Some(state) = self.peer(id).and_then(|peer| state_if_present(peer, now_ms)) else {
            return Findings::NONE.with(Finding::Unreachable);
        };
        let findings = released::findings(&state)
            .with_if(self.survivor().is_some_and(|survivor| survivor != id), Finding::Joining);
        match self.is_leader().then(|| self.check_caught_up(id, &state)) {
            Some(Err(Unfit::LeftBehind)) => findings.with(Finding::NeedsResync),
            Some(Err(Unfit::NotReached)) => findings.with(Finding::NotReceiving),
            Some(Err(_)) => findings.with(Finding::CatchingUp),
            None | Some(Ok(())) => findings,
        }
    }

    /// Returns what this node tells one peer about the other.
    pub(super) fn report_third(&self, receiver: u64) -> Third {
        let connected = self.third(receiver).filter(|id| self.is_connected_to(*id));
        let report = connected.and_then(|id| Some((self.peer(id)?.state?, self.priority_of(id))));
        report.map_or_else(Third::default, |(state, priority)| Third {
            connected: true,
            findings: released::findings(&state).bits(),
            priority,
        })
    }

    /// Returns what the third node reports about the peer `id`. Returns `None` if the third node is not present.
    pub(crate) fn relayed(&self, id: u64) -> Option<Third> {
        state_if_present(self.peer(self.third(id)?)?, self.now_ms)?.third
    }

    /// Returns true if replication with this peer works in both directions.
    pub(crate) fn is_connected_to(&self, id: u64) -> bool {
        self.reported_end(id).is_some()
    }

    /// Returns true if a peer is present and would take part in an election, whether or not it may serve.
    pub fn could_vote(&self, id: u64, now_ms: u64) -> bool {
        let state = self.peer(id).and_then(|peer| state_if_present(peer, now_ms));
        state.is_some_and(|state| self.check_caught_up(id, &state).is_ok())
    }

    /// Checks that a peer has nearly all of this leader's entries, and that new ones reach it.
    pub(crate) fn check_caught_up(&self, id: u64, state: &NodeState) -> Result<(), Unfit> {
        if state.forgetful {
            Err(Unfit::UncleanStart)
        } else if self.out_of_reach().contains(&id) {
            Err(Unfit::LeftBehind)
        } else if !self.is_up_to_date(id) {
            Err(Unfit::Behind(self.behind(id)))
        } else if !self.delivers_to(id) {
            Err(Unfit::NotReached)
        } else {
            Ok(())
        }
    }

    pub(crate) fn priority_of(&self, id: u64) -> u32 {
        self.peer(id)
            .and_then(|peer| peer.state?.priority)
            .unwrap_or(DEFAULT_PRIORITY)
    }

    /// Returns true if both peers are heard, and their disks and data have no known fault.
    pub(crate) fn are_peers_healthy(&self, now_ms: u64) -> bool {
        let is_healthy = |peer| state_if_present(peer, now_ms).is_some_and(|state| state.healthy_replica);
        self.peers.values().all(is_healthy)
    }

    /// Returns true if both peers are present and have recently synced entries that this node's disk has not, which
    /// shows that they can commit without it. `is_blocked` means that nothing new was accepted for lack of room; it is
    /// then enough that they have synced everything.
    pub fn go_on_alone(&self, now_ms: u64, is_blocked: bool) -> bool {
        let are_present = self.peers.values().all(|peer| state_if_present(peer, now_ms).is_some());
        let is_all_committed = is_blocked && self.committed() == self.last();
        let is_recent = is_all_committed || now_ms < self.committed_at_ms + HERE_MS;
        are_present && is_recent && self.committed() > self.durable()
    }

    /// Returns the bytes that both this node and the standby with more space can still store, after their unapplied
    /// entries. The first argument is this node's free space and last applied index. `free` picks the corresponding
    /// measure of free space from a peer's state.
    pub fn least_room(&self, (own, applied): (u64, LogIndex), free: impl Fn(&NodeState) -> u64) -> u64 {
        let recent_state = |peer: &Peer| {
            peer.state
                .filter(|_| peer.heard_ms + ROOM_REPORT_VALID_MS > self.now_ms && !self.is_alone())
        };
        let states = self.peers.values().filter_map(recent_state);
        let standby = states.map(|state| self.room(free(&state), state.applied)).max();
        standby.unwrap_or(u64::MAX).min(self.room(own, applied.0))
    }
}

/// Returns the peer's last state message, if it is recent enough for the peer to count as present.
pub(crate) fn state_if_present(peer: &Peer, now_ms: u64) -> Option<NodeState> {
    peer.state.filter(|_| peer.heard_ms + HERE_MS > now_ms)
}
