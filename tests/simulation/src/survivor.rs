//! Simulates the loss of two machines and `holdfast recover --alone` on the third. The command may also be run by
//! mistake, while the other stores still exist. The recovered node is called the survivor. It begins a new timeline,
//! which is the model's term for one sequence of committed entries.

use super::clock::SECOND;
use super::disk::FaultyDisk;
use super::plan::Kind;
use super::random::Random;
use super::revert::Step;
use super::world::{What, Whom, World};
use holdfast_replicator::node::record_confirmation;
use holdfast_storage::apply::Committed;
use holdfast_storage::error::StoreError;
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::open::{self, Opened, recover};
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::{LogIndex, Term};

impl World {
    /// Returns true if this node may be chosen for a forced recovery. Its store may lack committed entries, but the
    /// model needs it to be undamaged.
    fn could_survive(&self, id: u64) -> bool {
        let machine = &self.machines[id as usize - 1];
        let has_data = machine
            .replica()
            .is_some_and(|replica| replica.is_redone() && replica.shared.lineage.history() != 0);
        let is_intact = machine.whole && !machine.was_damaged && !machine.disk.is_harmed() && !self.has_a_bad_disk(id);
        machine.priority > 0 && has_data && is_intact && self.may_lose_stores()
    }

    /// Returns true if faults may destroy stores now. That is not simulated while a node is changing its address or a
    /// disk hangs.
    pub(super) fn may_lose_stores(&self) -> bool {
        self.addresses_have_converged().is_ok() && self.hung_disk().is_none()
    }

    fn find_survivor(&self, preferred: u64) -> Option<u64> {
        [preferred, 1, 2, 3].into_iter().find(|id| self.could_survive(*id))
    }

    /// Destroys all machines but one, which is `preferred` if possible. The fault is left out if none could survive.
    pub(super) fn lose_two(&mut self, preferred: u64, dice: &mut Random) {
        let Some(id) = self.find_survivor(preferred) else {
            return;
        };
        self.struck(Kind::TwoAreLost);
        self.recover_alone(id);
        for peer in (1..=3).filter(|peer| *peer != id) {
            self.replace_disk(peer);
            self.start_later(peer, dice.between(SECOND, 10 * SECOND));
        }
        // No other store exists, so the cluster must return to service without another forced recovery.
        self.operator.may_recover = false;
        if dice.chance(500) {
            self.schedule(
                dice.between(SECOND, 8 * SECOND),
                Whom::World,
                What::Revert(id, Step::Snapshot),
            );
            self.schedule(
                dice.between(8 * SECOND, 25 * SECOND),
                Whom::World,
                What::Revert(id, Step::PowerOff),
            );
        }
    }

    /// Recovers one node while the stores of the others still exist. They go on serving, or boot later, or one of them
    /// is recovered too.
    pub(super) fn recover_by_mistake(&mut self, preferred: u64, dice: &mut Random) {
        let Some(id) = self.find_survivor(preferred).filter(|id| self.others_are_sound(*id)) else {
            return;
        };
        self.struck(Kind::MistakenRecovery);
        self.operator.may_recover |= self.has_survivor();
        self.isolate(id, self.now_us + dice.between(0, 12 * SECOND));
        self.recover(id);
        let others = [id % 3 + 1, (id + 1) % 3 + 1];
        match dice.between(0, 3) {
            0 => others
                .into_iter()
                .for_each(|peer| self.start_later(peer, dice.between(0, 6 * SECOND))),
            1 if self.could_survive(others[0]) => {
                self.recover(others[0]);
                self.operator.may_recover = true;
            }
            _ => {}
        }
    }

    /// Empties two stores while the third machine is away.
    pub(super) fn empty_two(&mut self, preferred: u64, dice: &mut Random) {
        // Skip the fault until every node has recorded, outside its store, that a file system exists. That takes up to
        // a second. Without the record, two empty nodes may create a file system of their own.
        let are_members = self.machines.iter().all(|machine| machine.was_member);
        let Some(id) = self.find_survivor(preferred).filter(|_| are_members) else {
            return;
        };
        self.struck(Kind::TwoAreEmptied);
        self.operator.may_recover = true;
        self.start_later(id, dice.between(2 * SECOND, 10 * SECOND));
        for peer in (1..=3).filter(|peer| *peer != id) {
            self.start_later(peer, dice.between(0, SECOND));
            self.replace_disk(peer);
        }
    }

    /// Cuts a machine's power, and keeps it off for this long.
    fn start_later(&mut self, id: u64, pause_us: u64) {
        self.machines[id as usize - 1].away_until_us = self.now_us + pause_us;
        self.crash(id, true, pause_us);
    }

    /// Cuts the power of all machines, recovers this one and starts it.
    pub(super) fn recover_alone(&mut self, id: u64) {
        (1..=3).filter(|node| *node != id).for_each(|node| self.end(node, true));
        self.recover(id);
    }

    /// Recovers one machine by force, without stopping the others.
    pub(super) fn recover(&mut self, id: u64) {
        self.try_to_recover(id).expect("an intact store can be recovered");
    }

    pub(super) fn try_to_recover(&mut self, id: u64) -> Result<(), StoreError> {
        self.end(id, true);
        self.schedule(1000, Whom::World, What::Start(id));
        let machine = &self.machines[id as usize - 1];
        let (disk, meta) = (machine.disk.clone(), machine.meta.clone());
        let identity = Identity::read(&disk)?.expect("it is formatted");
        let opened = open::open_with_log(disk, meta.clone(), identity, 0)?;
        recover::check(&opened)?;
        self.tell(&format!("n{id} is recovered to serve alone"));
        self.machines[id as usize - 1].state_before_resync = None;
        let (log, last) = (opened.log.reader(), opened.recovered.last.0);
        let kept = self.shared_with_log(id, last, |index| log.term(LogIndex(index)));
        self.fork(&[id], kept, true);
        self.timeline_mut(id).alone.allowed = Some(id);
        for index in (kept + 1..=last).map(LogIndex) {
            let entry = log.read_to_apply(index, index.next(), usize::MAX)?.remove(0);
            let (term, data) = (entry.term, entry.data);
            self.committed(id, &[Committed { index, term, data }]);
        }
        self.force_recovery(id, opened, meta)?;
        // The model forgets the proposed entries, because the survivor may reuse the terms of entries that only other
        // nodes had.
        self.timeline_mut(id).order.forget_proposals();
        let machine = &mut self.machines[id as usize - 1];
        (machine.store_ids, machine.may_have_forgotten) = Default::default();
        Ok(())
    }

    /// Does to a store of this node what `holdfast recover --alone` does after its questions.
    pub(super) fn force_recovery(
        &mut self,
        id: u64,
        opened: Opened<FaultyDisk, SimMeta>,
        meta: SimMeta,
    ) -> Result<(), StoreError> {
        let (disk, now) = (
            opened.store.data.disk().clone(),
            self.machines[id as usize - 1].clock.wall(self.now_us),
        );
        let (epoch, store_id) = (self.fate.next() | 1, u128::from(self.fate.next()).to_le_bytes());
        record_confirmation(
            &opened,
            store_id,
            now.secs as u64 * 1000 + u64::from(now.nanos / 1_000_000),
        )?;
        let last = recover::force(opened, epoch, store_id)?;
        recover::allow_alone(&disk, meta, last, id)
    }

    /// Returns the last entry of a machine's timeline that its log, which ends at `last`, has too.
    pub(super) fn shared_with_log(&self, id: u64, last: u64, term_at: impl Fn(u64) -> Option<Term>) -> u64 {
        let order = &self.timeline(id).order;
        let is_shared = |index: &u64| term_at(*index).is_none_or(|term| Some(term.0) == order.term(*index));
        (1..=last.min(order.last())).rev().find(is_shared).unwrap_or(0)
    }

    /// Call this when a replica has started. If a survivor's disk went back to the time of its forced recovery, it
    /// begins a new timeline with the entries that it has. It continues alone or with the votes of empty nodes.
    pub(super) fn fork_if_forgotten(&mut self, id: u64) {
        if !std::mem::take(&mut self.machines[id as usize - 1].may_have_forgotten)
            || self.replica(id).core().survivor() != Some(id)
        {
            return;
        }
        let core = self.replica(id).core();
        let is_alone = core.is_alone();
        let (last, kept) = (
            core.last(),
            self.shared_with_log(id, core.last(), |index| core.term_at(index).map(Term)),
        );
        self.fork(&[id], kept, false);
        let timeline = self.timeline_mut(id);
        timeline.alone.allowed = is_alone.then_some(id);
        timeline.order.forget_proposals_after(last);
    }

    /// Ends a forced recovery once a second replica exists, as the daemon does. The daemon exits if it cannot write
    /// that to its disk.
    pub(super) fn end_recovery(&mut self, id: u64) {
        let replica = self.machines[id as usize - 1].replica();
        if let Some(replica) = replica.filter(|replica| replica.node.view().has_second_replica) {
            match replica.shared.end_recovery() {
                Ok(()) => self.tell(&format!("n{id} requires a quorum again")),
                Err(_) => self.crash(id, false, SECOND),
            }
        }
    }

    /// Returns true if a recovery is under way, during which any store may be lost.
    pub(super) fn is_recovering(&self) -> bool {
        self.has_survivor() && self.may_lose_stores()
    }

    /// Returns true while any store records that a node was recovered to serve alone. The loss of one store may then
    /// require another forced recovery.
    pub(super) fn has_survivor(&self) -> bool {
        self.machines
            .iter()
            .any(|machine| recover::survivor(&machine.meta).is_ok_and(|id| id.is_some()))
    }
}
