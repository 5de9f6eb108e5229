//! The mark that a daemon leaves when it stops gracefully, so that the next start can trust the end of the log.

use crate::disk::state_file::remove;
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::StoreError;
use crate::types::LogIndex;
use std::io::ErrorKind;

/// Says that the daemon stopped after syncing all it had; removed at the next start.
const CLEAN: &str = "clean-stop";

/// All that the log holds is synced and nothing more will be written: the next start may trust it.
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

/// The end of the log at the clean stop, if there was one.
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

/// What it says of the end of the log doesn't count any more.
pub(crate) fn unmark_clean<D: Disk>(disk: &D) -> Result<(), StoreError> {
    remove(disk, CLEAN)
}
