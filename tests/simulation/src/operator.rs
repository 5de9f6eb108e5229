//! Simulates an operator who follows the manual once the faults have stopped. The operator deals with lost and obsolete
//! stores, and cancels orders that are still in force.

use super::clock::SECOND;
use super::machine::Machine;
use super::promises::ONE_HISTORY;
use super::random::Random;
use super::world::{What, Whom, World};
use holdfast_health::status::Key;
use holdfast_replicator::node::Command;
use holdfast_replicator::resync::ResyncError;

/// Once the same node has been active for this long, the operator empties the stores that conflict with it. The nodes
/// get this time to decide which data continues, and to show that they overwrite no store.
const SETTLED_US: u64 = 6 * SECOND;
/// The operator recovers by force only when no node has served for this long.
pub(super) const PATIENCE_US: u64 = 20 * SECOND;

#[derive(Default)]
pub struct Operator {
    /// True after faults that may leave no quorum. Otherwise the cluster must recover without a forced recovery.
    pub may_recover: bool,
    /// The node that the operator last saw active, if any, and since when that has been so.
    seen: Option<(Option<u64>, u64)>,
    is_bootstrapping: bool,
}

fn orders_in_force() -> Vec<String> {
    let drains = ["n1", "n2", "n3"].map(|node| Key::Drain(node).to_string());
    [&[Key::Stop, Key::Maintenance].map(|key| key.to_string())[..], &drains].concat()
}

impl World {
    pub(super) fn operate(&mut self) {
        self.schedule(SECOND, Whom::World, What::Operate);
        self.take_orders_back();
        let (active, now_us) = (self.active(), self.now_us);
        let seen = self.operator.seen.filter(|(known, _)| *known == active);
        let (_, since_us) = *self.operator.seen.insert(seen.unwrap_or((active, now_us)));
        match active {
            Some(id) if now_us >= since_us + SETTLED_US => self.empty_other_side(id),
            Some(_) => self.operator.is_bootstrapping = false,
            None if self.operator.is_bootstrapping => {
                let (dry_run, done) = (false, Box::new(drop));
                self.daemon(1, Command::ConfirmBootstrap { dry_run, done }.into());
            }
            None if self.operator.may_recover && now_us >= since_us + PATIENCE_US => self.recover_best_store(),
            None => {}
        }
    }

    pub(super) fn give_placement_order(&mut self, id: u64, dice: &mut Random) {
        let keys = [
            orders_in_force(),
            [Key::Restart, Key::Clear, Key::Waiting]
                .map(|key| key.to_string())
                .into(),
        ]
        .concat();
        let (key, on) = (
            keys[dice.between(0, keys.len() as u64) as usize].clone(),
            dice.chance(650),
        );
        if dice.chance(150) {
            let (to, done) = (dice.chance(500).then(|| format!("n{id}")), Box::new(drop));
            self.daemon(
                self.active_or(id),
                Command::Switchover {
                    to,
                    is_forced: true,
                    done,
                }
                .into(),
            );
        } else if self.machines[id as usize - 1].replica().is_some() {
            self.tell(&format!("n{id} sets the order {key} to {on}"));
            self.give(id, key, on);
        }
    }

    fn take_orders_back(&mut self) {
        for (id, key) in (1..=3).flat_map(|id| orders_in_force().into_iter().map(move |key| (id, key))) {
            let is_on = self
                .register(id)
                .copy
                .by_key
                .get(&key)
                .filter(|order| order.on)
                .is_some();
            if is_on && self.machines[id as usize - 1].replica().is_some() {
                self.give(id, key, false);
            }
        }
    }

    fn empty_other_side(&mut self, active: u64) {
        for id in (1..=3).filter(|id| *id != active) {
            let machine = &self.machines[id as usize - 1];
            let is_obsolete = machine
                .replica()
                .is_some_and(|it| it.shared.lineage.outlived().is_some());
            // `has_entries_of` below is not enough to find a conflict. A node also reports `history-conflict` if it and
            // the active node have used one term for different entries, even if it does not know those entries to be
            // committed.
            let reports_conflict = self.reports_conflict(id);
            let awaited = machine.replica().and_then(|it| it.store.awaited_entries());
            let newest = machine.committed.max(awaited.map_or(0, |span| span.last.0));
            // A resynced store can follow the log of one timeline while it has files of another.
            let is_mixed = awaited.is_some() && machine.resync_timeline != machine.timeline;
            if machine.timeline == self.machines[active as usize - 1].timeline && !(is_mixed && reports_conflict) {
                if is_obsolete {
                    self.judge
                        .blame(self.now_us, ONE_HISTORY, format!("n{id} is obsolete without a reason"));
                }
            } else if !machine.is_blank && (is_obsolete || reports_conflict || !self.has_entries_of(active, id, newest))
            {
                self.empty_store(id);
            }
        }
    }

    /// Returns true if the node's status has `history-conflict` about the active node.
    pub(super) fn reports_conflict(&self, id: u64) -> bool {
        let machine = &self.machines[id as usize - 1];
        let active = machine
            .replica()
            .and_then(|it| it.node.view().peers.get(&self.active()?));
        active.is_some_and(|peer| peer.has_forked) || machine.memory.refusal == Some(ResyncError::SourceLacksEntries)
    }

    fn empty_store(&mut self, id: u64) {
        self.crash(id, true, 100_000);
        self.replace_disk(id);
    }

    fn recover_best_store(&mut self) {
        let mut stores = Vec::from_iter(self.machines.iter().filter(|it| !it.is_blank && it.replica().is_some()));
        stores.sort_by_key(|machine: &&Machine| (!machine.was_damaged, machine.timeline, machine.committed));
        let stores = Vec::from_iter(stores.into_iter().rev().map(|machine| machine.id));
        let survivor = stores.into_iter().find(|id| self.try_to_recover(*id).is_ok());
        let is_empty =
            |machine: &Machine| machine.is_blank && machine.replica().is_some_and(|it| it.core().last() == 0);
        let others = self
            .machines
            .iter()
            .filter(|it| Some(it.id) != survivor && !is_empty(it));
        Vec::from_iter(others.map(|machine| machine.id))
            .into_iter()
            .for_each(|id| self.empty_store(id));
        self.operator = Operator::default();
        match survivor {
            // The command refuses to recover a node with priority 0, and tells the operator to raise the priority.
            Some(id) => self.machines[id as usize - 1].priority = self.machines[id as usize - 1].priority.max(1),
            None => self.found_anew(),
        }
    }

    /// Runs `holdfast recover --empty` until it succeeds. All stores must be empty.
    pub(super) fn found_anew(&mut self) {
        self.fork(&[1, 2, 3], 0, true);
        self.timeline_mut(1).order.forget_proposals();
        self.operator.is_bootstrapping = true;
    }
}
