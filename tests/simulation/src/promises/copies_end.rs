//! Every resync ends once the faults have stopped.

use crate::world::World;

impl World {
    pub(crate) fn copies_have_ended(&self) -> Result<(), String> {
        let copying = self.machines.iter().find(|machine| machine.is_copying());
        match copying {
            None => Ok(()),
            Some(machine) => Err(format!("n{} is still being copied to", machine.id)),
        }
    }
}
