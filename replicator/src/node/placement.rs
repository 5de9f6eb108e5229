//! Decides when the log may write large appends directly to their files (docs/adr/0028-write-large-data-once.md).

use super::Node;
use crate::id::NodeId;
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;
use holdfast_storage::types::LogIndex;
use std::sync::atomic::Ordering;

/// The feature level from which a release reads a log with placed blocks.
const PLACEMENT_LEVEL: u64 = 2;
/// A peer that lacks more of this node's log than this is catching up.
const BEHIND_MAX: u64 = 256 << 20;

impl<D: Disk, M: Meta> Node<D, M> {
    pub(super) fn note_features(&mut self, peer: NodeId, features: u64) {
        if features >= PLACEMENT_LEVEL {
            self.upgraded.insert(peer);
        } else {
            self.upgraded.remove(&peer);
        }
    }

    /// An entry with placed blocks can be sent to a peer only until its file changes, so the log keeps everything while
    /// a peer is away or catching up. It does so too until all nodes are upgraded, which leaves a way back, and on a
    /// nearly full disk, where uncommitted data must not take the space that applying needs.
    pub(super) fn update_placement(&mut self) {
        let is_near =
            |last: LogIndex| last.next() >= self.shared.log.first_index() && self.core.bytes_after(last) <= BEHIND_MAX;
        let is_ready =
            |peer: NodeId| self.upgraded.contains(&peer) && self.core.reported_end(peer.0).is_some_and(is_near);
        let may_place = self.config.peers().all(is_ready)
            && self.core.left_behind().is_empty()
            && self.room >= self.shared.log_bytes
            && self.halted.is_none();
        self.shared.may_place.store(may_place, Ordering::Relaxed);
    }
}
