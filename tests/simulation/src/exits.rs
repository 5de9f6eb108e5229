//! Carries an agent's notice of its daemon's exit to the peers. Some notices are lost, and others arrive late or again.

use super::clock::SECOND;
use super::random::Random;
use super::world::{What, Whom, World};
use holdfast_replicator::NodeId;
use holdfast_replicator::node::Command;
use holdfast_replicator::raft::core::Leadership;
use vip_agent_core::ExitNotice;

impl World {
    /// Lets the agent see the exit of the daemon that it was connected to. The event arrives after all of that daemon's
    /// messages.
    pub(super) fn prove_exit(&mut self, id: u64) {
        let machine = &mut self.machines[id as usize - 1];
        let Some((agent_start, boot)) = machine.followed_boot.take() else {
            return;
        };
        machine.agent_hears_us = machine.agent_hears_us.max(self.now_us + 1000) + 1;
        let in_us = machine.agent_hears_us - self.now_us;
        self.schedule(in_us, Whom::Agent(id, agent_start), What::AgentSeesExit(boot));
    }

    pub(super) fn report_exit(&mut self, id: u64, ExitNotice { boot, term }: ExitNotice) {
        self.tell(&format!("n{id}'s agent reports the exit of its daemon in term {term}"));
        let (ended, mut dice) = (Leadership { term, boot }, Random::of(boot, 7));
        let is_reliable = self.plan.faults.is_empty();
        let simultaneous_us = dice.between(1000, 10_000);
        for peer in (1..=3).filter(|peer| *peer != id) {
            let mut delays_us = vec![simultaneous_us + dice.between(0, 300)];
            if !is_reliable {
                delays_us.retain(|_| dice.chance(850));
                delays_us.extend([SECOND, 4 * SECOND, 15 * SECOND].map(|most| dice.between(1000, most)));
            }
            for in_us in delays_us {
                self.schedule(in_us, Whom::World, What::ExitNotice(id, peer, ended));
            }
        }
    }

    /// Delivers a notice to the daemon that now runs on node `to`, unless the network between the two is cut.
    pub(super) fn deliver_exit_notice(&mut self, from: u64, to: u64, ended: Leadership) {
        if self.net.reaches(from, to, self.now_us) {
            let (start, command) = (
                self.machines[to as usize - 1].start,
                Command::PeerExited(NodeId(from), ended),
            );
            self.schedule(1, Whom::Daemon(to, start), What::Daemon(command.into()));
        }
    }
}
