//! Tracks each peer's store id.
//!
//! A peer that returns with a different store has lost what it had confirmed, so it must not count as the same member.
//! This module therefore distinguishes the *known* store of a peer, which is saved, from the store that the peer has
//! *shown* in its last handshake. While the two differ, the peer is *strange* and is ignored.
//!
//! The shown store becomes the known one if it comes from a later resync, or if the third node *vouches* for it. Only
//! the current leader can confirm a store from an earlier resync. State messages name a store by its *fingerprint*,
//! which is a hash of its id.

use std::collections::BTreeMap;

/// Makes the store ids durable without making the caller wait.
pub trait Saver: Send {
    /// Starts to save this text, which replaces all earlier revisions.
    fn save(&mut self, revision: u64, text: &str);

    /// Returns the newest revision that is on stable storage, or zero.
    fn saved(&self) -> u64;

    /// Waits until the last revision is saved or has failed. Nothing is saved afterwards.
    fn close(&mut self) {}
}

/// The store ids of both peers, by Raft id. Without a saver, they are kept in memory only.
#[derive(Default)]
pub struct StoreIds {
    /// The store that counts as each peer's.
    known: BTreeMap<u64, Known>,
    /// The store that each peer reported last.
    shown: BTreeMap<u64, Known>,
    /// The revision that first had each peer's known store.
    first_revision: BTreeMap<u64, u64>,
    /// Counts the changes of `known` that were passed to the saver.
    revision: u64,
    /// The text of the current revision.
    text: String,
    saver: Option<Box<dyn Saver>>,
}

/// One store of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Known {
    /// The store's id, or a placeholder such as `DISPUTED`.
    store: String,
    /// The log index at which the store's last resync ended, or zero if it was never resynced.
    joined: u64,
}

/// Returns the fingerprint of a store id, as used in `NodeState::third_store`.
pub fn fingerprint(store: &str) -> u64 {
    let hash = blake3::hash(store.as_bytes());
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash is longer"))
}

/// Replaces the known store id if the leader knows the peer with a different store.
const DISPUTED: &str = "?";
/// Marks a fingerprint that stands in for a store id. A leader reported it, but this node has not seen the store.
const FROM_LEADER: char = '#';

impl Known {
    fn fingerprint(&self) -> u64 {
        match self.store.strip_prefix(FROM_LEADER) {
            Some(fingerprint) => fingerprint.parse().unwrap_or(0),
            None if self.store == DISPUTED => 0,
            None => fingerprint(&self.store),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let (store, joined) = text.split_once(' ').unwrap_or((text, "0"));
        Some(Self {
            store: store.to_owned(),
            joined: joined.parse().ok()?,
        })
    }
}

impl StoreIds {
    /// Parses saved text, which has one line per peer: its number, its store's id and the index at which its last
    /// resync ended. The error is the line that is malformed.
    pub fn restore(text: &str, saver: Box<dyn Saver>) -> Result<Self, &str> {
        let known = Self::parse(text)?;
        Ok(Self {
            text: Self::text(&known),
            known,
            saver: Some(saver),
            ..Self::default()
        })
    }

    /// Parses the saved text. The error is the malformed line.
    pub(crate) fn parse(text: &str) -> Result<BTreeMap<u64, Known>, &str> {
        let parse = |line| {
            let (id, known) = str::split_once(line, ' ')?;
            Some((id.parse().ok()?, Known::parse(known)?))
        };
        text.lines().map(|line| parse(line).ok_or(line)).collect()
    }

    /// Formats the known stores as the text that `parse` reads.
    pub(crate) fn text(known: &BTreeMap<u64, Known>) -> String {
        known
            .iter()
            .map(|(id, known)| format!("{id} {} {}\n", known.store, known.joined))
            .collect()
    }

    /// Handles the store that a peer shows in its handshake. That becomes the known one on first contact or after a
    /// later resync. Returns true if it is the known store.
    pub fn accepts(&mut self, peer: u64, store_id: &str, joined: u64) -> bool {
        let shown = Known {
            store: store_id.to_owned(),
            joined,
        };
        let known = self.known.entry(peer).or_insert_with(|| shown.clone());
        if joined > known.joined || (known.store.starts_with(FROM_LEADER) && known.fingerprint() == shown.fingerprint())
        {
            *known = shown.clone();
        }
        self.shown.insert(peer, shown);
        self.save_if_changed(peer);
        !self.is_strange(peer)
    }

    /// Handles the fingerprint that the accepted peer `by` has for the third node's store. If it matches the store that
    /// the third node has shown here, that store becomes the known one and the third node is returned.
    ///
    /// The previous store confirmed nothing that the two nodes rely on, or `by` would know it too. A leader must not
    /// call this: it may have relied on the previous store in its term, so it resyncs the new one.
    pub fn vouched(&mut self, by: u64, fingerprint: u64) -> Option<u64> {
        let is_older =
            |peer: &u64, shown: &Known| self.known.get(peer).is_some_and(|known| known.joined > shown.joined);
        let fits = |(peer, shown): &(&u64, &Known)| {
            **peer != by && self.is_strange(**peer) && shown.fingerprint() == fingerprint && !is_older(peer, shown)
        };
        let (peer, shown) = self
            .shown
            .iter()
            .find(fits)
            .map(|(peer, shown)| (*peer, shown.clone()))?;
        self.known.insert(peer, shown);
        self.save_if_changed(peer);
        (!self.is_strange(peer)).then_some(peer)
    }

    /// Handles the fingerprint that this node's current leader has for the third node's store. If the third node has
    /// shown that store here, it becomes the known one, even if the known one comes from a later resync. Returns true
    /// if that is a change.
    ///
    /// The leader has every committed entry and counts that store as a member, so it never resyncs it. The later store
    /// was lost before the leader met it, or the leader was restored too. To ignore the third node would protect
    /// nothing, and would prevent every failover.
    pub(in crate::node) fn accept_leaders_store(&mut self, third: u64, fingerprint: u64) -> bool {
        let is_confirmed = |shown: &&Known| self.is_strange(third) && shown.fingerprint() == fingerprint;
        let Some(shown) = self.shown.get(&third).filter(is_confirmed).cloned() else {
            return false;
        };
        self.known.insert(third, shown);
        self.save_if_changed(third);
        true
    }

    /// Adopts the leader's fingerprint of the third node's store if this node has never seen that node. If the third
    /// node's disk is replaced before they meet, this node then notices that it has lost entries that the leader relied
    /// on.
    pub fn told(&mut self, third: u64, fingerprint: u64) {
        if fingerprint != 0 && !self.known.contains_key(&third) {
            let store = format!("{FROM_LEADER}{fingerprint}");
            self.known.insert(third, Known { store, joined: 0 });
            self.save_if_changed(third);
        }
    }

    /// Handles a leader that knows the third node with a different store than the only one that this node has seen. The
    /// leader relies on what the earlier store confirmed, so the new one must not form a quorum with this node. Returns
    /// the third node if it is ignored from now on.
    pub fn disputed(&mut self, leader: u64, fingerprint: u64) -> Option<u64> {
        let differs = |(peer, known): &(&u64, &mut Known)| {
            **peer != leader && known.joined == 0 && known.store != DISPUTED && known.fingerprint() != fingerprint
        };
        if fingerprint == 0 {
            return None;
        }
        let (peer, known) = self.known.iter_mut().find(differs)?;
        known.store = DISPUTED.to_owned();
        let peer = *peer;
        self.save_if_changed(peer);
        Some(peer)
    }

    /// Returns the fingerprint of the saved store id of the node that is neither this one nor `to`, or zero.
    pub fn vouches(&self, to: u64) -> u64 {
        let third = self.known.iter().find(|(peer, _)| **peer != to);
        let met = third.filter(|(peer, known)| self.is_saved(**peer) && !known.store.starts_with(FROM_LEADER));
        met.map_or(0, |(_, known)| known.fingerprint())
    }

    /// Returns the fingerprint of each peer's known store.
    pub fn fingerprints(&self) -> BTreeMap<u64, u64> {
        let fingerprints = self.known.iter().map(|(peer, known)| (*peer, known.fingerprint()));
        fingerprints.collect()
    }

    /// Returns the index at which the last resync of each peer's known store ended.
    pub(in crate::node) fn joined(&self) -> impl Iterator<Item = (u64, u64)> {
        self.known.iter().map(|(peer, known)| (*peer, known.joined))
    }

    /// Starts to save the known stores if they have changed, and records that this peer waits for the new revision.
    fn save_if_changed(&mut self, peer: u64) {
        let text = Self::text(&self.known);
        if let Some(saver) = &mut self.saver
            && text != self.text
        {
            self.revision += 1;
            saver.save(self.revision, &text);
            self.text = text;
            self.first_revision.insert(peer, self.revision);
        }
    }

    /// Returns true if the peer's known store is on stable storage.
    fn is_saved(&self, peer: u64) -> bool {
        let since = self.first_revision.get(&peer).copied().unwrap_or(0);
        self.saver.as_ref().is_none_or(|saver| saver.saved() >= since)
    }

    /// Returns true if the peer's messages may count. Its store id must be saved first. Otherwise, after a crash this
    /// node would again accept the previous store, which confirmed different entries.
    pub fn is_heard(&self, peer: u64) -> bool {
        !self.is_strange(peer) && self.is_saved(peer)
    }

    /// Makes the store that a peer has shown the known one, if it has this fingerprint.
    /// Returns true if that is a change.
    ///
    /// The known store belonged to data that is gone, so the log index of the third node's resync means nothing either.
    pub(super) fn accept_shown_store(&mut self, peer: u64, fingerprint: u64) -> bool {
        let is_sender =
            |shown: &&Known| self.is_strange(peer) && (fingerprint == 0 || shown.fingerprint() == fingerprint);
        let Some(shown) = self.shown.get(&peer).filter(is_sender).cloned() else {
            return false;
        };
        self.discount_both();
        self.known.insert(peer, shown);
        self.save_if_changed(peer);
        true
    }

    pub(in crate::node) fn discount_both(&mut self) {
        for peer in Vec::from_iter(self.known.keys().copied()) {
            self.discount(peer);
        }
    }

    /// Forgets the index at which the known store's resync ended, so that any resynced store may replace it. That is
    /// needed when the store's log indexes mean nothing in this node's log.
    pub(in crate::node) fn discount(&mut self, peer: u64) {
        if let Some(known) = self.known.get_mut(&peer) {
            known.joined = 0;
        }
        self.save_if_changed(peer);
    }

    /// Does what `discount` does for both peers, and waits for the disk. Returns false if the result was not saved.
    #[must_use]
    pub(crate) fn discount_both_and_wait_for_save(mut self) -> bool {
        self.discount_both();
        self.saver.is_none_or(|mut saver| {
            saver.close();
            saver.saved() >= self.revision
        })
    }

    /// Returns true if the peer has shown another store than its known one.
    pub fn is_strange(&self, peer: u64) -> bool {
        let is_other = |shown: &Known| self.known.get(&peer).is_none_or(|known| shown.store != known.store);
        self.shown.get(&peer).is_some_and(is_other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn only_a_later_resync_replaces_a_known_store() {
        let directory = tempfile::tempdir().unwrap();
        let load = || StoreIds::load(directory.path()).unwrap();
        let mut ids = load();
        assert!(ids.accepts(2, "aa", 0));
        assert!(!ids.accepts(2, "bb", 0) && ids.is_strange(2));
        drop(ids);
        let mut ids = load();
        assert!(!ids.accepts(2, "bb", 0));
        assert!(ids.accepts(2, "bb", 70) && !ids.is_strange(2));
        drop(ids);
        let mut ids = load();
        assert!(ids.accepts(2, "bb", 70));
        for (store, joined) in [("aa", 0), ("cc", 69), ("cc", 70)] {
            assert!(!ids.accepts(2, store, joined), "{store} {joined}");
        }
        assert!(ids.accepts(2, "dd", 71));
    }

    #[test]
    fn any_resynced_store_replaces_a_discounted_one_but_a_new_disk_does_not() {
        let directory = tempfile::tempdir().unwrap();
        let load = || StoreIds::load(directory.path()).unwrap();
        std::fs::write(directory.path().join("peers"), "2 aa 70\n3 bb 80\n").unwrap();
        let in_the_way = directory.path().join("peers.new");
        std::fs::create_dir(&in_the_way).unwrap();
        assert!(!load().discount_both_and_wait_for_save());
        std::fs::remove_dir(&in_the_way).unwrap();
        assert!(load().discount_both_and_wait_for_save());
        let mut ids = load();
        assert!(!ids.accepts(2, "new", 0) && !ids.accepts(3, "new", 0));
        assert!(ids.accepts(2, "cc", 9) && ids.accepts(3, "dd", 9));
    }

    #[test]
    fn an_accepted_store_lets_the_leader_vouch_for_any_store_of_the_third_node() {
        let mut ids = StoreIds::default();
        assert!(ids.accepts(2, "aa", 70) && ids.accepts(3, "bb", 80));
        assert!(!ids.accepts(2, "cc", 0) && !ids.accepts(3, "dd", 0));
        assert!(!ids.accept_shown_store(2, fingerprint("aa")), "a delayed message");
        assert!(ids.accept_shown_store(2, fingerprint("cc")) && ids.is_heard(2));
        assert_eq!(ids.vouched(2, fingerprint("dd")), Some(3));
    }

    #[test]
    fn only_the_leader_confirms_a_store_from_an_earlier_resync() {
        let mut ids = StoreIds::default();
        assert!(ids.accepts(2, "leader", 0) && ids.accepts(3, "later", 70));
        assert!(!ids.accepts(3, "earlier", 9));
        assert_eq!(ids.vouched(2, fingerprint("earlier")), None);
        for other in [0, fingerprint("later"), fingerprint("unknown")] {
            assert!(!ids.accept_leaders_store(3, other) && ids.is_strange(3));
        }
        assert!(ids.accept_leaders_store(3, fingerprint("earlier")) && ids.is_heard(3));
        assert!(
            !ids.accept_leaders_store(3, fingerprint("earlier")),
            "it is known already"
        );
        assert!(!ids.accepts(3, "new disk", 0));
        assert!(ids.accepts(3, "resynced", 10));
    }

    #[test]
    fn lines_without_a_resync_index_are_parsed() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("peers"), "2 aa\n").unwrap();
        let mut ids = StoreIds::load(directory.path()).unwrap();
        assert!(ids.accepts(2, "aa", 0) && !ids.accepts(2, "bb", 0));
    }

    fn is_heard_soon(ids: &StoreIds, peer: u64) -> bool {
        (0..1000).any(|_| {
            std::thread::park_timeout(Duration::from_millis(10));
            ids.is_heard(peer)
        })
    }

    #[test]
    fn a_peer_is_ignored_until_its_store_id_is_saved() {
        let directory = tempfile::tempdir().unwrap();
        let mut ids = StoreIds::load(directory.path()).unwrap();
        assert!(ids.accepts(2, "aa", 0) && is_heard_soon(&ids, 2));
        assert_eq!(
            std::fs::read_to_string(directory.path().join("peers")).unwrap(),
            "2 aa 0\n"
        );
        let in_the_way = directory.path().join("peers.new");
        std::fs::create_dir(&in_the_way).unwrap();
        assert!(ids.accepts(2, "aa", 0) && ids.is_heard(2), "nothing new");
        assert!(ids.accepts(3, "cc", 0) && ids.accepts(2, "bb", 7));
        assert!(!ids.is_heard(2) && !ids.is_heard(3));
        std::fs::remove_dir(&in_the_way).unwrap();
        assert!(is_heard_soon(&ids, 2) && ids.is_heard(3));
        assert!(!ids.accepts(2, "dd", 0) && !ids.is_heard(2), "strange");
    }

    #[test]
    fn the_third_node_vouches_for_a_store() {
        let mut ids = StoreIds::default();
        assert_eq!(ids.vouches(3), 0);
        let mut other = StoreIds::default();
        other.accepts(2, "bb", 0);
        assert!(ids.accepts(2, "aa", 0) && ids.accepts(3, "cc", 0));
        assert_eq!(ids.vouched(3, other.vouches(1)), None, "what it has isn't strange");
        assert!(!ids.accepts(2, "bb", 0));
        assert_eq!(ids.vouched(3, 0), None);
        assert_eq!(ids.vouched(3, ids.vouches(3)), None, "for the store that it had");
        assert_eq!(ids.vouched(2, other.vouches(1)), None, "nobody vouches for itself");
        assert!(ids.is_strange(2));
        assert_eq!(ids.vouched(3, other.vouches(1)), Some(2));
        assert!(!ids.is_strange(2) && ids.is_heard(2));
        assert!(!ids.accepts(2, "aa", 0), "the old one is the strange one now");
        assert!(ids.accepts(2, "dd", 9) && !ids.accepts(2, "bb", 0));
        assert_eq!(ids.vouched(3, other.vouches(1)), None, "a copy is later");
    }

    #[test]
    fn a_store_reported_by_the_leader_is_known_too() {
        let directory = tempfile::tempdir().unwrap();
        let load = || StoreIds::load(directory.path()).unwrap();
        let mut ids = load();
        ids.told(2, 0);
        ids.told(2, fingerprint("old"));
        ids.told(2, fingerprint("new"));
        drop(ids);
        let mut ids = load();
        assert_eq!(ids.vouches(3), 0, "hearsay");
        assert!(!ids.accepts(2, "new", 0), "it has forgotten what it confirmed");
        assert!(ids.accepts(2, "old", 0) && !ids.accepts(2, "new", 0));
        ids.told(3, fingerprint("old"));
        assert!(ids.accepts(3, "new", 5), "copied");
    }

    #[test]
    fn a_store_that_the_leader_disputes_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let load = || StoreIds::load(directory.path()).unwrap();
        let mut ids = load();
        assert!(ids.accepts(2, "new", 0) && ids.accepts(3, "cc", 0));
        assert_eq!(ids.disputed(3, 0), None, "it knows of none");
        assert_eq!(ids.disputed(3, fingerprint("new")), None);
        assert_eq!(ids.disputed(3, fingerprint("old")), Some(2));
        assert_eq!(ids.disputed(3, fingerprint("old")), None, "once is enough");
        assert!(ids.is_strange(2) && !ids.is_strange(3) && ids.vouches(3) == 0);
        drop(ids);
        let mut ids = load();
        assert!(!ids.accepts(2, "new", 0));
        assert_eq!(
            ids.vouched(3, fingerprint("new")),
            Some(2),
            "the leader thinks better of it"
        );
        assert_eq!(ids.disputed(3, fingerprint("old")), Some(2));
        assert!(!ids.accepts(2, "new", 0) && ids.accepts(2, "new", 5), "copied");
        assert_eq!(
            ids.disputed(3, fingerprint("old")),
            None,
            "the leader hasn't heard of it yet"
        );
    }
}
