//! If the cluster has split into two sides that both serve, one side stops within five seconds after they can reach
//! each other. The same limit applies to a node that was restored from a backup taken while it served alone, once it
//! reaches any node that knows that the quorum has returned. The module `it_recovers` checks that the other side keeps
//! serving.

use super::one_writer::writes;
use crate::clock::SECOND;
use crate::machine::Machine;
use crate::world::World;
use holdfast_proto::history::Stage;

pub const PROMISE: &str = "one side goes on";
const WITHIN_US: u64 = 5 * SECOND;

/// For each pair of nodes, the time since which they have been in conflict and able to reach each other.
pub type Meetings = [[Option<u64>; 3]; 3];

impl World {
    pub(crate) fn check_meetings(&mut self) -> Result<(), String> {
        for (one, other) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
            let is_in_conflict = self.must_not_serve_beside(one, other)
                && self.gets_through(one, other)
                && self.gets_through(other, one);
            let since_us = &mut self.judge.meetings[one as usize - 1][other as usize - 1];
            *since_us = is_in_conflict.then(|| since_us.unwrap_or(self.now_us));
            if since_us.is_some_and(|since_us| self.now_us > since_us + WITHIN_US) {
                return Err(format!("n{one} still serves 5 s after it met n{other}"));
            }
        }
        Ok(())
    }

    fn must_not_serve_beside(&self, id: u64, other_id: u64) -> bool {
        let [own, other] = [id, other_id].map(|id| &self.machines[id as usize - 1]);
        let (Some(replica), Some(theirs)) = (own.replica(), other.replica()) else {
            return false;
        };
        let serves = |machine: &Machine| writes(machine, self.now_us) || machine.answers_for_vip(self.now_us);
        let is_obsolete_copy = || {
            let lineage = &theirs.shared.lineage;
            replica.core().is_alone()
                && lineage.history() == replica.shared.lineage.history()
                && lineage.stage() == Stage::Quorum
        };
        own.timeline != other.timeline && serves(own) && (serves(other) || is_obsolete_copy())
    }
}
