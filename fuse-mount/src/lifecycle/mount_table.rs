//! Reads the kernel's mount table as this process sees it. Reading it sends no request to any file system.

use crate::error::MountError;
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The file system types of Holdfast's mounts in the mount table, without and with a block device.
pub(crate) const PLAIN: &str = "fuse.holdfast";
pub(crate) const ON_DEVICE: &str = "fuseblk.holdfast";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The ids of the mount and of its parent mount.
    pub(crate) id: u64,
    pub(crate) parent: u64,
    /// False for a bind mount of a subdirectory.
    pub(crate) is_whole: bool,
    /// The major and minor numbers of the device.
    pub(crate) major: u32,
    pub(crate) minor: u32,
    pub(crate) point: PathBuf,
    pub(crate) kind: String,
    pub(crate) source: String,
}

pub(crate) fn is_ours(entry: &Entry) -> bool {
    [PLAIN, ON_DEVICE].contains(&entry.kind.as_str())
}

impl Entry {
    /// Returns a FUSE mount's number in /sys/fs/fuse/connections, which is its device number in the kernel's internal
    /// encoding.
    pub(crate) fn connection(&self) -> u32 {
        self.major << 20 | self.minor
    }
}

/// Returns the mount whose mount point is `path`. If several are stacked there, it returns the topmost.
pub(crate) fn on(path: &Path) -> Result<Option<Entry>, MountError> {
    Ok(read()?.into_iter().rfind(|entry| entry.point == path))
}

pub(crate) fn read() -> Result<Vec<Entry>, MountError> {
    let table = fs::read("/proc/self/mountinfo").map_err(|source| MountError::Table { source })?;
    // Any user's mount may have a name that is not UTF-8.
    Ok(String::from_utf8_lossy(&table).lines().filter_map(parse).collect())
}

/// Parses a line of the form `36 35 98:0 /root /point options [tags...] - type source options`.
pub(crate) fn parse(line: &str) -> Option<Entry> {
    let (fields, what) = line.split_once(" - ")?;
    let mut fields = fields.split(' ');
    let (id, parent) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    let (major, minor) = fields.next()?.split_once(':')?;
    let is_whole = fields.next()? == "/";
    let point = unescape(fields.next()?);
    let mut what = what.split(' ');
    Some(Entry {
        id,
        parent,
        is_whole,
        major: major.parse().ok()?,
        minor: minor.parse().ok()?,
        point,
        kind: what.next()?.to_owned(),
        source: what.next()?.to_owned(),
    })
}

/// Decodes a path. The kernel writes spaces, tabs, newlines and backslashes as a backslash and three octal digits.
fn unescape(field: &str) -> PathBuf {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field.as_bytes();
    while let Some((&first, tail)) = rest.split_first() {
        match tail
            .first_chunk::<3>()
            .filter(|digits| first == b'\\' && digits.iter().all(|d| (b'0'..b'8').contains(d)))
        {
            Some(digits) => {
                out.push(
                    digits
                        .iter()
                        .fold(0_u8, |value, digit| value.wrapping_mul(8).wrapping_add(digit - b'0')),
                );
                rest = &tail[3..];
            }
            None => {
                out.push(first);
                rest = tail;
            }
        }
    }
    PathBuf::from(OsString::from_vec(out))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_with_tags_and_blanks_is_understood() {
        let line = r"412 29 0:58 / /srv/my\040data rw,nosuid shared:216 master:3 - fuse.holdfast holdfast rw,user_id=0";
        let entry = parse(line).unwrap();
        assert_eq!(
            (entry.minor, entry.kind.as_str(), entry.source.as_str()),
            (58, "fuse.holdfast", "holdfast")
        );
        assert_eq!(entry.point, Path::new("/srv/my data"));
    }
}
