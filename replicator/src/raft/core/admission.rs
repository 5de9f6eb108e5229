//! Admission control for entries. The core accepts only what fits in memory and in the log, so that none of its
//! messages has to wait for room.

use super::Core;
use crate::raft::memory_log::OldEntries;
use raft::eraftpb::Entry;

/// The most bytes that may be sequenced but not committed.
const UNCOMMITTED_MAX: u64 = 64 << 20;
/// The most bytes of applied entries that stay in memory for peers that are slightly behind.
const KEPT_MAX: u64 = 24 << 20;
/// The most bytes that a follower buffers for a stalled disk.
const UNSAVED_MAX: u64 = 48 << 20;
/// When this many responses wait for the disk, the leader's empty appends are ignored.
const HELD_MAX: usize = 4096;
/// When this many raft-rs `Ready` batches wait for the disk (about half a day's worth), the node stops creating more.
/// Each takes about a hundred bytes.
const SYNC_BACKLOG_MAX: usize = 1 << 19;
/// The most bytes in a message that has more than one entry.
const MESSAGE_MAX: u64 = 1 << 20;
/// The largest overhead of an entry in the log.
const ENTRY_BYTES: u64 = 64;

/// Limits on entries, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// The limit for all uncommitted entries together.
    pub uncommitted_max: u64,
    /// The limit for a message that has more than one entry.
    pub message_max: u64,
    /// The limit for applied entries that stay in memory for a lagging peer. Older ones are read back from the log.
    pub kept_max: u64,
}

impl Sizes {
    /// Returns the limits for a log of this size. Uncommitted entries take at most a quarter of it, so that another
    /// leader's entries fit. An empty log has room for any message.
    pub fn of_log(log_bytes: u64) -> Self {
        Self {
            uncommitted_max: UNCOMMITTED_MAX.min(log_bytes / 4),
            message_max: MESSAGE_MAX.min(log_bytes / 16),
            kept_max: KEPT_MAX.min(log_bytes / 4),
        }
    }
}

impl<O: OldEntries> Core<O> {
    /// Returns true, and reserves the space, if a leader's entries fit after those that are waiting to be written.
    pub(super) fn admit_append(&mut self, entries: &[Entry]) -> bool {
        // The leader probes with each heartbeat, and each response waits for the disk.
        if entries.is_empty() {
            return self.held.len() < HELD_MAX;
        }
        let lengths = entries.iter().map(|entry| entry.data.len() as u64 + ENTRY_BYTES);
        self.fits(lengths.sum(), UNSAVED_MAX)
    }

    /// Returns true, and reserves the space, if this leader's own entry fits into the log. Memory is not checked here,
    /// because the sequencer limits it.
    pub(super) fn may_propose(&mut self, len: usize) -> bool {
        self.fits(len as u64 + ENTRY_BYTES, u64::MAX)
    }

    /// Returns true, and reserves the space, if `bytes` more fit into the log and no more than `unsaved_max` bytes wait
    /// for the disk. The log must have room for twice the entries' length, because a segment may end half used.
    fn fits(&mut self, bytes: u64, unsaved_max: u64) -> bool {
        let unsaved = self.node.store().bytes_after(self.durable()) + self.stepped_bytes;
        let fits_log = (unsaved + bytes).saturating_mul(2) <= self.log_room;
        self.is_log_full |= !fits_log;
        let fits = fits_log && unsaved <= unsaved_max;
        self.stepped_bytes += if fits { bytes } else { 0 };
        fits
    }

    /// Returns true if the disk has been stalled for so long that the backlog must stop growing.
    pub(super) fn is_sync_backlog_full(&self) -> bool {
        self.held.len() >= SYNC_BACKLOG_MAX
    }

    /// Returns true if entries were refused for lack of log space since the last call. A checkpoint frees space.
    pub fn take_log_full(&mut self) -> bool {
        std::mem::take(&mut self.is_log_full)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_log_of_any_size_takes_any_message() {
        for mib in [64_u64, 1024, 65_536] {
            let log = mib << 20;
            let Sizes {
                uncommitted_max,
                message_max,
                kept_max,
            } = Sizes::of_log(log);
            // One segment is kept free, and checkpointed entries may occupy another.
            assert!(2 * message_max <= log - 2 * (log / 16), "{mib} MiB");
            assert!(message_max <= uncommitted_max && uncommitted_max.max(kept_max) <= log / 4);
        }
    }
}
