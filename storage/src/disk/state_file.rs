//! Small text files in the store directory that are replaced atomically and end with a checksum.

use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::StoreError;
use std::io::ErrorKind;

/// No state file is longer than this.
const BYTES_MAX: u64 = 1 << 20;
const CHECKSUM: &str = "blake3 ";

/// What reading a state file found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contents {
    Absent,
    /// The file exists, but the disk cannot read it or it fails its checksum.
    Corrupt,
    /// The text that was written, without the checksum line.
    Text(String),
}

/// Opens a file, or returns `None` if it does not exist.
pub(crate) fn open_existing<D: Disk>(disk: &D, path: &str, how: OpenHow) -> Result<Option<D::File>, StoreError> {
    match disk.open(path, how) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        file => file.map(Some).map_err(StoreError::disk("opening", path)),
    }
}

pub(crate) fn exists<D: Disk>(disk: &D, path: &str) -> Result<bool, StoreError> {
    Ok(open_existing(disk, path, OpenHow::default())?.is_some())
}

pub fn read<D: Disk>(disk: &D, path: &str) -> Result<Contents, StoreError> {
    let Some(file) = open_existing(disk, path, OpenHow::default())? else {
        return Ok(Contents::Absent);
    };
    let len = file.len().map_err(StoreError::disk("reading", path))?;
    let mut bytes = vec![0; len.min(BYTES_MAX) as usize];
    match file.read_at(&mut bytes, 0).map_err(StoreError::disk("reading", path)) {
        Ok(len) => bytes.truncate(len),
        Err(error) if error.is_unreadable() => return Ok(Contents::Corrupt),
        Err(error) => return Err(error),
    }
    let parts = str::from_utf8(&bytes).ok().and_then(|text| text.rsplit_once(CHECKSUM));
    Ok(match parts {
        Some((text, sum)) if blake3::hash(text.as_bytes()).to_hex().as_str() == sum.trim_end() => {
            Contents::Text(text.to_owned())
        }
        _ => Contents::Corrupt,
    })
}

/// Replaces the file with `text`, which consists of whole lines. The change is durable on return, and a crash leaves
/// either the old or the new file.
pub fn write<D: Disk>(disk: &D, path: &str, text: &str) -> Result<(), StoreError> {
    let sum = blake3::hash(text.as_bytes()).to_hex();
    write_plain(disk, path, &format!("{text}{CHECKSUM}{sum}\n"))
}

/// Returns the first `bytes_max` bytes of a file, or `None` if it does not exist.
pub(crate) fn read_start<D: Disk>(disk: &D, path: &str, bytes_max: usize) -> Result<Option<Vec<u8>>, StoreError> {
    let Some(file) = open_existing(disk, path, OpenHow::default())? else {
        return Ok(None);
    };
    let mut bytes = vec![0; bytes_max];
    let len = file.read_at(&mut bytes, 0).map_err(StoreError::disk("reading", path))?;
    bytes.truncate(len);
    Ok(Some(bytes))
}

/// Reads a state file that has a single short line and no checksum. Returns `None` if it does not exist.
pub fn read_plain<D: Disk>(disk: &D, path: &str) -> Result<Option<String>, StoreError> {
    Ok(read_start(disk, path, 256)?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

/// Does what `write` does, without adding a checksum.
pub fn write_plain<D: Disk>(disk: &D, path: &str, text: &str) -> Result<(), StoreError> {
    replace(disk, path, &format!("{path}.new"), text)
}

/// Writes `text` to the file `temporary`, and renames that to `path`. The change is durable on return.
pub(crate) fn replace<D: Disk>(disk: &D, path: &str, temporary: &str, text: &str) -> Result<(), StoreError> {
    overwrite(disk, temporary, text)?;
    disk.rename(temporary, path)
        .map_err(StoreError::disk("renaming", temporary))?;
    disk.sync_dir("")
        .map_err(StoreError::disk("syncing", "the store directory"))
}

/// Writes a file in place and syncs it. A crash may leave a part of the text, and the caller must sync the directory.
pub(crate) fn overwrite<D: Disk>(disk: &D, path: &str, text: &str) -> Result<(), StoreError> {
    let file = disk
        .open(path, OpenHow::CREATE)
        .map_err(StoreError::disk("creating", path))?;
    file.set_len(0).map_err(StoreError::disk("truncating", path))?;
    file.write_at(text.as_bytes(), 0)
        .map_err(StoreError::disk("writing", path))?;
    file.sync_data().map_err(StoreError::disk("syncing", path))
}

/// Removes a file durably. A missing file is not an error.
pub(crate) fn remove<D: Disk>(disk: &D, path: &str) -> Result<(), StoreError> {
    match disk.remove(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        removed => removed.map_err(StoreError::disk("removing", path))?,
    }
    let directory = path.rsplit_once('/').map_or("", |(directory, _)| directory);
    disk.sync_dir(directory)
        .map_err(StoreError::disk("syncing the directory of", path))
}
