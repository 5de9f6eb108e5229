//! The worker for the reads that a node must not wait for: metadata keys for a request, old entries for a peer, and the
//! free space.

use super::Report;
use crate::node::Shared;
use crate::raft::memory_log::{Unread, Wanted};
use holdfast_storage::disk::{Disk, Space};
use holdfast_storage::error::StoreError;
use holdfast_storage::log::LogReader;
use holdfast_storage::meta::Meta;
use holdfast_storage::meta::key::Key;
use holdfast_storage::open::recover;
use holdfast_storage::resync;
use holdfast_storage::types::LogIndex;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The keys that the request with this number needs in memory.
pub struct KeysWanted {
    pub(in crate::node) request: u64,
    pub(in crate::node) keys: Vec<Key>,
}

/// A measurement of the store's free space.
#[derive(Clone, Copy, Debug)]
pub struct Probe {
    /// The free space accounts for all entries up to this index.
    pub(in crate::node) applied: LogIndex,
    /// The free space, or `None` if it could not be read.
    pub(in crate::node) space: Option<Space>,
    /// The history of a store that was empty and now has a file system.
    pub(in crate::node) history: Option<u64>,
}

pub struct Reader<D: Disk, M: Meta> {
    shared: Arc<Shared<D, M>>,
    /// Each `Reader` has its own log reader, because that caches the batch that it read last.
    log: LogReader<D>,
}

impl<D: Disk, M: Meta> Clone for Reader<D, M> {
    fn clone(&self) -> Self {
        Self::new(self.shared.clone())
    }
}

impl<D: Disk, M: Meta> Reader<D, M> {
    pub(in crate::node) fn new(shared: Arc<Shared<D, M>>) -> Self {
        let log = shared.log.clone();
        Self { shared, log }
    }

    /// Runs a read so that it counts against the disk's health if it hangs or fails.
    fn watched<T>(&self, read: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        let health = &self.shared.health;
        health.reading(read).inspect_err(|error| health.read_failed(error))
    }

    /// Loads the keys into memory, where the sequencer finds them.
    pub fn read_keys(&self, wanted: &KeysWanted) -> Report {
        Report::KeysRead(wanted.request, self.watched(|| self.shared.store.bring(&wanted.keys)))
    }

    /// Reads old entries for a peer. The driver first waits for `wanted.portion.rest_ms`, which leaves the disk to the
    /// clients.
    pub fn read_entries(&self, wanted: Wanted) -> Report {
        let read = self.shared.health.reading(|| wanted.read(&self.log));
        if let Err(Unread::Failed(why)) = &read {
            self.shared.health.unreadable(why.clone());
        }
        Report::EntriesRead(wanted, read)
    }

    /// Measures the free space. It also notices two changes of the metadata that the node cannot read itself: that an
    /// empty store has got a file system, and that the record of `holdfast recover --alone` is deleted.
    pub fn probe(&self) -> Probe {
        let Shared { store, lineage, .. } = &*self.shared;
        // Read the index before the space, so that the space accounts for at least these entries.
        let applied = store.applied();
        let is_new = lineage.history() == 0 && applied > LogIndex::ZERO;
        // A failed read is not an empty store: it marks the disk as unreadable, and the next probe tries again.
        let history = is_new.then(|| self.watched(|| resync::history(&store.meta)));
        let names_survivor = &self.shared.names_survivor;
        if names_survivor.load(Ordering::Relaxed) && matches!(self.watched(|| recover::survivor(&store.meta)), Ok(None))
        {
            names_survivor.store(false, Ordering::Relaxed);
        }
        Probe {
            applied,
            space: self.shared.health.reading(|| store.space()).ok(),
            history: history.and_then(Result::ok).filter(|history| *history != 0),
        }
    }

    /// Finds the files that were changed last before a crash. A start does not wait for this.
    pub fn read_last_changed(&self) {
        self.shared.before_crash.files();
    }

    /// Returns a job that indexes the older part of the log, for peers that are far behind. A start does not wait for
    /// it.
    pub fn into_older_log(self) -> impl FnOnce() + Send {
        let log = self.log;
        move || log.read_older(|| {})
    }
}
