//! Of which file system this node's store is a replica, from which ones that was made by forced recoveries, and whether another one goes
//! on from it: then two nodes serve what came after, and this one must never lead again.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Whoever has another file system tries to connect much more often.
const DISPUTED_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub struct Lineage {
    /// `copy::history` of the store; 0: nothing was ever applied here.
    history: AtomicU64,
    /// `copy::succeeds` of the store.
    succeeds: Vec<u64>,
    /// Peers are told of those. Not while the recovered node waits for its first peer: a recovery that was a mistake must fence nobody.
    is_told: AtomicBool,
    outlived: OnceLock<String>,
    /// Who had a file system while this store was empty.
    elsewhere: OnceLock<String>,
    /// When another member of the cluster came with another file system, CLOCK_BOOTTIME.
    disputed_ms: AtomicU64,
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

    /// The first entry was applied.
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

    /// A member of this cluster says from which file systems its own goes on.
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

    /// The node that has the file system, while this one has nothing of it.
    pub fn elsewhere(&self) -> Option<&str> {
        self.elsewhere.get().map(String::as_str).filter(|_| self.history() == 0)
    }

    /// Returns false if a member's handshake shows a different file system than this node has, and records the dispute.
    pub fn admits(&self, peer: &str, history: u64, succeeds: &[u64], now_ms: u64) -> bool {
        self.hear(peer, succeeds);
        let own = self.history();
        let is_other = own != 0 && history != 0 && history != own;
        if is_other {
            self.disputed_ms.store(now_ms.max(1), Ordering::Relaxed);
        }
        !is_other
    }

    /// Another file system of this cluster is here.
    pub(crate) fn is_disputed(&self, now_ms: u64) -> bool {
        let last = self.disputed_ms.load(Ordering::Relaxed);
        last != 0 && now_ms <= last + DISPUTED_MS
    }

    /// The node that goes on from what this one had.
    pub fn outlived(&self) -> Option<&str> {
        self.outlived.get().map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_another_one_goes_on_from_is_outlived() {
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
