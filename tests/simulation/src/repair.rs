//! Starts the product's repair of corrupt blocks. In the daemon, a read, a periodic task or a scrub starts it.

use super::procedure::{REPAIR_US, Slot};
use super::world::{What, Whom, World};
use bytes::Bytes;
use holdfast_replicator::integrity::{self, BlockId, Damage, Environment as _};
use holdfast_storage::integrity::scrub;

impl World {
    /// Starts a repair in which each fetch takes `fetch_us`. The result says whether all blocks are intact.
    pub(super) fn repair(&mut self, id: u64, blocks: Vec<BlockId>, fetch_us: u64) -> Slot<bool> {
        self.spawn(id, fetch_us, |port| async move {
            integrity::repair(&port, &blocks).await.is_complete()
        })
    }

    /// Runs the daemon's periodic repair of the corrupt blocks that reads, the apply worker and resyncs have found.
    pub(super) fn look_at_met(&mut self, id: u64) {
        let Some(store) = self.machines[id as usize - 1]
            .replica()
            .map(|replica| replica.store.clone())
        else {
            return;
        };
        let machine = &self.machines[id as usize - 1];
        let (whom, damage) = (Whom::Daemon(id, machine.start), machine.memory.damage.clone());
        // The machine and this function hold two references. A third one means that the previous round is still
        // running.
        if std::rc::Rc::strong_count(&damage) == 2 {
            let blocks = damage.borrow_mut().begin_round(store.take_corrupt());
            self.spawn(id, REPAIR_US, |port| async move {
                let repaired = integrity::repair(&port, &blocks).await;
                damage.borrow_mut().note(&blocks, &repaired, port.now_ms());
                damage.borrow_mut().end_round(&repaired);
            });
        }
        self.schedule(1000 * Damage::ROUND_MS, whom, What::LookAtMet);
    }

    /// Scrubs every running replica and starts the repair of what it finds. An error names a block that is corrupt now.
    pub(crate) fn scrub(&mut self) -> Result<(), String> {
        let mut verdict = Ok(());
        for id in 1..=3 {
            let machine = &mut self.machines[id as usize - 1];
            let Some(replica) = machine.replica() else { continue };
            let (mut corrupt, mut next) = (Vec::new(), Some(Bytes::new()));
            while let Some(from) = next {
                let step = scrub::step(&replica.store, &from);
                let step = step.map_err(|error| error.to_string())?;
                corrupt.extend(step.suspects.into_iter().chain(step.damaged));
                next = step.next;
            }
            if let Some((ino, number)) = corrupt.first() {
                verdict = Err(format!("n{id}: block {number} of inode {ino} is corrupt"));
                self.repair(id, corrupt, REPAIR_US);
            } else {
                machine.corruption.repaired();
            }
        }
        verdict
    }
}
