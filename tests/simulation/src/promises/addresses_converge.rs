//! After a node's address has changed, all three nodes eventually have the same membership (the list of nodes and their
//! addresses), and each listens on the address that the membership gives it.

use crate::world::World;

pub const PROMISE: &str = "addresses converge";

impl World {
    pub(crate) fn addresses_have_converged(&self) -> Result<(), String> {
        let expected = self.judge.addresses.as_ref().unwrap_or(&self.machines[0].members);
        for machine in &self.machines {
            let id = machine.id;
            if machine.members != *expected {
                return Err(format!("n{id} has {:?} instead of {expected:?}", machine.members));
            }
            if machine.address != machine.address_of(id) {
                return Err(format!("n{id} still listens on {}", machine.address));
            }
        }
        Ok(())
    }
}
