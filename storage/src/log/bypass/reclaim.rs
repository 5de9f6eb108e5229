//! Removes bypassed blocks (those that the log bypass wrote straight to a data file) that no log entry refers to. They
//! are always at the end of their data file.
//!
//! The state file `placed` lists every file that may have such blocks. A file is listed before bypassed blocks are
//! written to it, so that the start after a crash knows where to look.

use super::{Bypass, Bypasses};
use crate::data::{self, DataFiles, sums};
use crate::disk::state_file::{self, Contents};
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::StoreError;
use crate::meta::Meta;
use crate::types::{BLOCK, Ino};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;

const FILE: &str = "placed";

pub(super) fn write_list(disk: &impl Disk, files: &BTreeSet<Ino>) -> Result<(), StoreError> {
    let text: String = files.iter().map(|ino| format!("{ino}\n")).collect();
    state_file::write(disk, FILE, &text)
}

/// Removes the blocks that a crash left without a log record. `bypasses` holds the bypasses that have a record.
pub(crate) fn after_start<D: Disk>(
    files: &DataFiles<D>,
    meta: &impl Meta,
    bypasses: &Bypasses,
) -> Result<(), StoreError> {
    let listed: Option<Vec<Ino>> = match state_file::read(files.disk(), FILE)? {
        Contents::Absent => return Ok(()),
        Contents::Corrupt => None,
        Contents::Text(text) => text.lines().map(|line| line.parse().ok().map(Ino)).collect(),
    };
    let listed = listed.map_or_else(|| files.list(), Ok)?;
    for ino in listed {
        // The truncation may also remove bytes that did not bypass the log. They have no checksum yet, so they belong
        // to entries above the checkpoint, and redo writes them again.
        let end = (sums::end(meta, ino)? * BLOCK).max(bypasses.range_of(ino).map_or(0, |bypassed| bypassed.end));
        truncate(files.disk(), ino, end)?;
    }
    Ok(())
}

/// Removes the blocks of entries that are discarded.
pub(super) fn discard<'a>(disk: &impl Disk, bypasses: impl Iterator<Item = &'a Bypass>) -> Result<(), StoreError> {
    let mut starts = BTreeMap::new();
    for bypass in bypasses {
        starts.entry(bypass.ino).or_insert(bypass.offset);
    }
    starts
        .into_iter()
        .try_for_each(|(ino, start)| truncate(disk, ino, start))
}

/// Shortens a data file to `len`. The change is durable on return, because otherwise a crash could bring the removed
/// blocks back among later data.
pub(super) fn truncate(disk: &impl Disk, ino: Ino, len: u64) -> Result<(), StoreError> {
    let path = data::path(ino);
    let truncated = disk.open(&path, OpenHow::default()).and_then(|file| {
        if file.len()? > len {
            file.set_len(len)?;
            file.sync_data()?;
        }
        Ok(())
    });
    match truncated {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        truncated => truncated.map_err(StoreError::disk("removing uncommitted data from", &path)),
    }
}
