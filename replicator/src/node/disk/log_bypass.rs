//! Decides when the log may write large appends directly to their files
//! (docs/internals/adr/0028-write-large-data-once.md).
//!
//! The log then has only the checksums of those blocks, and a peer that needs the entries gets the data from the files.

use crate::id::NodeId;
use crate::node::Node;
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;
use holdfast_storage::types::LogIndex;
use std::sync::atomic::Ordering;

/// A peer that lacks more of this node's log than this is catching up. This bounds the copies retained for it.
const BEHIND_MAX: u64 = 64 << 20;

impl<D: Disk, M: Meta> Node<D, M> {
    /// Allows or forbids the bypass, and tells the store for which entries it must retain copies of bypassed blocks.
    ///
    /// All data goes through the log in these cases:
    ///
    /// - A peer is away or catching up. Bypassed blocks would have to be copied for it at a checkpoint.
    /// - The disk is nearly full. Uncommitted data must not take the space that applying needs.
    pub(in crate::node) fn update_log_bypass(&mut self) {
        let is_near =
            |last: LogIndex| last.next() >= self.shared.log.first_index() && self.core.bytes_after(last) <= BEHIND_MAX;
        let is_ready = |peer: NodeId| self.core.reported_end(peer.0).is_some_and(is_near);
        let may_bypass_log = self.config.peers().all(is_ready)
            && self.core.left_behind().is_empty()
            && self.room >= self.shared.log_bytes
            && self.halted.is_none();
        self.shared.may_bypass_log.store(may_bypass_log, Ordering::Relaxed);
        // On a full disk no copies are retained for the peers, because applying needs the space.
        let after = if self.has_room() {
            self.core.needed_after()
        } else {
            LogIndex(self.core.last())
        };
        self.shared.store.placements.retain_after(after);
    }
}
