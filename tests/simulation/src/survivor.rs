//! The loss of two machines, and `holdfast recover --alone` on the third.

use super::clock::SECOND;

use super::plan::Kind;
use super::random::Random;
use super::world::{What, Whom, World};
use holdfast_storage::apply::Committed;
use holdfast_storage::error::StoreError;
use holdfast_storage::open::{self, recover};
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::LogIndex;

impl World {
    /// The model stays valid only if the survivor is intact and has every committed entry.
    fn could_survive(&self, id: u64) -> bool {
        let (machine, last) = (&self.machines[id as usize - 1], self.judge.order.last());
        let is_current = machine.replica().is_some_and(|replica| {
            replica.is_redone()
                && replica.shared.lineage.history() != 0
                && replica.core().term_at(last) == self.judge.order.term(last)
        });
        let is_intact = machine.whole && !machine.was_damaged && !machine.disk.is_harmed() && !self.has_a_bad_disk(id);
        machine.priority > 0
            && is_current
            && is_intact
            && self.has_all(machine)
            && self.addresses_have_converged().is_ok()
    }

    /// Destroys all machines but one, which is `preferred` if possible. The fault is left out if none could survive.
    pub(super) fn lose_two(&mut self, preferred: u64, dice: &mut Random) {
        let Some(id) = [preferred, 1, 2, 3].into_iter().find(|id| self.could_survive(*id)) else {
            return;
        };
        self.struck(Kind::TwoAreLost);
        self.recover_alone(id);
        for peer in (1..=3).filter(|peer| *peer != id) {
            self.install_anew(peer, id);
            let pause = dice.between(SECOND, 10 * SECOND);
            self.machines[peer as usize - 1].away_until_us = self.now_us + pause;
            self.schedule(pause, Whom::World, What::Start(peer));
        }
    }

    /// Cuts the power of all machines, recovers this one and starts it.
    pub(super) fn recover_alone(&mut self, id: u64) {
        (1..=3).for_each(|node| self.end(node, true));
        self.tell(&format!("n{id} is recovered to serve alone"));
        // The operator accepts the loss of what this node's log lacks.
        let judge = &mut self.judge;
        (judge.durable, judge.received, judge.consensus) = Default::default();
        judge.alone.allowed = Some(id);
        self.machines.iter_mut().for_each(|machine| machine.image = None);
        self.run_recovery(id).expect("an intact store can be recovered");
        self.judge.order.forget_proposals();
        self.schedule(1000, Whom::World, What::Start(id));
    }

    fn run_recovery(&mut self, id: u64) -> Result<(), StoreError> {
        let machine = &self.machines[id as usize - 1];
        let (disk, meta) = (machine.disk.clone(), machine.meta.clone());
        let identity = Identity::read(&disk)?.expect("it is formatted");
        let opened = open::open_with_log(disk.clone(), meta.clone(), identity, 0)?;
        for index in (self.judge.order.last() + 1..=opened.recovered.last.0).map(LogIndex) {
            let entry = opened
                .log
                .reader()
                .read_to_apply(index, index.next(), usize::MAX)?
                .remove(0);
            self.committed(
                id,
                &[Committed {
                    index,
                    term: entry.term,
                    data: entry.data,
                }],
            );
        }
        let last = recover::force(opened, self.fate.next() | 1, u128::from(self.fate.next()).to_le_bytes())?;
        self.machines[id as usize - 1].store_ids = Default::default();
        recover::allow_alone(&disk, meta, last, id)
    }

    /// Gives a machine an empty store. It joins while the survivor answers, and so knows where the data is.
    pub(super) fn install_anew(&mut self, id: u64, survivor: u64) {
        self.replace_disk(id);
        recover::note_elsewhere(&self.machines[id as usize - 1].disk, &format!("n{survivor}"))
            .expect("the disk is new");
    }

    /// Ends a recovery when the daemon would. A daemon whose disk refuses that exits.
    pub(super) fn end_recovery(&mut self, id: u64) {
        let replica = self.machines[id as usize - 1].replica();
        if let Some(replica) = replica.filter(|replica| replica.node.view().has_second_replica) {
            match replica.shared.end_recovery() {
                Ok(()) => self.tell(&format!("n{id} requires a quorum again")),
                Err(_) => self.crash(id, false, SECOND),
            }
        }
    }

    /// Returns true while a store still names a survivor. Its loss would then need another recovery.
    pub(super) fn has_survivor(&self) -> bool {
        self.machines
            .iter()
            .any(|machine| recover::survivor(&machine.meta).is_ok_and(|id| id.is_some()))
    }
}
