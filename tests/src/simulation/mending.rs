//! What the daemon does about damaged blocks. In the midst of everything: one is met, looked at, and mended by the applier with bytes
//! that another machine's store gave a while before. And at the end, when all have applied the same: each is found by the product's scrub.

use super::Store;
use super::clock::SECOND;
use super::world::{What, Whom, World};
use bytes::Bytes;
use holdfast_replicator::node::worker::RepairWork;
use holdfast_storage::data::sums::{self, Sum};
use holdfast_storage::disk::aligned::AlignedBuf;
use holdfast_storage::mend::{self, Block, Mended, State};
use holdfast_storage::scrub;
use holdfast_storage::types::{Ino, LogIndex};
use std::sync::Arc;

/// From asking for a block that was met to putting it in place.
pub(super) const MENDS_US: u64 = 20_000;

/// All that may be damaged, by a walk through the whole store.
fn suspects(store: &Store) -> Result<Vec<(Ino, u64)>, String> {
    let (mut found, mut from) = (store.take_rotten(), Bytes::new());
    loop {
        let step = scrub::step(store, &from, &mut AlignedBuf::default()).map_err(|error| error.to_string())?;
        found.extend(step.suspects);
        found.extend(step.damaged);
        match step.next {
            Some(next) => from = next,
            None => break,
        }
    }
    found.sort_unstable();
    found.dedup();
    Ok(found)
}

/// What another store has there, if it has it sound.
fn given(store: &Store, ino: Ino, number: u64, wanted: Option<Sum>) -> Option<Block> {
    let stored = sums::read(&store.meta, ino, number..number + 1).ok()?[0];
    let is = wanted.unwrap_or(stored);
    if is == sums::DAMAGED {
        return None;
    }
    let data = if is == sums::HOLE {
        Bytes::new()
    } else {
        mend::block(store, ino, number, is).ok()??
    };
    Some(Block {
        ino,
        number,
        is,
        data,
        by_one: false,
    })
}

/// What another machine gave for a damaged block, and the entry up to which it had applied; none: the very bytes that were missed.
pub struct Given {
    block: Block,
    as_of: Option<LogIndex>,
}

impl World {
    /// Once a second: what reads, applying and copying have met.
    pub(super) fn look_at_met(&mut self, id: u64) {
        let machine = &self.machines[id as usize - 1];
        let met = machine.replica().map(|replica| replica.store.take_rotten());
        self.schedule(SECOND, Whom::Daemon(id, machine.start), What::LookAtMet);
        met.into_iter()
            .flatten()
            .for_each(|block| self.look_at(id, block, MENDS_US));
    }

    /// The bytes are asked for now, of those that can be reached, and put in place later.
    pub(super) fn look_at(&mut self, id: u64, (ino, number): (Ino, u64), takes_us: u64) {
        let now_us = self.now_us;
        let wanted = match self.inspect(id, (ino, number)) {
            Some(State::Rotten(sum)) => Some(sum),
            Some(State::Damaged) => None,
            _ => return,
        };
        let others = self
            .machines
            .iter()
            .filter(|other| self.net.reaches(id, other.id, now_us));
        let found = others.filter(|other| other.id != id).find_map(|other| {
            let store = &other.replica()?.store;
            let as_of = wanted.is_none().then(|| store.applied());
            let block = given(store, ino, number, wanted)?;
            Some(Given { block, as_of })
        });
        if let Some(given) = found {
            let whom = Whom::Daemon(id, self.machines[id as usize - 1].start);
            self.schedule(takes_us, whom, What::Mend(given));
        }
    }

    fn inspect(&mut self, id: u64, block: (Ino, u64)) -> Option<State> {
        let work = |done| RepairWork::Inspect(vec![block], done);
        self.with_replica(id, |replica, turn| replica.repair_now(work, turn))??
            .pop()
    }

    fn write_block(&mut self, id: u64, as_of: Option<LogIndex>, block: Block) -> Option<Mended> {
        let work = |done| RepairWork::Blocks(as_of, vec![block], done);
        self.with_replica(id, |replica, turn| replica.repair_now(work, turn))??
            .pop()
    }

    pub(super) fn mend_one(&mut self, id: u64, given: &Given) {
        let Block { ino, number, .. } = given.block;
        let mended = self.write_block(id, given.as_of, given.block.clone());
        if mended == Some(Mended::Done) {
            self.figures.mended += 1;
            self.machines[id as usize - 1].rot.mended_one(ino);
        }
        self.tell(&format!("n{id}: repair of block {number} of inode {ino}: {mended:?}"));
    }

    /// Whether every damaged block of every machine could be mended.
    pub(in crate::simulation) fn mend(&mut self) -> Result<(), String> {
        for at in 0..self.machines.len() {
            let stores: Vec<Arc<Store>> = self
                .machines
                .iter()
                .enumerate()
                .filter(|(other, _)| *other != at)
                .filter_map(|(_, machine)| Some(machine.replica()?.store.clone()))
                .collect();
            let id = self.machines[at].id;
            let Some(store) = self.machines[at].replica().map(|replica| replica.store.clone()) else {
                continue;
            };
            for (ino, number) in suspects(&store)? {
                let state = self.inspect(id, (ino, number));
                let wanted = match state.ok_or_else(|| format!("n{id} has stopped applying"))? {
                    State::Sound => continue,
                    State::Rotten(sum) => Some(sum),
                    State::Damaged => None,
                    State::NotYet => return Err(format!("n{id} still does again what it had done")),
                };
                // As the daemon does: those very bytes, or else what the others have at this index.
                let very = stores.iter().find_map(|store| given(store, ino, number, wanted));
                let found = very.or_else(|| stores.iter().find_map(|store| given(store, ino, number, None)));
                let Some(block) = found else {
                    return Err(format!("n{id}: nobody has block {number} of inode {ino} sound"));
                };
                let mended = self.write_block(id, Some(store.applied()), block);
                if mended != Some(Mended::Done) {
                    return Err(format!("n{id}: block {number} of inode {ino} was {mended:?}"));
                }
            }
            self.machines[at].rot.mended();
        }
        Ok(())
    }
}
