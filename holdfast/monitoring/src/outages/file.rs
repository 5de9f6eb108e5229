//! The empty file `last-served` in the store's directory. Its modification time is when the PBX has last served.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use holdfast_cluster::node::cadence::next_turn;
use holdfast_system::clock::{boottime_ms, unix_ms};
use parking_lot::Mutex;

use super::Tracker;

const NAME: &str = "last-served";
const EVERY: Duration = Duration::from_secs(2);

pub(crate) fn load(store: &Path) -> Tracker {
    let mut tracker = Tracker::default();
    let modified = store.join(NAME).metadata().and_then(|file| file.modified());
    let served = modified.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    match served.map(|served| unix_ms().checked_sub(served.as_millis() as u64)) {
        Some(Some(age_ms)) => tracker.hear(age_ms, boottime_ms()),
        Some(None) => tracker.is_clock_behind = true,
        None => {}
    }
    tracker
}

/// Keeps the file up to date. It is not synced, so that an idle node flushes nothing.
pub(crate) async fn persist(tracker: &Mutex<Tracker>, store: PathBuf) {
    loop {
        next_turn(EVERY).await;
        let unserved_ms = tracker.lock().unserved_ms(boottime_ms());
        if unserved_ms == u64::MAX {
            continue;
        }
        let served = UNIX_EPOCH + Duration::from_millis(unix_ms().saturating_sub(unserved_ms));
        let store = store.clone();
        // The daemon refuses to create a store in a directory that has other files. An error needs no report, because
        // the peers have the time too, and a failing disk has a problem of its own.
        let write = move || {
            store.join("identity").metadata()?;
            File::options()
                .create(true)
                .append(true)
                .open(store.join(NAME))?
                .set_modified(served)
        };
        let _ = tokio::task::spawn_blocking(write).await;
    }
}
