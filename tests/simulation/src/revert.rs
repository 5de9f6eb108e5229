//! An administrator takes a snapshot of a virtual machine's disk and later reverts the machine to it.

use super::clock::SECOND;
use super::disk::FaultyDisk;
use super::plan::Kind;
use super::random::Random;
use super::store_id_file::StoreIdFile;
use super::world::{What, Whom, World};
use holdfast_storage::meta::sim::SimMeta;

/// The machine is off for this long before it is reverted, so that its last messages have arrived.
const OFF_US: u64 = 2 * SECOND;

pub struct Image {
    disk: FaultyDisk,
    meta: SimMeta,
    store_ids: StoreIdFile,
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Snapshot,
    PowerOff,
    Revert,
}

impl World {
    /// The snapshot interrupts the network, so that of an active node holds entries that no peer has.
    pub(super) fn schedule_revert(&mut self, id: u64, dice: &mut Random) {
        self.isolate(id, self.now_us + dice.between(0, 3 * SECOND));
        self.schedule(SECOND / 2, Whom::World, What::Revert(id, Step::Snapshot));
        self.schedule(
            dice.between(SECOND, 8 * SECOND),
            Whom::World,
            What::Revert(id, Step::PowerOff),
        );
    }

    /// A revert counts as the loss of one disk, so it is left out while any replica is damaged or the peers lack entries.
    pub(super) fn revert(&mut self, id: u64, step: Step) {
        if self.has_a_bad_disk(id) || !(1..=3).all(|id| self.others_are_sound(id)) {
            return;
        }
        let is_dispensable = self.others_have_all(id) && self.active().is_some();
        let machine = &mut self.machines[id as usize - 1];
        match step {
            Step::Snapshot => {
                machine.image = machine.replica().map(|_| Image {
                    disk: machine.disk.fork(),
                    meta: machine.meta.fork(),
                    store_ids: machine.store_ids.fork(),
                });
            }
            Step::PowerOff => {
                self.crash(id, true, OFF_US + 1);
                self.schedule(OFF_US, Whom::World, What::Revert(id, Step::Revert));
            }
            Step::Revert => {
                let Some(image) = machine.image.take_if(|_| is_dispensable && machine.daemon.is_none()) else {
                    return;
                };
                (machine.disk, machine.meta, machine.store_ids) = (image.disk, image.meta, image.store_ids);
                machine.disk.crash(self.fate.next());
                machine.meta.crash(self.fate.next());
                machine.applied_before = 0;
                machine.stored.clear();
                self.judge.received.ended(&self.machines);
                self.struck(Kind::Revert);
                self.tell(&format!("n{id} is reverted to its snapshot"));
            }
        }
    }
}
