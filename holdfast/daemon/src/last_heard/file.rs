//! Who led when this node last knew a leader, and what it lacked then: kept in the store's folder from the moment that nobody leads, for
//! `holdfast recover`.

use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastHeard {
    pub leader: String,
    pub unix_ms: u64,
    /// Bytes of the log.
    pub lacked: u64,
}

fn path(store: &Path) -> PathBuf {
    store.join("last-heard.json")
}

impl LastHeard {
    /// None: a leader was known until this node's end, or the file can't be read.
    pub fn read(store: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(path(store)).ok()?).ok()
    }

    pub fn write(&self, store: &Path) -> io::Result<()> {
        holdfast_config::atomic_file::write(&path(store), &serde_json::to_vec_pretty(self)?, 0o644)
    }

    /// Somebody leads again.
    #[expect(clippy::disallowed_methods, reason = "it is in root's store")]
    pub fn forget(store: &Path) -> io::Result<()> {
        match std::fs::remove_file(path(store)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}
