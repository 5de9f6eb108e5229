//! A node that loses both peers during its resync can be recovered with the state that it had before. That state is a
//! prefix of the log, with every committed entry that the node had confirmed.
//!
//! The check works on a copy of the machine's disk, so the run goes on as if nothing had been lost.

use super::Shadow;
use crate::disk::FaultyDisk;
use crate::machine::Machine;
use crate::random::Random;
use crate::world::World;
use crate::{Store, look};
use holdfast_storage::error::StoreError;
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::open::kept::Kept;
use holdfast_storage::open::{self, recover};
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::LogIndex;
use std::sync::Arc;

const PROMISE: &str = "a resync keeps a state";

/// What a forced recovery would have given just before the resync.
#[derive(Clone)]
pub struct StateBefore {
    last: u64,
    /// The model at the end of the log, if the whole log is committed.
    model: Option<Shadow>,
    keys: blake3::Hash,
}

struct Recovered {
    store: Arc<Store>,
    last: LogIndex,
    /// What `holdfast export` shows before the recovery, if the recovery has used a kept state.
    view: Option<Arc<Store>>,
}

/// Cuts the power of a copy of the machine, and runs `holdfast recover --force` on it. Returns `None` if that refuses.
fn recover_copy(machine: &Machine, seed: u64) -> Result<Option<Recovered>, StoreError> {
    let (disk, meta) = (machine.disk.fork(), machine.meta.fork());
    disk.crash(seed);
    meta.crash(seed);
    // A recovery refuses a full disk, so the operator makes room first.
    disk.clear_faults();
    let identity = |disk: &FaultyDisk| Identity::read(disk).map(|identity| identity.expect("it is formatted"));
    let open_kept = |disk: FaultyDisk, meta: SimMeta| Kept::open(disk.clone(), meta, identity(&disk)?);
    let current = open::open_to_read(disk.clone(), meta.clone(), identity(&disk)?);
    let (opened, view) = match current.ok().filter(|opened| recover::check(opened).is_ok()) {
        Some(opened) => (opened, None),
        None => match open_kept(disk.clone(), meta.clone())? {
            Some(kept) => {
                let view = open_kept(disk.fork(), meta.fork())?.map(Kept::into_view);
                (kept.restore([1; 16])?, view)
            }
            None => return Ok(None),
        },
    };
    let last = recover::force(opened, 1, [2; 16])?;
    let store = open::open_to_read(disk.clone(), meta, identity(&disk)?)?.store;
    Ok(Some(Recovered { store, last, view }))
}

impl World {
    /// Call this when a replica has stopped for a resync. `shared` is the last committed entry in its log.
    pub(crate) fn note_state_before_resync(&mut self, id: u64, shared: u64) {
        let machine = &self.machines[id as usize - 1];
        let is_sound = machine.is_undamaged() && !machine.was_damaged && !self.has_a_bad_disk(id);
        let recovered = is_sound.then(|| recover_copy(machine, self.now_us).ok().flatten());
        let before = match recovered.flatten() {
            // The previous resync has not ended, so the state from before that one still counts.
            Some(Recovered { view: Some(_), .. }) => return,
            Some(Recovered { store, last, .. }) if self.has_model => {
                let mut model = Shadow::default();
                model.advance(shared, &self.timeline(id).order);
                look::hash(&store).ok().map(|keys| StateBefore {
                    last: last.0,
                    model: (shared == last.0).then_some(model),
                    keys,
                })
            }
            _ => None,
        };
        self.machines[id as usize - 1].state_before_resync = before;
    }

    /// Checks the promise in `permille` thousandths of the calls. Call this during a resync and the redo after it.
    pub(crate) fn maybe_lose_peers_of_copy(&mut self, id: u64, permille: u64) {
        // The dice are not the run's own, so that this check changes no other event.
        let mut dice = Random::of(self.now_us, id);
        let machine = &self.machines[id as usize - 1];
        let Some(before) = machine.state_before_resync.as_ref().filter(|_| dice.chance(permille)) else {
            return;
        };
        if machine.was_damaged || machine.disk.is_harmed() {
            return;
        }
        let verdict = match recover_copy(machine, dice.next()) {
            Ok(Some(recovered)) if recovered.view.is_some() => {
                self.figures.kept_states += 1;
                compare(machine, before, &recovered)
            }
            // The new state is complete.
            Ok(Some(recovered)) if recovered.last.0 > before.last => {
                self.machines[id as usize - 1].state_before_resync = None;
                return;
            }
            // The store is still unchanged, or the state was dropped for lack of space or after a disk error.
            Ok(_) => return,
            Err(error) => Err(format!("the recovery fails: {error}")),
        };
        let verdict = verdict.map_err(|what| format!("n{id} loses both peers during its resync: {what}"));
        self.judge.judge(self.now_us, PROMISE, verdict);
    }
}

fn compare(machine: &Machine, before: &StateBefore, recovered: &Recovered) -> Result<(), String> {
    if recovered.last.0 != before.last {
        return Err(format!(
            "it has entries up to {}, and had {}",
            recovered.last, before.last
        ));
    }
    if look::hash(&recovered.store)? != before.keys {
        return Err("its keys or checksums have changed".into());
    }
    for store in recovered.view.iter().chain([&recovered.store]) {
        look::all_blocks(store)?;
        if let Some(model) = &before.model {
            look::tree(store, &model.files, &machine.corruption, false)?;
        }
    }
    Ok(())
}
