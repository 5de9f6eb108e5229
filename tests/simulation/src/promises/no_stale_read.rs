//! A read on the active node sees every change that was sequenced there earlier, and therefore every acknowledged
//! change.

use crate::look;
use crate::world::World;
use holdfast_storage::types::Ino;

impl World {
    /// Reads one file, or the whole tree if `ino` is `None`, and compares it with the model.
    pub(crate) fn read(&mut self, id: u64, ino: Option<Ino>) {
        let machine = &self.machines[id as usize - 1];
        let (Some(replica), Some(sequenced)) = (machine.replica(), &machine.sequenced) else {
            return;
        };
        let verdict = match ino {
            None => look::tree(&replica.store, sequenced, &machine.corruption, machine.has_faulty_reads),
            Some(ino) => match sequenced.files.get(&ino) {
                Some(bytes) => look::file(
                    &replica.store,
                    ino,
                    bytes,
                    &machine.corruption,
                    machine.has_faulty_reads,
                ),
                None => Ok(()),
            },
        };
        self.figures.reads += 1;
        let verdict = verdict.map_err(|what| format!("on the active n{id}: {what}"));
        self.judge.judge(self.now_us, "no stale read", verdict);
    }
}
