//! Finds a worker's directory on whichever mount currently works.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow};
use rustix::fd::OwnedFd;
use rustix::fs::{CWD, Mode, OFlags, openat};

use crate::clock::wait_for;

/// How long to wait for a working mount. This covers a failover followed immediately by a fault of the new active node.
const BACK_LIMIT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, clap::Args)]
pub struct Place {
    /// The mounts of a cluster's nodes, or one directory of a local file system.
    pub roots: Vec<PathBuf>,
    /// The worker's directory, relative to each root.
    #[arg(long)]
    pub directory: String,
    /// Allow a failover to undo the most recent unsynced operations, newest first.
    #[arg(long)]
    pub sequenced: bool,
}

/// A worker syncs after this many unsynced operations, to limit how many a failover can undo.
pub(super) const MOST_UNSYNCED: usize = 32;

impl Place {
    /// Returns true on a cluster, where a failover can cause errors. On a local file system, no such error is
    /// tolerated.
    pub(super) fn fails_over(&self) -> bool {
        self.roots.len() > 1
    }

    /// Waits until the worker's directory can be opened on one of the mounts. Operations relative to the descriptor
    /// fail once that mount ends. They never reach another node's mount or the directory underneath the mount.
    pub(super) fn open(&self) -> Result<OwnedFd> {
        wait_for("a mount that works", BACK_LIMIT, || {
            let mut why = anyhow!("there is no mount");
            for root in &self.roots {
                let path = root.join(&self.directory);
                match openat(CWD, &path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()) {
                    Ok(directory) => return Ok(Some(directory)),
                    Err(errno) => why = why.context(format!("{}: {errno}", path.display())),
                }
            }
            Err(why)
        })
    }
}
