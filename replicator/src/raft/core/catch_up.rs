//! Old entries for a peer that catches up: how much is read at once, and when. While changes are committed without it, it stands back
//! behind them. Otherwise nobody is there to notice, or all wait for that peer, and it gets them as fast as it takes them.

use super::{Core, HERE_MS};
use crate::raft::memory_log::{OldEntries, Portion, Unread, Wanted};
use raft::eraftpb::Entry;

/// A leader that has committed nothing for so long isn't busy.
const BUSY_FOR_MS: u64 = 250;
/// Bytes that are read at once beside changes: each of those may wait until the loop has encrypted and sent them.
const PIECE: u64 = 128 << 10;
/// By so much the peer may come nearer: half of a gigabit link.
const BYTES_PER_MS: u64 = 56 << 10;
/// So much goes at nearly all of such a link: after a short absence it is over in 0.7 s.
const BURST: u64 = 64 << 20;
const BURST_BYTES_PER_MS: u64 = 96 << 10;
/// What a slow disk has let it miss of that is made up for, up to so many bytes.
const SAVED_MAX: u64 = 512 << 10;
/// What is written meanwhile is granted on top, so many times: however fast that is, the peer gains on it.
const GAIN: u64 = 2;
/// A peer that lacks no more than one read of what memory has let go of is about to go on from there.
const NEAR: u64 = Portion::FULL.bytes as u64;
/// What was written before a peer came back earns it nothing.
const ANEW_AFTER_MS: u64 = 1000;

/// A token bucket of bytes, which one read may overdraw.
#[derive(Default)]
pub(super) struct Throttle {
    granted: u64,
    read: u64,
    /// When it was last filled, and how many bytes had come into the log by then.
    filled: (u64, u64),
}

impl Throttle {
    fn next(&mut self, now_ms: u64, appended: u64) -> Portion {
        if now_ms > self.filled.0 + ANEW_AFTER_MS {
            *self = Self {
                filled: (now_ms, appended),
                ..Self::default()
            };
        }
        let (then_ms, appended_then) = std::mem::replace(&mut self.filled, (now_ms, appended));
        let rate = if self.read < BURST {
            BURST_BYTES_PER_MS
        } else {
            BYTES_PER_MS
        };
        let by_time = now_ms.saturating_sub(then_ms).saturating_mul(rate);
        let saved = self.granted.saturating_add(by_time).min(self.read + SAVED_MAX);
        let by_changes = GAIN * appended.saturating_sub(appended_then);
        self.granted = (saved + by_changes).min(self.read + Portion::FULL.bytes as u64);
        Portion {
            bytes: self.granted.saturating_sub(self.read).max(PIECE) as usize,
            rest_ms: self.read.saturating_sub(self.granted) / rate,
        }
    }
}

impl<O: OldEntries> Core<O> {
    /// Every peer that memory is kept for holds the entries up to here; to a follower all others are the leader's care. Nothing is kept for
    /// one that is far behind: memory would fill up meanwhile, then let go of an entry for each that comes, and so stay ahead of every read.
    pub(super) fn spread(&self) -> u64 {
        if !self.is_leader() {
            return u64::MAX;
        }
        let here = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.heard_ms + HERE_MS >= self.now_ms);
        here.filter_map(|(id, _)| self.node.raft.prs().get(*id))
            .filter(|progress| self.node.store().bytes_released_from(progress.next_idx) <= NEAR)
            .map(|progress| progress.matched)
            .min()
            .unwrap_or(u64::MAX)
    }

    /// A peer has said where its log ends, for the first time since its start or on this connection.
    pub(super) fn came_back(&mut self) {
        if self.is_leader() {
            self.throttle = Throttle::default();
            // Until it hears how far behind it is, it calls itself a standby.
            self.state_sent.1 = 0;
        }
    }

    pub(super) fn take_wanted(&mut self) -> Vec<Wanted> {
        // A leader commits only with a peer that has an entry of its own term, so not with one that is far behind.
        let is_busy = self.now_ms < self.committed_at_ms + BUSY_FOR_MS && !self.is_transferring();
        let mut all = self.node.mut_store().take_wanted();
        for wanted in &mut all {
            if is_busy {
                wanted.portion = self.throttle.next(self.now_ms, self.node.store().appended_bytes());
            } else {
                // Nor is it in debt for what it got while nobody noticed.
                self.throttle = Throttle::default();
            }
        }
        all
    }

    /// What `Output::fetch` asked for was read.
    pub fn fetched(&mut self, wanted: Wanted, read: Result<Vec<Entry>, Unread>) {
        if matches!(read, Err(Unread::Failed(_))) {
            self.unreadable_at = self.unreadable_at.max(wanted.low);
        }
        let mut entries = read.unwrap_or_default();
        // Another leader may have replaced them while they were read. If the last one is still in the log, all are.
        let is_in_log = |entry: &Entry| self.node.raft.raft_log.match_term(entry.index, entry.term);
        if !entries.last().is_some_and(is_in_log) {
            entries.clear();
        }
        let unread = entries.is_empty();
        self.throttle.read += entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        self.node.mut_store().put_fetched(wanted.low, entries);
        // What couldn't be read is asked for again with the peer's next answer, not at once and for ever.
        if !unread {
            self.node.on_entries_fetched(wanted.context);
            self.send_rest_of_fetched();
            self.node.mut_store().end_fetched();
        }
    }

    /// Where a proposal made raft-rs ask, it sends one message, and what else was read would be read again.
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
