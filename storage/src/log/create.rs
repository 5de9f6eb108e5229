//! Creates a log. Its segments are filled with zeros in advance, so that later writes do not have to update the file
//! system's metadata.

use super::format::{self, Geometry, Hash};
use super::grow;
use super::segments::{DESCRIPTION, DIRECTORY, NEW_DESCRIPTION, free_path, list, sync_directory};
use crate::disk::aligned::AlignedBuf;
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::LogError;
use std::io;

/// Zeros are written in pieces of this size.
const PIECE: u64 = 1 << 20;

pub(super) fn create<D: Disk>(disk: &D, geometry: Geometry, log_id: Hash) -> Result<(), LogError> {
    if !geometry.is_valid() {
        return Err(LogError::BadGeometry {
            segment_bytes: geometry.segment_bytes,
            segments: geometry.segments,
        });
    }
    disk.create_dir(DIRECTORY)
        .map_err(LogError::io("creating the directory", DIRECTORY))?;
    disk.sync_dir("")
        .map_err(LogError::io("syncing the parent directory", DIRECTORY))?;
    let paths = list(disk)?;
    if paths.iter().any(|path| path == DESCRIPTION) {
        return Err(LogError::AlreadyFormatted);
    }
    let zeros = zeros(geometry);
    for position in 0..geometry.segments {
        let path = free_path(position);
        zero_segment(disk, &path, geometry.segment_bytes, &zeros).map_err(LogError::io("zeroing", path))?;
        tracing::info!(
            segment = position + 1,
            of = geometry.segments,
            "preparing the log: segment zeroed"
        );
    }
    remove_others(disk, &paths, geometry)?;
    sync_directory(disk)?;
    describe(disk, geometry, log_id).map_err(LogError::io("writing", DESCRIPTION))
}

pub(super) fn zeros(geometry: Geometry) -> AlignedBuf {
    AlignedBuf::zeroed(PIECE.min(geometry.segment_bytes) as usize)
}

pub(super) fn zero_segment<D: Disk>(disk: &D, path: &str, len: u64, zeros: &[u8]) -> io::Result<()> {
    let file = disk.open(path, OpenHow::CREATE_DIRECT)?;
    file.set_len(len)?;
    // Preallocate the file, so that it is contiguous on disk where possible.
    file.reserve(0, len)?;
    fill(&file, len, zeros)
}

/// Overwrites a segment with zeros. This removes its old contents, and makes unreadable sectors readable again.
pub(super) fn clear<F: DiskFile>(file: &F, len: u64) -> io::Result<()> {
    fill(file, len, &AlignedBuf::zeroed(PIECE.min(len) as usize))
}

fn fill<F: DiskFile>(file: &F, len: u64, zeros: &[u8]) -> io::Result<()> {
    let mut at = 0;
    while at < len {
        let piece = (zeros.len() as u64).min(len - at);
        file.write_at(&zeros[..piece as usize], at)?;
        at += piece;
    }
    file.sync_data()
}

/// Returns true if the log on this disk was ever written to, whether or not it is still intact.
pub fn was_used<D: Disk>(disk: &D) -> Result<bool, LogError> {
    match disk.list(DIRECTORY) {
        Ok(names) => Ok(names.iter().any(|name| name.ends_with(".seg"))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(LogError::io("listing the directory", DIRECTORY)(error)),
    }
}

/// Discards all entries and gives the log a new id. The segment files keep their size. They are not zeroed again,
/// because a batch with another log's id is ignored.
pub(super) fn give_up<D: Disk>(disk: &D, new_id: Hash) -> Result<(), LogError> {
    let (_, geometry) = read_description(disk)?;
    // Finish or undo an interrupted enlargement of the log first, so that its new segments do not claim the names
    // chosen below.
    grow::finish(disk, geometry)?;
    let paths = list(disk)?;
    let mut free_paths = (0..).map(free_path).filter(|path| !paths.contains(path));
    for path in paths.iter().filter(|path| path.ends_with(".seg")) {
        let free = free_paths.next().expect("numbers don't end");
        disk.rename(path, &free).map_err(LogError::io("renaming", path))?;
    }
    sync_directory(disk)?;
    // A crash before the next step leaves an empty log with the old id, or some segments without their predecessors.
    // This function is then run again.
    describe(disk, geometry, new_id).map_err(LogError::io("writing", DESCRIPTION))
}

/// Removes the files that are not segments of the new log. An interrupted earlier attempt may have created more
/// segments.
fn remove_others<D: Disk>(disk: &D, paths: &[String], geometry: Geometry) -> Result<(), LogError> {
    let ours: Vec<String> = (0..geometry.segments).map(free_path).collect();
    for path in paths.iter().filter(|path| !ours.contains(path)) {
        disk.remove(path).map_err(LogError::io("removing", path))?;
    }
    Ok(())
}

/// Replaces `log/format` atomically. A crash before the rename is durable leaves the previous file. If there was none,
/// the log does not exist yet and is created again.
pub(super) fn describe<D: Disk>(disk: &D, geometry: Geometry, log_id: Hash) -> io::Result<()> {
    let file = disk.open(NEW_DESCRIPTION, OpenHow::CREATE)?;
    file.write_synced(&format::encode_description(log_id, geometry), 0)?;
    disk.rename(NEW_DESCRIPTION, DESCRIPTION)?;
    disk.sync_dir(DIRECTORY)
}

/// Reads the log's id and geometry from `log/format`.
pub(super) fn read_description<D: Disk>(disk: &D) -> Result<(Hash, Geometry), LogError> {
    let file = match disk.open(DESCRIPTION, OpenHow::default()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(LogError::NotFormatted),
        opened => opened.map_err(LogError::io("opening", DESCRIPTION))?,
    };
    let mut bytes = [0; format::DESCRIPTION];
    file.read_at(&mut bytes, 0)
        .map_err(LogError::io("reading", DESCRIPTION))?;
    format::decode_description(&bytes).ok_or(LogError::BadFormat)
}
