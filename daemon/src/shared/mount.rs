//! The current mount and its faults. `crate::mounts` writes them.

use super::Shared;
use holdfast_fuse_mount::Mounted;
use holdfast_replicator::roles::Reign;
use std::sync::{Arc, MutexGuard};

#[derive(Default)]
pub(crate) struct MountState {
    pub(crate) mount: Option<(MountKind, Arc<Mounted>)>,
    /// Why mounting fails, and since when.
    pub(crate) mount_fault: Option<(String, u64)>,
    /// When something else last took the active mount away (CLOCK_BOOTTIME).
    pub(crate) mount_lost_ms: Option<u64>,
    /// The directories below the mount on which another file system is mounted.
    pub(crate) foreign_mounts: Vec<std::path::PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MountKind {
    /// The read-write mount of this role epoch.
    Active(Reign),
    Standby,
}

impl Shared {
    pub(crate) fn mount_state(&self) -> MutexGuard<'_, MountState> {
        self.mount.lock().expect("no panic under the lock")
    }

    pub(crate) async fn end_mount(&self) {
        self.recordings.end();
        let mount = self.mount_state().mount.take();
        if let Some((_, mount)) = mount {
            let _ = tokio::task::spawn_blocking(move || end(mount)).await;
        }
    }
}

/// Ends a mount that nobody else holds any more.
pub(crate) fn end(mount: Arc<Mounted>) {
    if let Some(mount) = Arc::into_inner(mount) {
        mount.end();
    }
}
