//! Tracks whether backups work (`health`), and whether a backup is being restored (`restore`).

mod health;
mod restore;

pub(crate) use health::{is_shutting_down, record_outcome, server};
use holdfast_config::defaults::SET_ASIDE;
use holdfast_health::status::Key;
use holdfast_host::SETTINGS_FILE;
use holdfast_monitoring::cadence::next_turn;
pub(crate) use restore::{RestoreGuard, refuse_during_restore, unfinished_restore};

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use holdfast_storage::types::Ino;

use crate::local::LocalNode;
use crate::orders::Register;

const POLL_EVERY: Duration = Duration::from_secs(1);

/// The facts about backups and restores that the status needs from the store.
#[derive(Default)]
pub(crate) struct Facts {
    pub(crate) is_restoring: AtomicBool,
    pub(crate) has_set_aside: AtomicBool,
    pub(crate) file_system_created_ns: AtomicU64,
}

impl Facts {
    fn read(&self, local: &LocalNode) {
        let store = local.handle.store();
        self.is_restoring
            .store(restore::is_unfinished(local), Ordering::Relaxed);
        let set_aside = store.lookup(Ino::ROOT, SET_ASIDE.as_bytes());
        self.has_set_aside.store(set_aside.is_ok(), Ordering::Relaxed);
        self.file_system_created_ns
            .store(file_system_created_ns(local), Ordering::Relaxed);
    }
}

/// Returns the birth time of the root directory, which a forced recovery keeps. It is 0 if the store has no file
/// system.
pub(crate) fn file_system_created_ns(local: &LocalNode) -> u64 {
    local.handle.store().inode(Ino::ROOT).map_or(0, |root| {
        let seconds_ns = root.btime.secs.cast_unsigned().wrapping_mul(1_000_000_000);
        seconds_ns.wrapping_add(root.btime.nanos.into())
    })
}

/// Reads the facts from disk periodically, so that a status query does not have to wait for the disk.
pub(crate) async fn watch(local: Arc<LocalNode>, register: Arc<Register>, facts: Arc<Facts>) {
    loop {
        let (local, register, facts) = (local.clone(), register.clone(), facts.clone());
        let read_facts = move || {
            if local.config.file.with_file_name(SETTINGS_FILE).exists() {
                health::mark_set_up(&register);
            }
            // The register of a node that is not active may be incomplete, and the time would then begin again.
            let is_current = local.is_active() && register.is_confirmed_in(local.view().role.term());
            if is_current && !local.running().units.is_empty() {
                register.set_value(Key::HasPbx, "yes".into());
            }
            facts.read(&local);
        };
        let _ = tokio::task::spawn_blocking(read_facts).await;
        next_turn(POLL_EVERY).await;
    }
}
