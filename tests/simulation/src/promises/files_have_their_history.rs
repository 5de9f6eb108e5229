//! At each log index, a replica's files are exactly the result of the committed operations up to that index.

use super::{Corrupt, OneOrder};
use crate::look;
use crate::model::Files;
use crate::replica::Replica;
use crate::world::World;

/// The model of one machine's files at one log index.
#[derive(Clone)]
pub struct Shadow {
    pub index: u64,
    pub files: Files,
}

impl Default for Shadow {
    fn default() -> Self {
        Self {
            index: 0,
            files: Files::new(),
        }
    }
}

impl Shadow {
    pub fn advance(&mut self, to: u64, order: &OneOrder) {
        while self.index < to {
            self.index += 1;
            if let Some(change) = &order.truth[self.index as usize - 1].change {
                self.files.apply(change);
            }
        }
    }
}

/// Compares a replica with the model at its applied index. Returns `None` if that is not possible now, for example
/// during redo or while the overlay has unapplied changes.
fn compare(
    replica: &Replica,
    shadow: &mut Shadow,
    order: &OneOrder,
    (corruption, is_failing): (&Corrupt, bool),
) -> Option<Result<(), String>> {
    let applied = replica.store.applied().0;
    let comparable = replica.is_redone() && applied >= shadow.index && replica.store.overlay.pending_bytes() == 0;
    if !comparable || order.last() == 0 || applied == 0 {
        return None;
    }
    shadow.advance(applied, order);
    let same = look::tree(&replica.store, &shadow.files, corruption, is_failing)
        .and_then(|()| look::orphans(&replica.store, &shadow.files));
    Some(same.map_err(|what| format!("n{} at entry {applied}: {what}", replica.id)))
}

impl World {
    pub(crate) fn compare_with_history(&mut self, id: u64) -> bool {
        let machine = &mut self.machines[id as usize - 1];
        let Some(replica) = machine.daemon.as_ref().and_then(|daemon| daemon.replica()) else {
            return false;
        };
        let disk = (&machine.corruption, machine.has_faulty_reads);
        let verdict = compare(
            replica,
            &mut machine.shadow,
            &self.judge.timelines[machine.timeline].order,
            disk,
        );
        let Some(verdict) = verdict else { return false };
        self.figures.looks += 1;
        self.judge.judge(self.now_us, "files have their history", verdict);
        true
    }
}
