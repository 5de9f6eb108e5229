//! Only a node that the operator has recovered to serve alone may commit without a quorum. Once it requires a quorum
//! again, it never returns to serving alone.

use crate::machine::Machine;
use crate::world::World;

#[derive(Default)]
pub struct Alone {
    /// The node that may serve alone.
    pub allowed: Option<u64>,
    /// The last index in that node's log when it was last seen serving alone.
    last_index: u64,
}

impl Alone {
    pub fn check<'a>(&mut self, machines: impl Iterator<Item = &'a Machine>) -> Result<(), String> {
        for replica in machines.filter_map(Machine::replica) {
            match (replica.core().is_alone(), self.allowed == Some(replica.id)) {
                (true, false) => return Err(format!("n{} is the only voter", replica.id)),
                (true, true) => self.last_index = replica.core().last(),
                (false, true) => self.allowed = None,
                (false, false) => {}
            }
        }
        Ok(())
    }
}

impl World {
    /// Returns true if this entry may have been acknowledged while only one node had it. Such an entry need not have
    /// reached a second node, but it must still survive if it was acknowledged as committed.
    pub(crate) fn was_alone_at(&self, id: u64, index: u64) -> bool {
        let alone = &self.timeline(id).alone;
        alone.allowed.is_some() || index <= alone.last_index
    }
}
