//! Keeps this node's log for the nodes that resync from it.
//!
//! In a resync, the *receiver* reads the store of the *source* while that keeps changing. To become consistent, the
//! receiver must then apply all entries from the checkpoint at which the *pass* began. The source keeps those entries
//! until the receiver has had time to fetch them. If it cannot, the receiver needs another pass.

use holdfast_storage::disk::Disk;
use holdfast_storage::error::chain;
use holdfast_storage::integrity::repair::Since;
use holdfast_storage::log::LogReader;
use holdfast_storage::resync::Joint;
use holdfast_storage::types::{LogIndex, Term};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// A receiver that sends no request for this long is gone.
const REQUEST_TIMEOUT_MS: u64 = 30_000;
/// After the resync, the receiver has this long to start and fetch the entries.
const START_TIMEOUT_MS: u64 = 60_000;

/// The entries that receivers will need, by their Raft ids. They are kept as long as the log has room. This
/// is unrelated to the kept versions of recordings, and to the kept state of a store that is being resynced.
#[derive(Default)]
pub struct Kept(Mutex<BTreeMap<u64, Keep>>);

/// Keeps the entries after `after` for one receiver until `until_ms`.
#[derive(Clone, Copy)]
struct Keep {
    after: LogIndex,
    until_ms: u64,
}

impl Kept {
    fn keep(&self, node: u64, after: LogIndex, until_ms: u64) {
        self.0.lock().insert(node, Keep { after, until_ms });
    }

    /// Keeps the entries after `checkpoint` for this node. Returns `None` if some of them are already gone.
    pub fn begin<D: Disk>(&self, node: u64, checkpoint: LogIndex, log: &LogReader<D>, now_ms: u64) -> Option<Basis> {
        self.keep(node, checkpoint, now_ms + REQUEST_TIMEOUT_MS);
        let is_held = log.first_index() <= checkpoint.next();
        let checkpoint_term = log.term(checkpoint).filter(|_| is_held)?;
        Some(Basis {
            checkpoint,
            checkpoint_term,
        })
    }

    /// Keeps the entries for longer, because the receiver has sent another request.
    pub fn go_on(&self, node: u64, basis: &Basis, now_ms: u64) {
        self.extend(node, basis, now_ms + REQUEST_TIMEOUT_MS);
    }

    /// Records that the receiver has read everything and will start next. Returns false if the log was not kept all
    /// that time; its entries may then be overwritten before the receiver asks for them.
    pub fn has_read(&self, node: u64, basis: &Basis, now_ms: u64) -> bool {
        self.extend(node, basis, now_ms + START_TIMEOUT_MS)
    }

    /// Sets a new expiry time. Returns false if the entries of this pass are no longer kept.
    fn extend(&self, node: u64, basis: &Basis, until_ms: u64) -> bool {
        let mut all = self.0.lock();
        let keep = all.get_mut(&node).filter(|keep| keep.after == basis.checkpoint);
        keep.map(|keep| keep.until_ms = until_ms).is_some()
    }

    /// Returns how far the log may be trimmed when `index` is checkpointed.
    pub fn trim_to(&self, index: LogIndex, now_ms: u64) -> LogIndex {
        let mut all = self.0.lock();
        all.retain(|_, keep| keep.until_ms > now_ms);
        all.values().map(|keep| keep.after).fold(index, Ord::min)
    }

    /// Stops keeping any entries, because the log needs the room. The receivers then need another pass.
    pub fn give_up(&self) {
        let mut all = self.0.lock();
        if !all.is_empty() {
            tracing::warn!(
                "the log is almost full and cannot be kept for the running resync, which needs another pass"
            );
            all.clear();
        }
    }
}

/// The source's checkpoint at which a pass of a resync begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Basis {
    pub checkpoint: LogIndex,
    pub checkpoint_term: Term,
}

impl Basis {
    /// Returns where the receiver continues after a pass that ended at entry `joined` of this leader's term. Returns
    /// `None` if the log no longer reaches back to the checkpoint, so that another pass is needed.
    pub fn joint<D: Disk>(&self, log: &LogReader<D>, joined: u64, term: u64, leader: u64) -> Option<Joint> {
        (log.first_index() <= self.checkpoint.next()).then_some(Joint {
            checkpoint: self.checkpoint,
            checkpoint_term: self.checkpoint_term,
            joined: LogIndex(joined),
            term: Term(term),
            leader,
            source_tip: None,
            before_tip: None,
        })
    }

    /// Returns the blocks that a crash may have torn on a source that has not finished redo. These are the blocks that
    /// its log writes between the checkpoint and `last`.
    pub fn torn<D: Disk>(&self, log: &LogReader<D>, last: LogIndex) -> Since {
        let why = match Since::read(log, self.checkpoint, last.max(self.checkpoint)) {
            Ok(Some(since)) => return since,
            Ok(None) => "there are too many entries".to_owned(),
            Err(error) => chain(&error),
        };
        tracing::warn!(
            why,
            "the log does not show which blocks a crash may have torn; blocks with a checksum mismatch are resynced as corrupt and repaired later"
        );
        Since::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_kept_for_each_receiver_until_its_time_expires() {
        let kept = Kept::default();
        assert_eq!(kept.trim_to(LogIndex(9), 0), LogIndex(9));
        kept.keep(2, LogIndex(5), 100);
        kept.keep(3, LogIndex(7), 200);
        assert_eq!(kept.trim_to(LogIndex(9), 99), LogIndex(5));
        assert_eq!(kept.trim_to(LogIndex(4), 99), LogIndex(4));
        assert_eq!(kept.trim_to(LogIndex(9), 100), LogIndex(7));
        let basis = Basis {
            checkpoint: LogIndex(7),
            checkpoint_term: Term(1),
        };
        assert!(kept.has_read(3, &basis, 150) && !kept.has_read(2, &basis, 150));
        assert_eq!(kept.trim_to(LogIndex(9), 201), LogIndex(7));
        kept.give_up();
        assert_eq!(kept.trim_to(LogIndex(9), 202), LogIndex(9));
        assert!(
            !kept.has_read(3, &basis, 203),
            "what it needs may be written over by now"
        );
    }
}
