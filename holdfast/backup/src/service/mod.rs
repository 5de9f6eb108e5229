//! Tracks whether backups work.

mod health;

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::cadence::next_turn;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_cluster::node::restore::Facts;
use holdfast_cluster::server::SETTINGS_FILE;
use holdfast_health::status::Key;

pub use self::health::{is_shutting_down, record_outcome, server};

const POLL_EVERY: Duration = Duration::from_secs(1);

/// Reads the facts from disk periodically, so that a status query does not have to wait for the disk.
pub async fn watch(local: Arc<LocalNode>, register: Arc<Register>, facts: Arc<Facts>) {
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
