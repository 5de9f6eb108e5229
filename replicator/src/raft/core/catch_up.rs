//! Limits the rate at which the leader reads old entries from disk for a peer that is catching up
//! (docs/internals/adr/0020-catching-up.md).
//!
//! While changes are committed without that peer, they take priority. Otherwise the cluster is idle or waits for the
//! peer, which then gets entries at full speed.

use super::{Core, HERE_MS};
use crate::raft::memory_log::{OldEntries, Portion, Unread, Wanted};
use raft::eraftpb::Entry;

/// A leader that has committed nothing for this long is idle.
const BUSY_FOR_MS: u64 = 250;
/// The size of a read while changes are committed. Each change may have to wait until that much is encrypted and sent.
const BUSY_READ_BYTES: u64 = 128 << 10;
/// The rate at which the peer may gain on the leader: half of a gigabit link.
const BYTES_PER_MS: u64 = 56 << 10;
/// The first bytes use nearly all of a gigabit link, so catching up after a short absence takes at most 0.7 s.
const BURST_BYTES: u64 = 64 << 20;
const BURST_BYTES_PER_MS: u64 = 96 << 10;
/// The most unused allowance that is saved, for example while a slow disk delays the reads.
const SAVED_MAX: u64 = 512 << 10;
/// Newly written bytes are added to the allowance this many times, so that the peer gains at any write rate.
const GAIN: u64 = 2;
/// A peer that needs at most one more read from disk is about to be served from memory.
const NEAR_BYTES: u64 = Portion::FULL.bytes as u64;
/// The allowance is reset after a pause of this length, so that writes from before a peer's return do not add to it.
const RESET_AFTER_MS: u64 = 1000;

/// A token bucket of bytes, which one read may overdraw.
#[derive(Default)]
pub(super) struct Throttle {
    /// The bytes that were allowed, and the bytes that were read, since the last reset.
    granted: u64,
    read: u64,
    /// The time of the last refill.
    refilled_ms: u64,
    /// The bytes that had been appended to the log at the last refill.
    appended_at_refill: u64,
}

impl Throttle {
    /// Refills the bucket, and returns the size and the delay of the next read. `appended` is the total size of the
    /// entries that were appended to the log.
    fn next(&mut self, now_ms: u64, appended: u64) -> Portion {
        if now_ms > self.refilled_ms + RESET_AFTER_MS {
            *self = Self {
                refilled_ms: now_ms,
                appended_at_refill: appended,
                ..Self::default()
            };
        }
        let then_ms = std::mem::replace(&mut self.refilled_ms, now_ms);
        let appended_then = std::mem::replace(&mut self.appended_at_refill, appended);
        let rate = if self.read < BURST_BYTES {
            BURST_BYTES_PER_MS
        } else {
            BYTES_PER_MS
        };
        let by_time = now_ms.saturating_sub(then_ms).saturating_mul(rate);
        let saved = self.granted.saturating_add(by_time).min(self.read + SAVED_MAX);
        let by_changes = GAIN * appended.saturating_sub(appended_then);
        self.granted = (saved + by_changes).min(self.read + Portion::FULL.bytes as u64);
        Portion {
            bytes: self.granted.saturating_sub(self.read).max(BUSY_READ_BYTES) as usize,
            rest_ms: self.read.saturating_sub(self.granted) / rate,
        }
    }
}

impl<O: OldEntries> Core<O> {
    /// Returns the index up to which all present peers that keep up have the entries. Later entries should stay in
    /// memory for them. A follower keeps nothing for its peers, and gets `u64::MAX`.
    ///
    /// A peer that is far behind is ignored. Otherwise memory would fill up and then drop one entry for each new one,
    /// so that the reads for that peer would never reach the entries in memory.
    pub(super) fn replicated_to_near_peers(&self) -> u64 {
        if !self.is_leader() {
            return u64::MAX;
        }
        let present = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.heard_ms + HERE_MS >= self.now_ms);
        present
            .filter_map(|(id, _)| self.node.raft.prs().get(*id))
            .filter(|progress| self.node.store().bytes_released_from(progress.next_idx) <= NEAR_BYTES)
            .map(|progress| progress.matched)
            .min()
            .unwrap_or(u64::MAX)
    }

    /// Handles the first state message of a peer since its start or on this connection.
    pub(super) fn on_peer_returned(&mut self) {
        if self.is_leader() {
            self.throttle = Throttle::default();
            // Send the state at once, because the peer reports itself as a standby until it learns how far behind it
            // is.
            self.state_sent_ms = 0;
        }
    }

    /// Takes the reads from disk that raft-rs has asked for, and throttles them while this leader commits changes.
    pub(super) fn take_wanted(&mut self) -> Vec<Wanted> {
        // A leader commits only with a peer that has an entry of its term, so never with one that is far behind.
        let is_busy = self.now_ms < self.committed_at_ms + BUSY_FOR_MS && !self.is_transferring();
        let mut reads = self.node.mut_store().take_wanted();
        for wanted in &mut reads {
            if is_busy {
                wanted.portion = self.throttle.next(self.now_ms, self.node.store().appended_bytes());
            } else {
                // What the peer received while the leader was idle does not count against it.
                self.throttle = Throttle::default();
            }
        }
        reads
    }

    /// Takes the result of a read that `Output::fetch` requested.
    pub fn fetched(&mut self, wanted: Wanted, read: Result<Vec<Entry>, Unread>) {
        if matches!(read, Err(Unread::Failed(_) | Unread::Superseded)) {
            self.unreadable_at = self.unreadable_at.max(wanted.low);
        }
        let mut entries = read.unwrap_or_default();
        // Another leader may have replaced the entries during the read. If the last one is still in the log, all are.
        let is_in_log = |entry: &Entry| self.node.raft.raft_log.match_term(entry.index, entry.term);
        if !entries.last().is_some_and(is_in_log) {
            entries.clear();
        }
        let has_failed = entries.is_empty();
        self.throttle.read += entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        self.node.mut_store().put_fetched(wanted.low, entries);
        // A failed read is retried at the peer's next response, which avoids a busy loop.
        if !has_failed {
            // raft-rs now asks for the entries again, and finds them in the in-memory log.
            self.node.on_entries_fetched(wanted.context);
            self.send_rest_of_fetched();
            self.node.mut_store().end_fetched();
        }
    }

    /// Sends the remaining fetched entries. If a proposal caused the read, raft-rs sends only one message, and the rest
    /// would be read again.
    fn send_rest_of_fetched(&mut self) {
        let mut tried = None;
        while let Some(next) = self.node.store().next_fetched()
            && self.is_leader()
            && tried.replace(next) != Some(next)
        {
            let Some(peer) = self.who_needs(next).next() else {
                return;
            };
            self.node.raft.send_append(peer);
        }
    }
}
