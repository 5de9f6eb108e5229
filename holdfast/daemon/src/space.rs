//! Measures the store's volume once a second, and keeps the resulting problems for status.

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::cadence::next_turn;
use holdfast_cluster::node::local::{LocalNode, floors};
use holdfast_health::catalog::Problem;
use holdfast_replicator::write::space::Shortage;
use holdfast_system::clock::boottime_ms;
use parking_lot::Mutex;

#[derive(Default)]
pub(crate) struct Warnings(Mutex<Vec<Problem>>);

impl Warnings {
    pub(crate) fn problems(&self) -> Vec<Problem> {
        self.0.lock().clone()
    }
}

pub(crate) async fn follow(local: Arc<LocalNode>, warnings: Arc<Warnings>) {
    let mut watch = holdfast_monitoring::space::Watch::new(floors(&local.config), local.handle.log_bytes());
    loop {
        let store = local.handle.store().clone();
        // If the volume cannot be measured, the previous problems stay.
        if let Ok(Ok(space)) = tokio::task::spawn_blocking(move || store.space()).await {
            let view = local.view();
            let shortage = if view.role.accepts() {
                view.shortage
            } else {
                Shortage::None
            };
            let problems = watch.observe(boottime_ms(), space, &view.growth, shortage);
            *warnings.0.lock() = problems;
        }
        next_turn(Duration::from_secs(1)).await;
    }
}
