//! Records the last known leader on disk as soon as the cluster has no leader.

use holdfast_cluster::node::cadence::next_turn;
use holdfast_cluster::node::local::LocalNode;
use holdfast_setup::server::last_heard::LastHeard;
use holdfast_system::clock::unix_ms;
use std::sync::Arc;
use std::time::Duration;

const EVERY: Duration = Duration::from_secs(1);

pub(crate) async fn follow(local: Arc<LocalNode>) {
    let mut heard = None;
    // An earlier run of the daemon may have left the file behind.
    let mut is_on_disk = true;
    loop {
        next_turn(EVERY).await;
        let view = local.view();
        let record = match view.leader {
            Some(leader) => {
                heard = Some(LastHeard {
                    leader: local.name_of(leader),
                    unix_ms: unix_ms(),
                    lacked: view.lag.bytes,
                });
                if !std::mem::take(&mut is_on_disk) {
                    continue;
                }
                None
            }
            None => match heard.take() {
                None => continue,
                record => record,
            },
        };
        is_on_disk = record.is_some();
        let store = local.config.store.path.clone();
        // The write runs on a blocking thread, because the disk may be the part that has failed.
        let written = tokio::task::spawn_blocking(move || match record {
            Some(record) => record.write(&store),
            None => LastHeard::forget(&store),
        });
        if let Ok(Err(error)) = written.await {
            tracing::warn!(%error, "could not record the last leader in the store directory");
        }
    }
}
