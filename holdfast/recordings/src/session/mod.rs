//! The active node's background work on recordings. It goes through the store and never through the kernel, which could
//! deadlock the daemon. Nothing here runs on a FUSE thread.
//!
//! Everything that must survive a failover is in the replicated metadata (`records`). The lists of pending work are in
//! memory, and a scan of the inodes rebuilds them.

mod archives;
mod confirmed;
mod header;
mod housekeeping;
mod inventory;
mod records;
mod renames;
mod volume;

pub(crate) use confirmed::Confirmed;
pub(crate) use header::Outcome;
pub(crate) use housekeeping::Housekeeping;
pub(crate) use inventory::{Births, describe_copy, version_id};

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::peers::Peers;
use holdfast_cluster::node::restore;
use holdfast_config::recordings::Recordings as Settings;
use holdfast_fuse_mount::recordings::{RecordingRules, Recordings};
use holdfast_proto::recordings::Interruption;
use holdfast_replicator::Handle;
use holdfast_replicator::node::role::Role;
use holdfast_storage::types::Ino;
use holdfast_system::clock::boottime_ms;
use parking_lot::Mutex;

use crate::clock::Clock;
use crate::sharing::Sharing;
use crate::work::Work;

/// The parts of the daemon that every session consults.
pub(crate) struct Inputs {
    pub local: Arc<LocalNode>,
    pub peers: Arc<Peers>,
    pub restore: Arc<restore::Facts>,
    pub confirmed: Confirmed,
    pub sharing: Sharing,
}

/// The state of one period as the active node.
pub(crate) struct Session {
    files: Arc<Recordings>,
    handle: Handle,
    pub inputs: Arc<Inputs>,
    /// The failover or switchover with which this period began.
    takeover: Interruption,
    /// When this period began, on `CLOCK_BOOTTIME`.
    began_ms: u64,
    /// The first scan has not yet reached the inodes below this number.
    unscanned_below: AtomicU64,
    /// This lock is held from reading a record until the change to that record is sequenced.
    editing: Mutex<()>,
    /// A directory and a name for each recording that has or had several names.
    links: Mutex<HashMap<Ino, (Ino, Bytes)>>,
    pub work: Work,
    clock: Mutex<Clock>,
    has_ended: AtomicBool,
}

impl Session {
    pub(crate) fn new(files: Arc<Recordings>, inputs: Arc<Inputs>, takeover: Interruption) -> Self {
        Self {
            files,
            handle: inputs.local.handle.clone(),
            inputs,
            takeover,
            began_ms: boottime_ms(),
            unscanned_below: AtomicU64::new(u64::MAX),
            editing: Mutex::default(),
            links: Mutex::default(),
            work: Work::default(),
            clock: Mutex::default(),
            has_ended: AtomicBool::new(false),
        }
    }

    /// Returns the settings that are in effect now. An edit of the file that deletes more needs a confirmation first.
    pub(crate) fn settings(&self) -> Settings {
        self.inputs.confirmed.settings()
    }

    /// Returns false during a suspension or a switchover. Background work must then pause, so that it does not prolong
    /// them.
    pub(crate) fn is_serving(&self) -> bool {
        matches!(self.handle.view().latest().role, Role::Active { .. })
    }

    /// Makes the scans and reads that are still running fail.
    pub(crate) fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }
}

pub fn rules(settings: &Settings) -> RecordingRules {
    RecordingRules {
        keep_truncated: settings.keep_truncated,
        keep_replaced: settings.keep_replaced,
        keep_deleted: settings.keep_deleted,
        keep_bytes: settings.keep_bytes,
        repairs: settings.repair_after_failover,
        report_renames: settings.archive.is_some() || settings.keep_truncated,
    }
}
