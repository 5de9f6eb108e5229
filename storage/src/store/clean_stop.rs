//! The mark that a daemon leaves when it stops gracefully, so that the next start can trust the end of the log.

use crate::disk::state_file::remove;
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::StoreError;
use crate::types::LogIndex;
use std::io::ErrorKind;

/// This file shows that the daemon synced everything that it had before it stopped. The next start removes it.
const CLEAN: &str = "clean-stop";

/// Writes the mark, with the index of the last log entry. The whole log must be synced, and nothing may be appended
/// afterwards.
pub fn mark_clean<D: Disk>(disk: &D, last: LogIndex) -> Result<(), StoreError> {
    let file = disk
        .open(
            CLEAN,
            OpenHow {
                create: true,
                direct: false,
            },
        )
        .map_err(StoreError::disk("making", CLEAN))?;
    file.set_len(0).map_err(StoreError::disk("emptying", CLEAN))?;
    file.write_at(format!("{last}\n").as_bytes(), 0)
        .map_err(StoreError::disk("writing", CLEAN))?;
    file.sync_data().map_err(StoreError::disk("syncing", CLEAN))?;
    disk.sync_dir("")
        .map_err(StoreError::disk("syncing", "the store directory"))
}

/// Returns the index of the last log entry at the clean shutdown, or `None` if there is no valid mark.
pub(crate) fn read_clean<D: Disk>(disk: &D) -> Result<Option<LogIndex>, StoreError> {
    let file = match disk.open(CLEAN, OpenHow::default()) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file.map_err(StoreError::disk("opening", CLEAN))?,
    };
    let mut text = [0; 32];
    let len = file.read_at(&mut text, 0).map_err(StoreError::disk("reading", CLEAN))?;
    let last = std::str::from_utf8(&text[..len])
        .ok()
        .and_then(|text| text.trim_end().parse().ok());
    Ok(last.map(LogIndex))
}

/// Removes the mark, so that the next start does not assume a clean shutdown.
pub(crate) fn unmark_clean<D: Disk>(disk: &D) -> Result<(), StoreError> {
    remove(disk, CLEAN)
}
