//! Records discarded log tails. A former active node's last entries are replaced when it follows a new leader, if no
//! quorum had them. They were never reported as durable, but an operator should know what they changed.

use super::last_changed::{Changed, changed_between};
use holdfast_storage::disk::Disk;
use holdfast_storage::log::LogReader;
use holdfast_storage::types::LogIndex;
use parking_lot::Mutex;

/// The most bytes of the log to examine. An active node that cannot replicate accepts little more than this.
const BYTES_MAX: usize = 8 << 20;

/// The entries that were discarded since the daemon started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dropped {
    /// The changes of all discarded ranges together.
    pub changed: Changed,
    pub at_unix_ms: u64,
    /// True if the entries were discarded for a resync. It is then unknown whether the other nodes had them.
    pub for_a_copy: bool,
}

/// The record of discarded entries, which the log worker writes and status reads.
#[derive(Default)]
pub(crate) struct Drops(Mutex<Option<Dropped>>);

impl Drops {
    pub(crate) fn all(&self) -> Option<Dropped> {
        self.0.lock().clone()
    }

    pub(crate) fn forget(&self) {
        self.0.lock().take();
    }

    /// Takes over the record of the replica that ran here before a resync.
    pub(crate) fn inherit(&self, dropped: Dropped) {
        let mut known = self.0.lock();
        known.get_or_insert(dropped);
    }

    /// Records that the entries starting at `from` are about to be replaced. `for_a_copy` is true if a resync replaces
    /// them. This reads the log, so the node's loop must not call it.
    pub(crate) fn record_discarded_tail<D: Disk>(
        &self,
        log: &LogReader<D>,
        from: LogIndex,
        for_a_copy: bool,
        unix_ms: u64,
    ) {
        let to = log.last_index();
        if from > to {
            return;
        }
        let changed = changed_between(log, from, to, BYTES_MAX);
        let changes = changed.entries;
        tracing::warn!(%from, %to, changes, files = changed.files.len(), "discarding uncommitted entries at the end of this node's log; the active node's log replaces them");
        // Entries without changes, such as a leader's first one, are not worth recording.
        if changes == 0 {
            return;
        }
        let mut known = self.0.lock();
        let mut all = known.take().map(|dropped| dropped.changed).unwrap_or_default();
        all.entries += changes;
        all.files.extend(changed.files);
        all.named.extend(changed.named);
        *known = Some(Dropped {
            changed: all,
            at_unix_ms: unix_ms,
            for_a_copy,
        });
    }
}
