//! The files of the log: their names, and which of them are in use.
//!
//! `log::format` describes the segments, and the batches in which entries are written.

use super::format::{Geometry, Hash};
use super::index::Index;
use super::older::Unread;
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::LogError;
use crate::types::NUMBER_MAX;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::collections::VecDeque;
use std::sync::Arc;

pub(super) const DIRECTORY: &str = "log";
pub(crate) const DESCRIPTION: &str = "log/format";
pub(super) const NEW_DESCRIPTION: &str = "log/format.new";

pub(super) fn segment_path(number: u64) -> String {
    format!("{DIRECTORY}/{number:016x}.seg")
}

pub(super) fn free_path(position: u32) -> String {
    format!("{DIRECTORY}/{position:04}.free")
}

/// Returns the sorted paths of the files in the log's directory.
pub(super) fn list(disk: &impl Disk) -> Result<Vec<String>, LogError> {
    let mut names = disk
        .list(DIRECTORY)
        .map_err(LogError::io("listing the directory", DIRECTORY))?;
    names.sort();
    Ok(names.into_iter().map(|name| format!("{DIRECTORY}/{name}")).collect())
}

pub(super) fn sync_directory(disk: &impl Disk) -> Result<(), LogError> {
    disk.sync_dir(DIRECTORY)
        .map_err(LogError::io("syncing the directory", DIRECTORY))
}

/// A segment in use.
pub(super) struct Segment<F> {
    pub(super) number: u64,
    pub(super) file: Arc<F>,
}

impl<F> Segment<F> {
    /// Turns a segment that is no longer needed into a free one. `damaged` is true if this segment, or one that is
    /// freed together with it, may be corrupt.
    pub(super) fn into_free(self, damaged: bool) -> Free<F> {
        Free {
            path: segment_path(self.number),
            file: self.file,
            damaged,
        }
    }
}

/// A segment that is available to the writer, because it was never used or nothing in it is needed.
pub(super) struct Free<F> {
    pub(super) path: String,
    pub(super) file: Arc<F>,
    /// True if the segment must be zeroed before it is reused. Otherwise the next start would find its unreadable
    /// blocks again, this time at the end of the log.
    pub(super) damaged: bool,
}

impl<F: DiskFile> Free<F> {
    pub(super) fn open<D: Disk<File = F>>(disk: &D, path: String, geometry: Geometry) -> Result<Self, LogError> {
        Ok(Self {
            file: open_segment(disk, &path, geometry)?,
            path,
            damaged: false,
        })
    }
}

/// The log's index and its segments in use. The writer changes them, and readers look up entries in them.
pub(super) struct Held<F> {
    pub(super) index: Index,
    /// The segments in ascending order, without gaps. The last one is being written.
    pub(super) segments: VecDeque<Segment<F>>,
    /// Set while the oldest segments have not been read into the index yet.
    pub(super) unread: Option<Unread>,
    /// The number of the last segment that was found corrupt when the older segments were read, or 0 if none was.
    pub(super) damaged_to: u64,
}

impl<F> Held<F> {
    /// Returns the number of the oldest segment, or 0 if no segment is in use.
    pub(super) fn oldest(&self) -> u64 {
        self.segments.front().map_or(0, |segment| segment.number)
    }

    pub(super) fn file(&self, number: u64) -> Option<Arc<F>> {
        let oldest = self.segments.front()?.number;
        let position = usize::try_from(number.checked_sub(oldest)?).ok()?;
        self.segments.get(position).map(|segment| segment.file.clone())
    }
}

pub(super) struct Shared<F> {
    pub(super) log_id: Hash,
    held: RwLock<Held<F>>,
}

impl<F> Shared<F> {
    pub(super) fn new(log_id: Hash, held: Held<F>) -> Self {
        Self {
            log_id,
            held: RwLock::new(held),
        }
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, Held<F>> {
        self.held.read()
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Held<F>> {
        self.held.write()
    }
}

/// The open files of all segments of a log.
pub(super) struct Files<F> {
    pub(super) used: VecDeque<Segment<F>>,
    /// The free segments. The last one in the list is used next.
    pub(super) free: Vec<Free<F>>,
}

impl<F: DiskFile> Files<F> {
    pub(super) fn open<D: Disk<File = F>>(disk: &D, geometry: Geometry) -> Result<Self, LogError> {
        let (mut used, mut free) = (VecDeque::new(), Vec::new());
        for path in list(disk)? {
            let name = &path[DIRECTORY.len() + 1..];
            let number = name
                .strip_suffix(".seg")
                .and_then(|hex| u64::from_str_radix(hex, 16).ok());
            if let Some(number) = number.filter(|number| *number < NUMBER_MAX && segment_path(*number) == path) {
                used.push_back(Segment {
                    number,
                    file: open_segment(disk, &path, geometry)?,
                });
            } else if name.ends_with(".free") {
                free.push(Free::open(disk, path, geometry)?);
            }
        }
        free.reverse();
        let files = Self { used, free };
        files.check(geometry)?;
        Ok(files)
    }

    fn check(&self, geometry: Geometry) -> Result<(), LogError> {
        let damaged = |what| {
            Err(LogError::Damaged {
                path: DIRECTORY.to_owned(),
                offset: 0,
                what,
            })
        };
        let found = self.used.len() + self.free.len();
        if found != geometry.segments as usize {
            return damaged(format!("it has {found} segments instead of {}", geometry.segments));
        }
        for (before, after) in self.used.iter().zip(self.used.iter().skip(1)) {
            if before.number + 1 != after.number {
                return damaged(format!(
                    "a segment is missing between {:x} and {:x}",
                    before.number, after.number
                ));
            }
        }
        Ok(())
    }
}

fn open_segment<D: Disk>(disk: &D, path: &str, geometry: Geometry) -> Result<Arc<D::File>, LogError> {
    let file = disk
        .open(path, OpenHow::DIRECT)
        .map_err(LogError::io("opening", path))?;
    let len = file.len().map_err(LogError::io("reading the length of", path))?;
    if len != geometry.segment_bytes {
        let what = format!("the file has {len} bytes instead of {}", geometry.segment_bytes);
        return Err(LogError::Damaged {
            path: path.to_owned(),
            offset: len,
            what,
        });
    }
    Ok(Arc::new(file))
}
