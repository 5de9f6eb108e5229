//! Tracks which file system this node's store replicates, and from which ones that descends through forced recoveries.
//! If another file system descends from this one, the successor is served elsewhere and this node must never lead again.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A dispute expires after this time. A peer with a different file system reconnects much more often.
const DISPUTED_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub struct Lineage {
    /// The store's `copy::history`. It is zero if nothing was ever applied here.
    history: AtomicU64,
    /// The store's `copy::succeeds`.
    succeeds: Vec<u64>,
    /// True once peers are told of `succeeds`. They are not told while a recovered node waits for its first peer,
    /// because a mistaken recovery must not fence any node.
    is_told: AtomicBool,
    outlived: OnceLock<String>,
    /// The peer that had a file system while this store was empty.
    elsewhere: OnceLock<String>,
    /// The CLOCK_BOOTTIME at which a member last connected with a different file system.
    disputed_ms: AtomicU64,
    /// The same, for a file system that this one has not superseded.
    rival_ms: AtomicU64,
}

impl Lineage {
    pub fn new(history: u64, succeeds: Vec<u64>) -> Self {
        Self {
            history: AtomicU64::new(history),
            succeeds,
            ..Self::default()
        }
    }

    pub fn history(&self) -> u64 {
        self.history.load(Ordering::Relaxed)
    }

    /// Records the history once the first entry is applied.
    pub(crate) fn begins(&self, history: u64) {
        self.history.store(history, Ordering::Relaxed);
    }

    pub(crate) fn tell(&self) {
        self.is_told.store(true, Ordering::Relaxed);
    }

    pub fn succeeds(&self) -> &[u64] {
        if self.is_told.load(Ordering::Relaxed) {
            &self.succeeds
        } else {
            &[]
        }
    }

    /// Handles a member's report of the file systems from which its own descends.
    pub(crate) fn hear(&self, peer: &str, succeeds: &[u64]) {
        let own = self.history();
        if own != 0 && succeeds.contains(&own) {
            self.is_outlived_by(peer);
        }
    }

    pub(crate) fn is_outlived_by(&self, peer: &str) {
        let _it_is_said_once = self.outlived.set(peer.to_owned());
    }

    pub(crate) fn is_at(&self, peer: &str) {
        let _the_first_one_will_do = self.elsewhere.set(peer.to_owned());
    }

    /// Returns the node that has the file system, while this node's store is empty.
    pub fn elsewhere(&self) -> Option<&str> {
        self.elsewhere.get().map(String::as_str).filter(|_| self.history() == 0)
    }

    /// Returns false if a member's handshake shows a different file system than this node has, and records the dispute.
    pub fn admits(&self, peer: &str, history: u64, succeeds: &[u64], now_ms: u64) -> bool {
        self.hear(peer, succeeds);
        self.note_rival(history, now_ms);
        let own = self.history();
        let is_other = own != 0 && history != 0 && history != own;
        if is_other {
            self.disputed_ms.store(now_ms.max(1), Ordering::Relaxed);
        }
        !is_other
    }

    /// Records contact with a member whose file system neither is this one nor gives way to it.
    pub(crate) fn note_rival(&self, history: u64, now_ms: u64) {
        if history != 0 && history != self.history() && !self.succeeds.contains(&history) {
            self.rival_ms.store(now_ms.max(1), Ordering::Relaxed);
        }
    }

    /// Returns true if there was such contact recently, for example with a node that was recovered separately.
    pub fn has_rival(&self, now_ms: u64) -> bool {
        let last = self.rival_ms.load(Ordering::Relaxed);
        last != 0 && now_ms <= last + DISPUTED_MS
    }

    /// Returns true if a member with a different file system connected recently.
    pub(crate) fn is_disputed(&self, now_ms: u64) -> bool {
        let last = self.disputed_ms.load(Ordering::Relaxed);
        last != 0 && now_ms <= last + DISPUTED_MS
    }

    /// Returns the node whose file system has superseded this node's.
    pub fn outlived(&self) -> Option<&str> {
        self.outlived.get().map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_is_superseded_only_by_its_descendant() {
        let old = Lineage::new(5, vec![3]);
        old.hear("n1", &[]);
        old.hear("n1", &[4, 6]);
        assert_eq!(old.outlived(), None);
        old.hear("n1", &[4, 5]);
        old.hear("n2", &[5]);
        assert_eq!(old.outlived(), Some("n1"));
        assert_eq!(old.succeeds(), [0; 0], "it waits for its first peer");
        old.tell();
        assert_eq!(old.succeeds(), [3]);
        let empty = Lineage::default();
        empty.hear("n1", &[0, 5]);
        assert_eq!(empty.outlived(), None, "it has nothing that could be old");
    }
}
