//! The file `meta/corrupt`, which records that RocksDB's files are corrupt or incomplete.
//!
//! Corruption shows only when the damaged part is read. Without this record, a restarted node would seem healthy.

use crate::disk::real::RealDisk;
use crate::disk::{Disk as _, state_file};
use crate::error::{StoreError, chain};
use std::ffi::OsStr;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

const FILE: &str = "corrupt";

/// What is known about corruption in one database. The default records nothing, which suits a read-only handle.
#[derive(Default)]
pub(super) struct Corruption {
    directory: Option<PathBuf>,
    why: OnceLock<String>,
}

fn open(directory: &Path) -> Result<RealDisk, StoreError> {
    RealDisk::open(directory).map_err(StoreError::disk("opening", "meta"))
}

/// Returns true if the directory exists, but `CURRENT` or the manifest that it names does not.
fn lacks_manifest(directory: &Path) -> bool {
    let current = std::fs::read(directory.join("CURRENT"));
    let manifest = current.and_then(|name| directory.join(OsStr::from_bytes(name.trim_ascii_end())).metadata());
    directory.is_dir() && manifest.is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

impl Corruption {
    pub(super) fn load(directory: &Path) -> Self {
        let path = directory.join(FILE);
        let why = OnceLock::new();
        if path.exists() {
            let text = std::fs::read_to_string(&path).unwrap_or_else(|error| error.to_string());
            why.get_or_init(|| text.trim_end().to_owned());
        }
        let directory = Some(directory.to_owned());
        Self { directory, why }
    }

    /// Like `load`, but further corruption is not recorded.
    pub(super) fn load_read_only(directory: &Path) -> Self {
        Self {
            directory: None,
            ..Self::load(directory)
        }
    }

    pub(super) fn why(&self) -> Option<&str> {
        self.why.get().map(String::as_str)
    }

    /// Records the error if it is the first that shows corruption.
    pub(super) fn note(&self, error: &rocksdb::Error) {
        if error.kind() == rocksdb::ErrorKind::Corruption {
            self.record(error.as_ref());
        }
    }

    /// Like `note`, for an existing database that does not open. RocksDB gives the error another kind if the list of
    /// its files is missing.
    pub(super) fn note_unopened(&self, error: &rocksdb::Error) {
        match self.directory.as_deref().is_some_and(lacks_manifest) {
            true => self.record(error.as_ref()),
            false => self.note(error),
        }
    }

    /// Records the reason, unless there is one already.
    pub(super) fn record(&self, why: &str) {
        let Some(directory) = &self.directory else { return };
        if self.why.set(why.to_owned()).is_err() {
            return;
        }
        let written = open(directory).and_then(|disk| state_file::write_plain(&disk, FILE, &format!("{why}\n")));
        if let Err(error) = written {
            tracing::error!(
                error = chain(&error),
                "cannot record that the metadata database is corrupt"
            );
        }
    }

    /// Durably removes the files of a closed database. The record and the directory of the copy stay.
    pub(super) fn remove_database(directory: &Path) -> Result<(), StoreError> {
        let disk = open(directory)?;
        for name in disk.list("").map_err(StoreError::disk("listing", "meta"))? {
            if name != FILE && !directory.join(&name).is_dir() {
                disk.remove(&name).map_err(StoreError::disk("emptying", "meta"))?;
            }
        }
        disk.sync_dir("").map_err(StoreError::disk("syncing", "meta"))
    }

    pub(super) fn remove_record(directory: &Path) -> Result<(), StoreError> {
        state_file::remove(&open(directory)?, FILE)
    }
}
