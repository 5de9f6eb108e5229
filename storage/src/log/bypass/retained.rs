//! Keeps a copy of the bypassed blocks that a peer may still need, so that the peer can catch up even if their
//! data file changes.
//!
//! Such blocks change only after a checkpoint has passed their entry, so the checkpoint makes the copies. While the
//! peers keep up, there is nothing to copy. Readers verify a copy against the checksums in the log, so a torn or stale
//! copy does no harm. A missing copy only means that the peer needs a resync.

use super::{Bypass, Bypasses};
use crate::data;
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::types::LogIndex;
use std::io::{self, ErrorKind};
use std::sync::Arc;

const DIRECTORY: &str = "retained";

pub(super) fn path(index: LogIndex) -> String {
    format!("{DIRECTORY}/{index}")
}

/// Removes the copies that no peer needs, and makes those that are needed before `checkpoint` is published.
pub(crate) fn update(disk: &impl Disk, bypasses: &Bypasses, checkpoint: LogIndex) {
    let state = bypasses.state();
    let Some(after) = state.retain_after else { return };
    let needed = state.by_index.range(..=checkpoint).filter(|(index, _)| **index > after);
    let needed: Vec<_> = needed.map(|(index, bypassed)| (*index, bypassed.clone())).collect();
    drop(state);
    if let Err(error) = remove_up_to(disk, after).and(copy(disk, &needed)) {
        tracing::warn!(%error, "cannot update the data retained for a lagging peer; it may need a resync");
    }
}

fn remove_up_to(disk: &impl Disk, last: LogIndex) -> io::Result<()> {
    let names = match disk.list(DIRECTORY) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        names => names?,
    };
    let indexes = names.iter().filter_map(|name| name.parse().ok().map(LogIndex));
    indexes
        .filter(|index| *index <= last)
        .try_for_each(|index| disk.remove(&path(index)))
}

fn copy(disk: &impl Disk, needed: &[(LogIndex, Arc<Bypass>)]) -> io::Result<()> {
    if needed.is_empty() {
        return Ok(());
    }
    // Publishing the checkpoint syncs this directory's name.
    disk.create_dir(DIRECTORY)?;
    for (index, bypassed) in needed {
        if let Some(blocks) = bypassed.read(disk, &data::path(bypassed.ino), bypassed.offset)? {
            disk.open(&path(*index), OpenHow::CREATE_DIRECT)?
                .write_synced(&blocks, 0)?;
        }
    }
    disk.sync_dir(DIRECTORY)
}
