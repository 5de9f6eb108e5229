//! The mark that a daemon leaves when it stops gracefully, so that the next start can trust the end of the log.

use crate::disk::{Disk, state_file};
use crate::error::StoreError;
use crate::types::LogIndex;

/// This file shows that the daemon synced everything that it had before it stopped. The next start removes it.
const CLEAN: &str = "clean-stop";

/// Writes the mark, with the index of the last log entry. The whole log must be synced, and nothing may be appended
/// afterwards.
pub fn mark_clean<D: Disk>(disk: &D, last: LogIndex) -> Result<(), StoreError> {
    state_file::overwrite(disk, CLEAN, &format!("{last}\n"))?;
    disk.sync_dir("")
        .map_err(StoreError::disk("syncing", "the store directory"))
}

/// Returns the index of the last log entry at the clean shutdown, or `None` if there is no valid mark.
pub(crate) fn read_clean<D: Disk>(disk: &D) -> Result<Option<LogIndex>, StoreError> {
    let bytes = state_file::read_start(disk, CLEAN, 32)?.unwrap_or_default();
    let last = str::from_utf8(&bytes)
        .ok()
        .and_then(|text| text.trim_end().parse().ok());
    Ok(last.map(LogIndex))
}

/// Removes the mark, so that the next start does not assume a clean shutdown.
pub(crate) fn unmark_clean<D: Disk>(disk: &D) -> Result<(), StoreError> {
    state_file::remove(disk, CLEAN)
}
