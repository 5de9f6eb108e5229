//! Takes snapshots. This happens between two batches, when the metadata and the data files are at the same log index.

use super::Applier;
use crate::disk::Disk;
use crate::meta::Meta;
use crate::snapshot::Snapshot;
use std::sync::Arc;

impl<D: Disk, M: Meta> Applier<D, M> {
    /// Returns a snapshot of all that is applied. It keeps old data in `directory`, which is relative to the store and
    /// which the caller creates and removes.
    ///
    /// Returns `None` during redo, because the data files may then be ahead of the metadata. Also returns `None` if the
    /// metadata database does not support snapshots.
    pub fn snapshot(&mut self, directory: String) -> Option<Arc<Snapshot<D, M>>> {
        if self.store.applied() < self.redo.until {
            return None;
        }
        self.snapshots.take(&self.store, directory)
    }
}
