//! Disk reads that the loop must not wait for: keys that a request needs, old entries that a peer needs. Each kind has threads of its
//! own, so that neither waits for the other's disk.

use super::{ThreadEvent, ToLoop};
use crate::disk_health::DiskHealth;
use crate::memory_log::{Unread, Wanted};
use holdfast_storage::RealStore;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::error::chain;
use holdfast_storage::key::Key;
use holdfast_storage::log::LogReader;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

/// For a request that the loop keeps under this number: it has a deadline, and this disk may have none.
pub(crate) struct KeysWanted {
    pub(crate) request: u64,
    pub(crate) keys: Vec<Key>,
}

pub(crate) struct KeysThread {
    pub(crate) store: Arc<RealStore>,
    pub(crate) work: crossbeam_channel::Receiver<KeysWanted>,
    pub(crate) to_loop: ToLoop,
    pub(crate) health: Arc<DiskHealth>,
}

impl KeysThread {
    /// Until the loop hangs up.
    pub(crate) fn run(self) {
        while let Ok(KeysWanted { request, keys }) = self.work.recv() {
            let read = self.health.reading(|| self.store.bring(&keys)).map_err(|error| {
                self.health.read_failed(&error);
                chain(&error)
            });
            if self.to_loop.send(ThreadEvent::Warmed(request, read)).is_err() {
                return;
            }
        }
    }
}

pub(crate) struct EntriesThread {
    pub(crate) reader: LogReader<RealDisk>,
    pub(crate) work: Receiver<Wanted>,
    pub(crate) to_loop: ToLoop,
    pub(crate) health: Arc<DiskHealth>,
}

impl EntriesThread {
    /// Until the loop hangs up.
    pub(crate) fn run(self) {
        while let Ok(wanted) = self.work.recv() {
            #[expect(
                clippy::disallowed_methods,
                reason = "nothing is waited for: the time is the clients'"
            )]
            std::thread::sleep(Duration::from_millis(wanted.portion.rest_ms));
            let read = self.health.reading(|| wanted.read(&self.reader));
            if let Err(Unread::Failed(why)) = &read {
                self.health.unreadable(why.clone());
            }
            if self.to_loop.send(ThreadEvent::Fetched(wanted, read)).is_err() {
                return;
            }
        }
    }
}
