//! Reads which writes a machine's store has, from a copy of its disk.

use crate::Store;
use crate::machine::Machine;
use holdfast_storage::apply::Applier;
use holdfast_storage::error::StoreError;
use holdfast_storage::open;
use holdfast_storage::resync::is_copying;
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::Ino;
use std::collections::BTreeSet;

/// Each write creates a file that is named after its number.
pub(super) type Writes = BTreeSet<u64>;

pub(super) fn file_name(write: u64) -> String {
    format!("w{write}")
}

/// Returns those of the `known` writes that the store has. A store that is being resynced has none.
pub(super) fn writes_of(machine: &Machine, known: &Writes) -> Writes {
    let applied = machine
        .replica()
        .filter(|it| it.is_redone() && it.store.applied().0 == it.core().last());
    match applied {
        Some(replica) => found_in(&replica.store, known),
        None => replay(machine, known).expect("the disks of this driver do not fail"),
    }
}

pub(super) fn found_in(store: &Store, known: &Writes) -> Writes {
    let exists = |write: &u64| store.lookup(Ino::ROOT, file_name(*write).as_bytes()).is_ok();
    known.iter().copied().filter(exists).collect()
}

/// Applies the whole log, as `holdfast export` and `holdfast recover` do.
fn replay(machine: &Machine, known: &Writes) -> Result<Writes, StoreError> {
    let (disk, meta) = (machine.disk.fork(), machine.meta.fork());
    let Some(identity) = Identity::read(&disk)?.filter(|_| is_copying(&disk).is_ok_and(|is| !is)) else {
        return Ok(Writes::new());
    };
    let opened = open::open_to_read(disk, meta, identity)?;
    Applier::new(opened.store.clone(), opened.redo)?.replay(&opened.log.reader(), opened.recovered.last)?;
    Ok(found_in(&opened.store, known))
}
