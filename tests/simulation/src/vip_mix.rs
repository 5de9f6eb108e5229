//! Simulates clusters in which not every VIP has a gate, the packet filter that silences it when the lease ends. Some
//! processes are of an older release, and some gates fail.

use super::random::Random;
use super::world::World;
use holdfast_replicator::raft::wire::PeerMessage;

/// Chooses the release and the kind of agent anew at each start of a process, so a node is upgraded and rolled back
/// many times in a run.
pub struct VipMix {
    seed: u64,
    /// The chances, in thousandths, that a daemon is of an older release and that an agent has no gate.
    pub older_daemons: u64,
    pub ungated_agents: u64,
    /// Whether gates are lost at random times. Such a loss removes the VIP for a moment, so the scripted scenarios set
    /// this to false.
    pub has_flaky_gates: bool,
    /// Whether some of the agents without a gate are of an older release.
    pub has_older_agents: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentKind {
    Gated,
    /// The agent could not install its gate.
    Ungated,
    /// The agent's gate is lost and repaired from time to time.
    Flaky,
    /// The agent is of a release without gates, and does not touch a gate that an earlier agent has installed.
    Older,
}

impl VipMix {
    pub fn of(seed: u64) -> Self {
        let mut random = Random::of(seed, 30);
        let (older_daemons, ungated_agents) = random.one_of(&[(0, 0), (0, 500), (0, 800), (300, 500)]);
        Self {
            seed: random.next(),
            older_daemons,
            ungated_agents,
            has_flaky_gates: true,
            has_older_agents: true,
        }
    }

    pub fn agent(&self, id: u64, start: u64) -> AgentKind {
        let mut random = Random::of(self.seed ^ start, id);
        if !random.chance(self.ungated_agents) {
            return AgentKind::Gated;
        }
        match random.one_of(&[AgentKind::Ungated, AgentKind::Flaky, AgentKind::Older]) {
            AgentKind::Flaky if !self.has_flaky_gates => AgentKind::Ungated,
            AgentKind::Older if !self.has_older_agents => AgentKind::Ungated,
            kind => kind,
        }
    }
}

impl World {
    pub(super) fn has_older_daemon(&self, id: u64) -> bool {
        let start = self.machines[id as usize - 1].start;
        Random::of(self.vip_mix.seed ^ start, 3 + id).chance(self.vip_mix.older_daemons)
    }

    /// Returns a message as the receiver sees it. An older daemon neither sets nor reads the flag `vip_gated`.
    pub(super) fn as_received(&self, from: u64, to: u64, message: &PeerMessage) -> PeerMessage {
        let mut message = message.clone();
        if let PeerMessage::Raft(raft) = &mut message {
            raft.vip_gated &= !self.has_older_daemon(from) && !self.has_older_daemon(to);
        }
        if self.lack_ancestry(from, to) {
            super::older::strip_message(&mut message);
        }
        message
    }
}
