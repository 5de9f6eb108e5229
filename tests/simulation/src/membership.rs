//! Moves nodes to other addresses, as `holdfast node move` and the operator do. A node that looks for a peer at the
//! wrong address does not reach it.

use super::clock::SECOND;
use super::machine::Machine;
use super::world::{What, Whom, World};
use holdfast_proto::control::change_request::Change;
use holdfast_proto::control::{Member, Members, NodeStatus};
use holdfast_replicator::NodeId;
use holdfast_replicator::membership::{self, ChangeRefusal};

/// Returns the membership in each configuration file when a run begins.
pub fn initial() -> Members {
    let member = |id: u64| Member {
        name: format!("n{id}"),
        address: format!("10.0.0.{id}"),
        ..Member::default()
    };
    Members {
        revision: 0,
        nodes: (1..=3).map(member).collect(),
    }
}

impl Machine {
    /// Returns the address that this machine's configuration file gives for a node.
    pub fn address_of(&self, id: u64) -> &str {
        &self.members.nodes[id as usize - 1].address
    }
}

impl World {
    pub(super) fn finds(&self, id: u64, peer: u64) -> bool {
        self.machines[id as usize - 1].address_of(peer) == self.machines[peer as usize - 1].address
    }

    /// Gives node `moved` an address that was never used, with a command on node `on`, whose replica must be running.
    pub(super) fn move_node(&mut self, on: u64, moved: u64) -> Result<Members, ChangeRefusal> {
        let changed = self.change_node(on, moved, Change::Move)?;
        self.judge.addresses = Some(changed.clone());
        self.schedule(SECOND / 2, Whom::World, What::FinishMove);
        Ok(changed)
    }

    /// Changes the membership on node `on`, so that `moved`, or the machine that replaces it, has a new address.
    pub(super) fn change_node(&mut self, on: u64, moved: u64, change: Change) -> Result<Members, ChangeRefusal> {
        let address = format!("10.0.{}.{moved}", self.figures.moves + 1);
        let known = self.machines[on as usize - 1].membership().expect("it runs");
        let wanted = Member {
            name: format!("n{moved}"),
            address,
            ..Member::default()
        };
        known.permits(&wanted.name, change, false)?;
        let changed = membership::changed(&known.members, &wanted, change, known.newest_revision());
        let changed = changed.expect("the node exists");
        self.write_members(on, changed.clone());
        self.figures.moves += 1;
        Ok(changed)
    }

    /// Moves a node as a careful operator would: only if the previous move is complete and all stores have the same
    /// history.
    pub(super) fn try_to_move(&mut self, on: u64, moved: u64) {
        let known = self.machines[on as usize - 1].membership();
        if known.is_some_and(|known| known.history != 0) && self.may_lose_stores() && !self.is_split() {
            self.ask_peers(on);
            if let Err(why) = self.move_node(on, moved) {
                self.tell(&format!("n{on} refuses to move n{moved}: {why}"));
            }
        }
    }

    /// Simulates the operator, who restarts each node whose configuration file gives it a new address. A node that is
    /// being resynced adopts no addresses, so the operator copies the active node's file to it.
    pub(super) fn finish_move(&mut self) {
        for id in 1..=3 {
            let (machine, active) = (&self.machines[id as usize - 1], self.active_or(id));
            let newer = &self.machines[active as usize - 1].members;
            if machine.is_copying() && newer.revision > machine.members.revision {
                self.write_members(id, newer.clone());
            }
            let machine = &self.machines[id as usize - 1];
            if machine.daemon.is_some() && machine.address != machine.address_of(id) {
                self.stop(id, 200_000);
            }
        }
        if self.addresses_have_converged().is_err() {
            self.schedule(SECOND / 2, Whom::World, What::FinishMove);
        }
    }

    pub(super) fn hear_members(&mut self, id: u64, from: NodeId, status: &NodeStatus) {
        let (Some(known), Some(theirs)) = (self.machines[id as usize - 1].membership(), &status.members) else {
            return;
        };
        if let Some(why) = known.adoption(from, status) {
            let adopted = membership::adopted(&known.members, known.id, theirs, why);
            self.write_members(id, adopted.expect("all nodes have the same names"));
        }
    }

    fn write_members(&mut self, id: u64, members: Members) {
        let addresses: Vec<_> = members.nodes.iter().map(|node| &node.address).collect();
        self.tell(&format!("n{id} has revision {}: {addresses:?}", members.revision));
        self.machines[id as usize - 1].members = members;
        for peer in 1..=3 {
            for (from, to) in [(id, peer), (peer, id)] {
                if let Some(link) = (*self.net.link(from, to)).filter(|_| !self.finds(id, peer)) {
                    self.link_broke(from, to, link);
                }
            }
        }
    }
}
