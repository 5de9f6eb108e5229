//! Keeps the PBX and the backup job away from half-restored data.
//!
//! A restore sets a marker, which is an extended attribute of the root directory. A node can miss the order to stop the
//! PBX, but it cannot miss the marker: the marker precedes the restore's first change in the replicated log, so every
//! node that has one of those changes also has the marker.

use holdfast_health::catalog::Kind;
use holdfast_host::RESTORE_MARKER;
use holdfast_host::restore_marker::Origin;
use holdfast_proto::control::LeaseFacts;
use holdfast_storage::types::Ino;
use tonic::Status;

use crate::local::LocalNode;

/// Returns true if the restore marker is set. It also returns true if the root's extended attributes cannot be read,
/// because they may hold the marker.
pub(super) fn is_unfinished(local: &LocalNode) -> bool {
    let attributes = local.handle.store().xattrs(Ino::ROOT);
    !attributes.is_ok_and(|all| !all.0.contains_key(RESTORE_MARKER.as_bytes()))
}

/// Returns the procedure that has written the marker, if there is a marker and it names one.
pub(crate) fn unfinished_restore(local: &LocalNode) -> Option<Origin> {
    let attributes = local.handle.store().xattrs(Ino::ROOT).ok()?;
    Origin::of_marker(attributes.0.get(RESTORE_MARKER.as_bytes())?)
}

pub(crate) fn refuse_during_restore(local: &LocalNode) -> Result<(), Status> {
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
pub(crate) struct RestoreGuard {
    /// The term, and the register's revision, when the marker was last read. A restore raises that revision
    /// after it has set the marker, so a mere renewal of the lease need not read the store.
    read_at: Option<(u64, u64)>,
    pub(crate) is_unfinished: bool,
}

impl RestoreGuard {
    pub(crate) fn refresh(&mut self, local: &LocalNode, facts: &LeaseFacts, revision: u64) {
        let now = Some((facts.term, revision));
        if facts.writable && (self.is_unfinished || self.read_at != now) {
            (self.read_at, self.is_unfinished) = (now, is_unfinished(local));
        }
    }
}
