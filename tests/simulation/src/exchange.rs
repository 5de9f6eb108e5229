//! Carries each daemon's requests for its peers' status, and passes the answers to the product's decisions.

use super::disk::FaultyDisk;
use super::machine::Machine;
use super::world::{What, Whom, World};
use holdfast_proto::control::{CopyProgress, NodeStatus};
use holdfast_replicator::NodeId;
use holdfast_replicator::exchange::{self, Local};
use holdfast_replicator::membership::Snapshot;
use holdfast_storage::meta::sim::SimMeta;

impl Machine {
    fn local(&self) -> Option<Local<'_, FaultyDisk, SimMeta>> {
        self.replica().map(|replica| Local {
            id: NodeId(self.id),
            shared: &replica.shared,
            view: replica.node.view(),
            members: self.members.clone(),
        })
    }

    fn status(&self, now_us: u64) -> Option<NodeStatus> {
        if self.is_copying() {
            let (id, members) = (NodeId(self.id), self.members.clone());
            return Some(exchange::status_during_resync(id, members, CopyProgress::default()));
        }
        Some(self.local()?.status(&self.memory.trust, self.clock.at_ms(now_us)))
    }

    /// Returns `None` if its replica is not running.
    pub fn membership(&self) -> Option<Snapshot> {
        let heard = |peer: NodeId| {
            let heard = &self.memory.heard[peer.0 as usize - 1];
            (heard.status.clone(), heard.is_silent)
        };
        Some(self.local()?.membership(heard))
    }
}

impl World {
    pub(super) fn exchange(&mut self, id: u64) {
        let whom = Whom::Daemon(id, self.machines[id as usize - 1].start);
        self.schedule(1000 * exchange::EVERY_MS, whom, What::Exchange);
        self.ask_peers(id);
        self.end_recovery(id);
    }

    pub(super) fn ask_peers(&mut self, id: u64) {
        for peer in (1..=3).filter(|peer| *peer != id) {
            let machine = &self.machines[peer as usize - 1];
            // A node answers this request from any address, or one that has moved would never learn of it.
            let answers = self.gets_through(id, peer);
            let status = answers.then(|| machine.status(self.now_us)).flatten();
            self.memory(id).heard[peer as usize - 1].is_silent = status.is_none();
            if let Some(status) = status {
                self.hear(id, NodeId(peer), status);
            }
        }
    }

    fn hear(&mut self, id: u64, from: NodeId, status: NodeStatus) {
        self.hear_members(id, from, &status);
        let machine = &self.machines[id as usize - 1];
        let Some(local) = machine.local() else { return };
        let mut trust = machine.memory.trust;
        local.hear_trust(&mut trust, from, &status);
        self.update_trust(id, |own| *own = trust);
        self.memory(id).heard[from.0 as usize - 1].status = Some(status);
    }
}
