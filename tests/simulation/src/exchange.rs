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
    pub(super) fn local(&self) -> Option<Local<'_, FaultyDisk, SimMeta>> {
        self.replica().map(|replica| Local {
            id: NodeId(self.id),
            shared: &replica.shared,
            view: replica.node.view(),
            members: self.members.clone(),
        })
    }

    pub(super) fn status(&self, now_us: u64) -> Option<NodeStatus> {
        if self.is_copying() {
            let (id, members) = (NodeId(self.id), self.members.clone());
            return Some(exchange::status_during_resync(id, members, CopyProgress::default()));
        }
        Some(self.local()?.status(&self.memory.trust, self.clock.at_ms(now_us)))
    }

    /// Returns this node's view of the membership, or `None` if its replica is not running.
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
        let machine = &mut self.machines[id as usize - 1];
        if let Some(replica) = machine.replica().filter(|_| !machine.has_hung_disk) {
            // An error is ignored, because the daemon tries again in a second.
            drop(replica.shared.record_lineage());
            machine.was_member |= replica.shared.lineage.knows_file_system();
            self.end_recovery(id);
        }
    }

    pub(super) fn ask_peers(&mut self, id: u64) {
        for peer in (1..=3).filter(|peer| *peer != id) {
            let machine = &self.machines[peer as usize - 1];
            // A node answers this request from any address. Otherwise a node that was moved would never learn of its
            // move.
            let answers = self.gets_through(id, peer);
            let status = answers.then(|| machine.status(self.now_us)).flatten();
            self.memory(id).heard[peer as usize - 1].is_silent = status.is_none();
            if let Some(status) = status {
                self.hear(id, NodeId(peer), status);
            }
        }
    }

    pub(super) fn screen(&self, id: u64, from: NodeId, status: &mut NodeStatus) {
        if let Some(local) = self.machines[id as usize - 1].local() {
            local.screen(from, status);
        }
    }

    fn announce_move(&mut self, id: u64, to: NodeId, theirs: &NodeStatus) {
        let machine = &self.machines[id as usize - 1];
        let is_due = machine.membership().is_some_and(|known| known.must_announce_to(theirs));
        let Some(mut own) = is_due.then(|| machine.status(self.now_us)).flatten() else {
            return;
        };
        self.screen(to.0, NodeId(id), &mut own);
        let known = self.machines[to.0 as usize - 1].membership();
        if known.is_some_and(|known| known.accepts_announcement(NodeId(id), &machine.address, &own)) {
            self.hear_members(to.0, NodeId(id), &own);
        }
    }

    fn hear(&mut self, id: u64, from: NodeId, mut status: NodeStatus) {
        self.screen(id, from, &mut status);
        self.hear_members(id, from, &status);
        self.announce_move(id, from, &status);
        let machine = &self.machines[id as usize - 1];
        let Some(local) = machine.local() else { return };
        let mut trust = machine.memory.trust;
        local.hear_trust(&mut trust, from, &status);
        self.update_trust(id, |own| *own = trust);
        self.memory(id).heard[from.0 as usize - 1].status = Some(status);
    }
}
