//! Keeps the PBX and the backup job away from half-restored data.
//!
//! A restore sets a marker, which is an extended attribute of the root directory. A node can miss the order to stop the
//! PBX, but it cannot miss the marker: the marker precedes the restore's first change in the replicated log, so every
//! node that has one of those changes also has the marker.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use holdfast_config::defaults::SET_ASIDE;
use holdfast_health::catalog::Kind;
use holdfast_proto::control::LeaseFacts;
use holdfast_storage::types::Ino;
use tonic::Status;

use crate::node::local::LocalNode;
use crate::procedure::restore_marker::Origin;
use crate::server::RESTORE_MARKER;

/// Returns true if the restore marker is set. It also returns true if the root's extended attributes cannot be read,
/// because they may hold the marker.
pub(super) fn is_unfinished(local: &LocalNode) -> bool {
    let attributes = local.handle.store().xattrs(Ino::ROOT);
    !attributes.is_ok_and(|all| !all.0.contains_key(RESTORE_MARKER.as_bytes()))
}

/// Returns the procedure that has written the marker, if there is a marker and it names one.
pub fn unfinished_restore(local: &LocalNode) -> Option<Origin> {
    let attributes = local.handle.store().xattrs(Ino::ROOT).ok()?;
    Origin::of_marker(attributes.0.get(RESTORE_MARKER.as_bytes())?)
}

pub fn refuse_during_restore(local: &LocalNode) -> Result<(), Status> {
    if is_unfinished(local) {
        let why = format!(
            "a restore from a backup is unfinished. {}",
            Kind::RestoreUnfinished.advice()
        );
        return Err(Status::failed_precondition(why));
    }
    Ok(())
}

/// Watches the restore marker, which keeps the PBX stopped regardless of the operator's orders.
#[derive(Default)]
pub struct RestoreGuard {
    /// The term, and the register's revision, when the marker was last read. A restore raises that revision
    /// after it has set the marker, so a mere renewal of the lease need not read the store.
    read_at: Option<(u64, u64)>,
    pub is_unfinished: bool,
}

impl RestoreGuard {
    pub fn refresh(&mut self, local: &LocalNode, facts: &LeaseFacts, revision: u64) {
        let now = Some((facts.term, revision));
        if facts.writable && (self.is_unfinished || self.read_at != now) {
            (self.read_at, self.is_unfinished) = (now, is_unfinished(local));
        }
    }
}

/// The facts about backups and restores that the status needs from the store.
#[derive(Default)]
pub struct Facts {
    pub is_restoring: AtomicBool,
    pub has_set_aside: AtomicBool,
    pub file_system_created_ns: AtomicU64,
}

impl Facts {
    pub fn read(&self, local: &LocalNode) {
        let store = local.handle.store();
        self.is_restoring.store(is_unfinished(local), Ordering::Relaxed);
        let set_aside = store.lookup(Ino::ROOT, SET_ASIDE.as_bytes());
        self.has_set_aside.store(set_aside.is_ok(), Ordering::Relaxed);
        self.file_system_created_ns
            .store(file_system_created_ns(local), Ordering::Relaxed);
    }
}

/// Returns the birth time of the root directory, which a forced recovery keeps. It is 0 if the store has no file
/// system.
pub fn file_system_created_ns(local: &LocalNode) -> u64 {
    local.handle.store().inode(Ino::ROOT).map_or(0, |root| {
        let seconds_ns = root.btime.secs.cast_unsigned().wrapping_mul(1_000_000_000);
        seconds_ns.wrapping_add(root.btime.nanos.into())
    })
}
