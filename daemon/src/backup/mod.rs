//! What the daemon knows about backups: whether they work (`health`), and whether one is being restored (`restore`).

mod health;
mod restore;

pub(crate) use health::{overdue, server, set_failure, start_failure};
pub use restore::RESTORE_MARKER;
pub(crate) use restore::{HOW_TO_RESUME, RestoreGuard, refuse_during_restore};

use crate::shared::Shared;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The backup job's settings. The file lies next to the configuration.
pub const SETTINGS_FILE: &str = "backup.env";
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Reads what the notices need from the disks, so that a status query does not wait for them.
pub(crate) async fn watch(shared: Arc<Shared>) {
    loop {
        let shared = shared.clone();
        let look = move || {
            if shared.config.file.with_file_name(SETTINGS_FILE).exists() {
                health::mark_set_up(&shared);
            }
            shared
                .is_restoring
                .store(restore::is_unfinished(&shared), Ordering::Relaxed);
        };
        let _ = tokio::task::spawn_blocking(look).await;
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
