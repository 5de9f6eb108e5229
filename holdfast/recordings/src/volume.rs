//! The trait through which this crate reaches the replicated file system: its files, their kept versions, and the
//! key-value records in its metadata. Paths are relative to the mount.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_proto::recordings::{Attributes, DirectoryMove};
use parking_lot::MutexGuard;

use crate::watch::Watch;
use crate::{Hash, Result};

/// The identity of a recording: its birth time in nanoseconds. Unlike the inode number, it survives a truncation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordingId(pub u64);

/// A regular file on the mount, as it was when it was looked up.
#[derive(Clone, Debug, PartialEq)]
pub struct File {
    pub ino: u64,
    pub id: RecordingId,
    pub path: Bytes,
    /// The ctime in nanoseconds, which differs after every change of the file or its names.
    pub changed_ns: u64,
    /// The hash of the content, which a recording gets when it is closed. Any change to the content removes it.
    pub seal: Option<Hash>,
    pub attributes: Attributes,
    pub links: u32,
    /// The answer of `holds_recordings` for the file's directory.
    pub is_recording: bool,
    /// True if a program has the file open or mapped for writing.
    pub is_written: bool,
    /// True if the file is open, or was open so recently that its record does not have the time of that use yet.
    pub is_in_use: bool,
}

/// The kept previous content of a recording.
#[derive(Clone, Debug)]
pub struct Version {
    pub ino: u64,
    /// The key of the version's record.
    pub key: Bytes,
    /// The recording whose content this was.
    pub of: RecordingId,
    pub path: Bytes,
    pub seal: Option<Hash>,
}

/// A key and its new value. `None` deletes the key.
pub type Change = (Bytes, Option<Bytes>);

pub trait Volume {
    /// Reads the wall clock.
    fn unix_ms(&self) -> u64;
    /// Returns the date before which something is really older than the period, even if the wall clock has stepped. The
    /// default suits a clock that never steps.
    fn horizon_unix_ms(&self, period_ms: u64) -> u64 {
        (self.unix_ms() + 1).saturating_sub(period_ms)
    }
    /// Returns the MAC addresses of the cluster's servers, as far as they are known. Only the disks are copied into a
    /// clone, so this tells the two apart.
    fn servers(&self) -> BTreeSet<String>;
    /// Takes the lock for changing records. The caller holds it from reading a record until its change is committed.
    fn edit(&self) -> MutexGuard<'_, ()>;
    fn get(&self, key: &Bytes) -> Result<Option<Bytes>>;
    /// The records with this prefix, in the order of their keys.
    fn scan(&self, prefix: Bytes) -> impl Iterator<Item = Result<(Bytes, Bytes)>>;
    /// Like `scan`, for the keys that follow `after`.
    fn scan_after(&self, prefix: Bytes, after: Bytes) -> impl Iterator<Item = Result<(Bytes, Bytes)>> {
        self.scan(prefix)
            .skip_while(move |found| found.as_ref().is_ok_and(|(key, _)| *key <= after))
    }
    /// Begins to collect the records of archived copies that are written from now on.
    fn watch_copies(&self) -> Watch;
    /// Makes all changes or none. If `unchanged` is given, it fails when that file has changed since it was looked up.
    /// The changes are durable only after `sync`.
    fn commit(&self, unchanged: Option<&File>, changes: Vec<Change>) -> Result<()>;
    /// Waits until all commits so far would survive a failover.
    fn sync(&self) -> Result<()>;

    /// Looks up a regular file. Returns `None` if the mount no longer has it.
    fn file(&self, ino: u64) -> Result<Option<File>>;
    /// The recordings at or below a path. Returns `None` if that is neither a recording nor a directory.
    fn recordings(&self, path: &Bytes) -> Result<Option<Vec<File>>>;
    /// The paths on the mount that are `start` with a longer last name.
    fn paths_starting_with(&self, start: &[u8]) -> Result<Vec<Bytes>>;
    /// Those of the recordings that still have a file anywhere on the mount.
    fn existing(&self, among: &BTreeSet<RecordingId>) -> Result<BTreeSet<RecordingId>>;
    /// Reads a part of a file.
    fn content(&self, ino: u64, offset: u64, len: usize) -> Result<Bytes>;
    /// Deletes the file and makes the changes, atomically and durably. It fails if the file has changed or moved.
    fn unlink(&self, file: &File, changes: Vec<Change>) -> Result<()>;

    fn kept_versions(&self) -> Result<Vec<Version>>;
    /// Deletes a kept version.
    fn release(&self, version: &Version) -> Result<()>;
    /// Gives the versions that were kept before the rename their new paths.
    fn move_versions(&self, _rename: &DirectoryMove) -> Result<()> {
        Ok(())
    }
    /// Reports that the records of copies have changed, as by a new path, so that an audit must rewrite their entries
    /// in the archive's index.
    fn note_moved_copies(&self) {}
}
