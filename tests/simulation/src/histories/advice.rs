//! An operator who does what status advises, on one node at a time.
//!
//! The operator exports a store only if status reports unshared writes for it, and never empties a store that is empty.

use super::export::{Writes, found_in, writes_of};
use super::ledger::WRITES_STAY;
use super::play::{Driver, NODES, others};
use crate::clock::SECOND;
use holdfast_health::status::Key;
use holdfast_replicator::resync::ResyncError;
use holdfast_replicator::{Conflict, NodeId};

const ADVICE_WORKS: &str = "doing what status advises ends in a healthy cluster";
/// The operator gives up after this many remedies.
const REMEDIES_MAX: usize = 8;
/// This covers an election after unclean shutdowns, and a lone node's wait for the other side.
const SERVES_WITHIN_US: u64 = 45 * SECOND;
/// The time for the nodes to meet and to raise their alarms.
const ALARMS_US: u64 = 6 * SECOND;
const HEALTHY_WITHIN_US: u64 = 30 * SECOND;

impl Driver<'_> {
    pub(super) fn follow_advice(&mut self) {
        self.world
            .tell("the operator starts all machines, and follows the status");
        self.world.net.heal();
        for id in NODES {
            self.world.boot(id);
        }
        let mut saved = Writes::new();
        for _ in 0..REMEDIES_MAX {
            self.correct_addresses();
            self.run_for(SECOND);
            self.run_until(SERVES_WITHIN_US, |it| it.world.active().is_some());
            self.run_until(ALARMS_US, |it| it.health().is_ok());
            self.start_pbx();
            self.run_until(HEALTHY_WITHIN_US, |it| {
                it.health().is_ok() || it.world.active().is_none_or(|active| it.to_empty(active).is_some())
            });
            match self.world.active() {
                _ if self.world.judge.broken.is_some() => return,
                Some(active) if self.health().is_ok() => return self.check_served(active, &saved),
                Some(active) => {
                    if let Some(id) = self.to_empty(active) {
                        self.run_for(2 * SECOND);
                        saved.extend(self.export_if_advised(id));
                        self.world.tell(&format!("the operator empties n{id}"));
                        self.empty(id);
                    }
                }
                None => self.end_outage(),
            }
        }
        let facts = self.health().err().unwrap_or_default();
        self.world.judge.blame(self.world.now_us, ADVICE_WORKS, facts);
    }

    /// Gives every node the newest addresses.
    fn correct_addresses(&mut self) {
        let all = self.world.machines.iter().map(|machine| &machine.members);
        let newest = all.max_by_key(|members| members.revision).expect("three").clone();
        for id in NODES {
            if self.machine(id).members != newest || self.machine(id).address != self.machine(id).address_of(id) {
                self.shut_down(id);
                self.world.machines[id as usize - 1].members = newest.clone();
                self.world.boot(id);
            }
        }
    }

    fn start_pbx(&mut self) {
        let active = self.world.active();
        if let Some(id) = active.filter(|id| Key::Stop.in_force(&self.world.register(*id).copy).is_some()) {
            self.world.give(id, Key::Stop.to_string(), false);
        }
    }

    fn conflicts(&self, id: u64) -> Vec<Conflict> {
        let machine = self.machine(id);
        let answers = |peer: NodeId| !machine.memory.heard[peer.0 as usize - 1].is_silent;
        let now_ms = machine.clock.at_ms(self.world.now_us);
        machine
            .local()
            .map_or_else(Vec::new, |local| local.conflicts(now_ms, answers))
    }

    fn has_data(&self, id: u64) -> bool {
        let machine = self.machine(id);
        machine.replica().is_none_or(|replica| replica.core().last() > 0)
    }

    /// Returns a node whose alarms say that it cannot join the active one with its store.
    fn to_empty(&self, active: u64) -> Option<u64> {
        let is_left_out = |id: &u64| {
            let is_about_active = |conflict: &Conflict| match conflict {
                Conflict::Obsolete(_) => true,
                Conflict::Forked(peer) | Conflict::Unrelated(peer) | Conflict::StoreChanged(peer) => peer.0 == active,
                Conflict::Undecided | Conflict::Unshared { .. } | Conflict::UnsharedOnFormer(..) => false,
            };
            let memory = &self.machine(*id).memory;
            let is_refused = matches!(
                memory.refusal,
                Some(ResyncError::SourceLacksEntries | ResyncError::UnknownAncestry | ResyncError::OtherHistory)
            );
            self.has_data(*id) && (is_refused || self.conflicts(*id).iter().any(is_about_active))
        };
        others(active).into_iter().find(is_left_out)
    }

    fn export_if_advised(&mut self, id: u64) -> Writes {
        let is_about_it = |conflict: &Conflict| matches!(conflict, Conflict::Unshared { holder, .. } if holder.0 == id);
        if !self.conflicts(id).iter().any(is_about_it) {
            return Writes::new();
        }
        self.shut_down(id);
        self.world.tell(&format!("the operator exports n{id}"));
        writes_of(self.machine(id), &self.ledger.acknowledged)
    }

    /// Follows "Two nodes are lost" with the store that has the most writes, or else "All stores are lost".
    fn end_outage(&mut self) {
        let mut candidates = Vec::from_iter(NODES.into_iter().filter(|id| self.has_data(*id)));
        candidates.sort_by_key(|id| self.ledger.writes(self.world, *id).len());
        NODES
            .into_iter()
            .filter(|_| !candidates.is_empty())
            .for_each(|id| self.shut_down(id));
        while let Some(id) = candidates.pop() {
            if self.recover(id) {
                self.world.tell(&format!("the operator has recovered n{id}"));
                self.run_until(SERVES_WITHIN_US, |it| it.world.active().is_some());
                self.run_for(ALARMS_US);
                return others(id).into_iter().for_each(|id| self.world.boot(id));
            }
            // It is in the middle of a resync, and the command says that it cannot be used.
            self.empty(id);
            self.shut_down(id);
        }
        NODES.into_iter().for_each(|id| self.world.boot(id));
        self.run_for(SECOND);
        self.world.tell("the operator confirms an empty file system");
        self.confirm(1);
    }

    fn health(&self) -> Result<(), String> {
        let conflicts = Vec::from_iter(NODES.map(|id| self.conflicts(id)));
        match conflicts.iter().all(Vec::is_empty) {
            true => self.world.is_well(),
            false => Err(format!("the nodes report {conflicts:?}")),
        }
    }

    fn check_served(&mut self, active: u64, saved: &Writes) {
        let served = found_in(&self.world.replica(active).store, &self.ledger.acknowledged);
        let is_lost = |write: &&u64| !served.contains(write) && !saved.contains(write);
        if let Some(lost) = self.ledger.held.iter().find(is_lost) {
            let facts = format!("write {lost} is not served, and status did not advise to export it");
            self.world.judge.blame(self.world.now_us, WRITES_STAY, facts);
        }
    }
}
