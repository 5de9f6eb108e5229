//! Decides when a node with a corrupt metadata database is resynced.
//!
//! Such a node still logs and votes, and most of its data can be exported. It gives that up only while both other nodes
//! are healthy. An active node therefore hands over first, and of two corrupt nodes neither begins.

use super::{Failure, ResyncError};
use crate::NodeId;
use holdfast_health::catalog::{Findings, Rule};
use holdfast_proto::control::{NodeStatus, Role};

/// The peers must be healthy at this many looks in a row. A status may be a second or two old, and two nodes that
/// become corrupt together must learn of each other before either begins.
const HEALTHY_LOOKS: u32 = 5;

#[derive(Default)]
pub struct RepairWatch {
    healthy_looks: u32,
}

/// Returns true if the node has an intact, current replica of this history, and takes part in its quorum.
fn is_healthy(status: &NodeStatus, history: u64) -> bool {
    let is_intact = |findings| !Findings::from_bits(findings).any(Rule::OfReplica);
    matches!(status.role(), Role::Active | Role::Standby)
        && status.history == history
        && status.findings.is_some_and(is_intact)
        && status.kept_state_unix_s.is_none()
        && !status.alone
}

impl RepairWatch {
    /// Call this once a second while the metadata is corrupt, with the status of both peers if they answer. Returns the
    /// active node when the resync may begin. The error names a peer that prevents it.
    pub fn look(&mut self, history: u64, peers: &[(NodeId, Option<NodeStatus>)]) -> Result<Option<NodeId>, Failure> {
        let healthy_looks = std::mem::take(&mut self.healthy_looks);
        let mut active = None;
        for (node, status) in peers {
            let status = status.as_ref().filter(|status| is_healthy(status, history));
            let (node, error) = (*node, ResyncError::UnhealthyPeer);
            if status.ok_or(Failure { node, error })?.role() == Role::Active {
                active = Some(node);
            }
        }
        if active.is_some() {
            self.healthy_looks = healthy_looks.saturating_add(1);
        }
        Ok(active.filter(|_| self.healthy_looks >= HEALTHY_LOOKS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_health::catalog::Finding;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    const HISTORY: u64 = 7;

    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum State {
        Intact,
        Corrupt,
        Resyncing,
    }

    fn status(state: State, is_active: bool) -> NodeStatus {
        let role = match state {
            State::Resyncing => Role::CatchingUp,
            _ if is_active => Role::Active,
            _ => Role::Standby,
        };
        let findings = Findings::NONE.with_if(state == State::Corrupt, Finding::DiskUnreadable);
        NodeStatus {
            role: role.into(),
            history: HISTORY,
            findings: Some(findings.bits()),
            ..NodeStatus::default()
        }
    }

    /// Nodes become corrupt at random, and see each other's status up to two seconds late.
    #[test]
    fn one_corrupt_node_is_repaired_and_two_never_resync_together() {
        for seed in 0..2000 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut past = vec![([State::Intact; 3], 0); 3];
            let mut watches = <[RepairWatch; 3]>::default();
            for second in 0..60 {
                let (mut states, mut active) = past[past.len() - 1];
                for own in 0..3 {
                    let mut heard = |peer: usize| {
                        let (states, active) = past[past.len() - random.random_range(1..=3)];
                        (NodeId(peer as u64), Some(status(states[peer], active == peer)))
                    };
                    let peers = [heard((own + 1) % 3), heard((own + 2) % 3)];
                    states[own] = match states[own] {
                        State::Intact if second < 20 && random.random_ratio(1, 30) => State::Corrupt,
                        State::Corrupt if matches!(watches[own].look(HISTORY, &peers), Ok(Some(_))) => {
                            assert_ne!(own, active, "seed {seed}: the active node stops");
                            watches[own] = RepairWatch::default();
                            State::Resyncing
                        }
                        State::Resyncing if second >= 20 || random.random_ratio(1, 4) => State::Intact,
                        state => state,
                    };
                }
                if states[active] == State::Corrupt {
                    active = states
                        .iter()
                        .position(|state| *state == State::Intact)
                        .unwrap_or(active);
                }
                let count = |wanted| states.iter().filter(|state| **state == wanted).count();
                assert!(count(State::Resyncing) <= 1, "seed {seed}: {states:?}");
                assert!(second < 59 || count(State::Corrupt) != 1, "seed {seed}: no repair");
                past.push((states, active));
            }
        }
    }

    #[test]
    fn a_peer_that_is_silent_or_has_another_history_is_named() {
        let other = NodeStatus {
            history: HISTORY + 1,
            ..status(State::Intact, false)
        };
        for third in [None, Some(other)] {
            let peers = [(NodeId(1), Some(status(State::Intact, true))), (NodeId(3), third)];
            let failure = RepairWatch::default().look(HISTORY, &peers).unwrap_err();
            assert_eq!(failure.node, NodeId(3));
        }
    }
}
