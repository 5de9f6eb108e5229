//! There is no deadlock: every request ends by its deadline, as long as its daemon runs. `it_recovers` checks that
//! requests eventually succeed again.

use crate::world::World;

/// How long after its deadline a request may end. The node checks deadlines only at each tick, and ticks are a little
/// late.
pub const LATE_MS: u64 = 250;

impl World {
    pub(crate) fn request_is_late(&mut self, id: u64, op: u64) {
        let facts = format!("operation {op} on n{id} wasn't answered by its deadline");
        self.judge.blame(self.now_us, "every request ends", facts);
    }
}
