//! Measures the store's volume once a second, and keeps the resulting notices for status.

mod forecast;
mod watch;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use holdfast_config::Config;
use holdfast_proto::control::Notice;
use holdfast_replicator::clock::boottime_ms;
use holdfast_replicator::write::space::{Floors, Shortage};

use crate::shared::Shared;

#[derive(Default)]
pub(crate) struct Warnings(Mutex<Vec<Notice>>);

impl Warnings {
    pub(crate) fn notices(&self) -> Vec<Notice> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

pub(crate) fn floors(config: &Config) -> Floors {
    Floors {
        snapshots_bytes: config.floors.snapshots_bytes,
        logs_bytes: config.floors.logs_bytes,
        recordings_bytes: config.floors.recordings_bytes,
    }
}

pub(crate) async fn follow(shared: Arc<Shared>) {
    let mut watch = watch::Watch::new(floors(&shared.config), shared.handle.log_bytes());
    loop {
        let store = shared.handle.store().clone();
        // A volume that cannot be measured keeps its last notices.
        if let Ok(Ok(space)) = tokio::task::spawn_blocking(move || store.space()).await {
            let view = shared.view();
            let shortage = if view.role.accepts() {
                view.shortage
            } else {
                Shortage::None
            };
            let notices = watch.observe(boottime_ms(), space, &view.growth, shortage);
            *shared.space.0.lock().unwrap_or_else(PoisonError::into_inner) = notices;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
