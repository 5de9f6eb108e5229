//! Reads which writes a machine's store has, from a copy of its disk.

use crate::Store;
use crate::machine::Machine;
use holdfast_replicator::internal::never_rejoins;
use holdfast_storage::apply::{Applier, Committed};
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

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    /// What `holdfast export` writes.
    Export,
    /// What `holdfast recover` keeps, which is the whole log.
    Log,
}

/// Returns those of the `known` writes that the store has. A store that is being resynced has none.
pub(super) fn writes_of(machine: &Machine, known: &Writes, extent: Extent) -> Writes {
    let applied = machine
        .replica()
        .filter(|it| it.is_redone() && it.store.applied().0 == it.core().last());
    match applied {
        Some(replica) if extent == Extent::Log => found_in(&replica.store, known),
        _ => replay(machine, known, extent).expect("the disks of this driver do not fail"),
    }
}

pub(super) fn found_in(store: &Store, known: &Writes) -> Writes {
    let exists = |write: &u64| store.lookup(Ino::ROOT, file_name(*write).as_bytes()).is_ok();
    known.iter().copied().filter(exists).collect()
}

fn replay(machine: &Machine, known: &Writes, extent: Extent) -> Result<Writes, StoreError> {
    let (disk, meta) = (machine.disk.fork(), machine.meta.fork());
    let Some(identity) = Identity::read(&disk)?.filter(|_| is_copying(&disk).is_ok_and(|is| !is)) else {
        return Ok(Writes::new());
    };
    let is_whole = extent == Extent::Log || never_rejoins(&disk, &identity)?;
    let opened = open::open_to_read(disk, meta, identity)?;
    let (store, recovered) = (&opened.store, &opened.recovered);
    let committed = recovered.hard_state.commit.max(open::stored(store)?);
    let last = if is_whole {
        recovered.last
    } else {
        committed.min(recovered.last)
    };
    let mut applier = Applier::new(store.clone(), opened.redo)?;
    while store.applied() < last {
        let read = (opened.log.reader()).read_to_apply(store.applied().next(), last.next(), usize::MAX)?;
        let entries = read.into_iter().map(|entry| Committed {
            index: entry.index,
            term: entry.term,
            data: entry.data,
        });
        applier.apply(&Vec::from_iter(entries))?;
    }
    Ok(found_in(store, known))
}
