//! Simulates clusters in which not every VIP has a gate, the packet filter that silences it when the lease ends.

use super::random::Random;

/// Chooses the kind of agent anew at each of its starts, so a node gains and loses its gate many times in a run.
pub struct VipMix {
    seed: u64,
    /// The chance, in thousandths, that an agent has no gate.
    pub ungated_agents: u64,
    /// Whether gates are lost at random times. Such a loss removes the VIP for a moment, so the scripted scenarios set
    /// this to false.
    pub has_flaky_gates: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentKind {
    Gated,
    /// The agent could not install its gate.
    Ungated,
    /// The agent's gate is lost and repaired from time to time.
    Flaky,
}

impl VipMix {
    pub fn of(seed: u64) -> Self {
        let mut random = Random::of(seed, 30);
        let ungated_agents = random.one_of(&[0, 500, 800, 500]);
        Self {
            seed: random.next(),
            ungated_agents,
            has_flaky_gates: true,
        }
    }

    pub fn agent(&self, id: u64, start: u64) -> AgentKind {
        let mut random = Random::of(self.seed ^ start, id);
        if !random.chance(self.ungated_agents) {
            return AgentKind::Gated;
        }
        match random.one_of(&[AgentKind::Ungated, AgentKind::Flaky, AgentKind::Ungated]) {
            AgentKind::Flaky if !self.has_flaky_gates => AgentKind::Ungated,
            kind => kind,
        }
    }
}
