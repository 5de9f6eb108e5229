//! An administrator takes a snapshot of a virtual machine's disk and later reverts the machine to it.

use super::clock::SECOND;
use super::disk::FaultyDisk;
use super::machine::Machine;
use super::plan::Kind;
use super::promises::on;
use super::random::Random;
use super::store_id_file::StoreIdFile;
use super::world::{What, Whom, World};
use holdfast_proto::control::Orders;
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::types::Term;

/// The machine is off for this long before it is reverted, so that its last messages have arrived.
const OFF_US: u64 = 2 * SECOND;

pub struct Image {
    disk: FaultyDisk,
    meta: SimMeta,
    store_ids: StoreIdFile,
    orders: Orders,
    timeline: usize,
    committed: u64,
    is_blank: bool,
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Snapshot,
    PowerOff,
    Revert,
}

impl World {
    /// Schedules a snapshot and a later revert. The snapshot interrupts the network, so the snapshot of an active node
    /// may hold entries that no peer has.
    pub(super) fn schedule_revert(&mut self, id: u64, dice: &mut Random) {
        self.isolate(id, self.now_us + dice.between(0, 3 * SECOND));
        self.schedule(SECOND / 2, Whom::World, What::Revert(id, Step::Snapshot));
        self.schedule(
            dice.between(SECOND, 8 * SECOND),
            Whom::World,
            What::Revert(id, Step::PowerOff),
        );
    }

    /// Carries out one step of a revert. A revert counts as the loss of one disk, so it is skipped while any replica is
    /// damaged.
    pub(super) fn revert(&mut self, id: u64, step: Step) {
        let is_at_risk = self.is_recovering() && self.machines.iter().all(Machine::is_undamaged);
        if self.has_a_bad_disk(id) || !(is_at_risk || (1..=3).all(|id| self.others_are_sound(id))) {
            return;
        }
        let machine = &self.machines[id as usize - 1];
        match step {
            Step::Snapshot => self.take_image(id),
            Step::PowerOff => {
                self.crash(id, true, OFF_US + 1);
                self.schedule(OFF_US, Whom::World, What::Revert(id, Step::Revert));
            }
            Step::Revert if machine.daemon.is_some() || machine.image.is_none() => {}
            Step::Revert if is_at_risk => {
                self.operator.may_recover = true;
                self.restore_image(id);
            }
            Step::Revert if self.others_have_all(id) && self.active().is_some() => {
                let is_older_history = machine.image.as_ref().is_some_and(|it| it.timeline != machine.timeline);
                if !is_older_history || self.may_lose_stores() {
                    self.restore_image(id);
                }
            }
            Step::Revert => {}
        }
    }

    pub(super) fn take_image(&mut self, id: u64) {
        let machine = &mut self.machines[id as usize - 1];
        machine.image = machine.replica().map(|_| Image {
            disk: machine.disk.fork(),
            meta: machine.meta.fork(),
            store_ids: machine.store_ids.fork(),
            orders: machine.register.stored(),
            timeline: machine.timeline,
            committed: machine.committed,
            is_blank: machine.is_blank,
        });
    }

    /// Reverts a machine to its snapshot. The machine must be off, and must have a snapshot.
    pub(super) fn restore_image(&mut self, id: u64) {
        let machine = &mut self.machines[id as usize - 1];
        let image = machine.image.take().expect("a snapshot was taken");
        (machine.disk, machine.meta, machine.store_ids) = (image.disk, image.meta, image.store_ids);
        (machine.committed, machine.is_blank, machine.whole) = (image.committed, image.is_blank, !image.is_blank);
        machine.register.restore(image.orders);
        machine.disk.crash(self.fate.next());
        machine.meta.crash(self.fate.next());
        (machine.applied_before, machine.given_up, machine.may_have_forgotten) = (0, 0, true);
        machine.stored.clear();
        machine.state_before_resync = None;
        self.enter(id, image.timeline);
        let has_store = on(image.timeline, &self.machines).any(|other| other.id != id && !other.is_blank);
        self.timeline_mut(id).is_lost |= !has_store;
        self.process_or_disk_is_gone();
        self.struck(Kind::Revert);
        self.tell(&format!("n{id} is reverted to its snapshot"));
    }

    /// Call this when a replica has started. A timeline is one sequence of committed entries (see
    /// `promises::timeline`). If all its stores were lost and two nodes run from backups, they begin a new timeline
    /// from the newer of their logs.
    pub(super) fn fork_if_only_backups_remain(&mut self, id: u64) {
        let running = on(self.machines[id as usize - 1].timeline, &self.machines);
        let running = running.filter(|machine| !machine.is_blank && machine.replica().is_some());
        let ids = Vec::from_iter(running.map(|machine| machine.id));
        if !self.timeline(id).is_lost || ids.len() < 2 {
            return;
        }
        let cores = ids.iter().map(|id| self.replica(*id).core());
        let newest = cores.max_by_key(|core| (core.term_at(core.last()), core.last()));
        let newest = newest.expect("two are running");
        let last = newest.last();
        let kept = self.shared_with_log(id, last, |index| newest.term_at(index).map(Term));
        self.fork(&ids, kept, false);
        self.timeline_mut(id).order.forget_proposals_after(last);
    }
}
