//! The file that records the last known leader and how far this node was behind it. The file is in the store directory
//! while no leader is known, and `holdfast recover` reads it.

#![expect(clippy::disallowed_methods, reason = "the file is in root's store")]

use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastHeard {
    pub leader: String,
    pub unix_ms: u64,
    /// How many bytes of the leader's log this node lacked.
    pub lacked: u64,
}

fn path(store: &Path) -> PathBuf {
    store.join("last-heard.json")
}

impl LastHeard {
    /// Returns `None` if the daemon knew a leader until it stopped, or if the file cannot be read.
    pub fn read(store: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(path(store)).ok()?).ok()
    }

    pub fn write(&self, store: &Path) -> io::Result<()> {
        holdfast_config::atomic_file::write(&path(store), &serde_json::to_vec_pretty(self)?, 0o644)
    }

    /// Removes the file. Call this when there is a leader again.
    pub fn forget(store: &Path) -> io::Result<()> {
        holdfast_system::safe_path::unless_missing(std::fs::remove_file(path(store))).map(drop)
    }
}
