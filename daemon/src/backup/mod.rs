//! What the daemon knows about backups: whether they work (`health`), and whether one is being restored (`restore`).

mod health;
mod restore;

pub(crate) use health::{record_outcome, server};
pub use holdfast_host::{RESTORE_MARKER, SETTINGS_FILE};
pub(crate) use restore::{RestoreGuard, refuse_during_restore};

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::local::LocalNode;
use crate::orders::Register;

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Reads what the notices need from the disks, so that a status query does not wait for them.
pub(crate) async fn watch(local: Arc<LocalNode>, register: Arc<Register>, is_restoring: Arc<AtomicBool>) {
    loop {
        let (local, register, is_restoring) = (local.clone(), register.clone(), is_restoring.clone());
        let look = move || {
            if local.config.file.with_file_name(SETTINGS_FILE).exists() {
                health::mark_set_up(&register);
            }
            is_restoring.store(restore::is_unfinished(&local), Ordering::Relaxed);
        };
        let _ = tokio::task::spawn_blocking(look).await;
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
