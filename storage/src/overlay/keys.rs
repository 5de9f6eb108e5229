//! One shard of the overlay's keys: the pending changes, and a bounded cache of values from the metadata database.
//!
//! A *pending* change is sequenced but not yet applied. The header of `overlay` explains who adds and removes them.

use crate::meta::key::{self, Key};
use crate::plan::view::Seen;
use crate::types::LogIndex;
use bytes::Bytes;
use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;

/// The number of keys in one generation of a shard's cache. The cache has two generations.
const GENERATION: usize = 1024;

/// Copies a key or value out of its log entry. A slice would keep the whole entry in memory, with up to 1 MiB of data.
fn detached(part: &Bytes) -> Bytes {
    Bytes::copy_from_slice(part)
}

#[derive(Default)]
pub(super) struct Keys {
    /// The newest sequenced change of each key that is not applied yet, with its index. `None` is a delete.
    pending: BTreeMap<Key, (LogIndex, Option<Bytes>)>,
    /// The two generations of the cache. When `young` is full it replaces `old`, whose keys are dropped.
    young: HashMap<Key, Option<Bytes>>,
    old: HashMap<Key, Option<Bytes>>,
    /// The ticket of each database read in progress. Applying a change to the key removes the ticket, so that a stale
    /// value is not cached.
    filling: HashMap<Key, u64>,
    next_ticket: u64,
}

impl Keys {
    /// Records a pending change, which replaces any earlier one of this key.
    pub(super) fn pend(&mut self, key: &Key, index: LogIndex, value: Option<Bytes>) {
        self.pending.insert(key.clone(), (index, value));
    }

    /// Records that the entries up to `index` are applied, and have left `value` in the database. A pending change of a
    /// later entry stays.
    pub(super) fn settle(&mut self, key: &Key, index: LogIndex, value: Option<&Bytes>) {
        // A database read that is in progress may have seen the old value, so it must not be cached.
        self.filling.remove(key);
        let was_pending = match self.pending.get(key) {
            Some((pending, _)) if *pending <= index => self.pending.remove(key).is_some(),
            Some(_) => true,
            None => false,
        };
        let was_in_old = self.old.remove(key).is_some();
        let was_cached = was_in_old || self.young.contains_key(key);
        // Keys that start with `c` (directory entries for `readdir`) are only read by scans, so they are not cached.
        // Nor is a key that was neither pending nor cached.
        if (was_pending && key.first() != Some(&key::kind::CHILD)) || was_cached {
            match self.young.get_mut(key) {
                Some(known) => *known = value.map(detached),
                None => self.remember(&detached(key), value.map(detached)),
            }
        }
    }

    fn remember(&mut self, key: &Key, value: Option<Bytes>) {
        if self.young.len() >= GENERATION {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(key.clone(), value);
    }

    pub(super) fn forget_pending(&mut self) {
        self.pending.clear();
    }

    pub(super) fn get(&self, key: &[u8]) -> Seen {
        if let Some((_, value)) = self.pending.get(key) {
            return value.clone().map_or(Seen::Absent, Seen::Value);
        }
        match self.young.get(key).or_else(|| self.old.get(key)) {
            Some(value) => value.clone().map_or(Seen::Absent, Seen::Value),
            None => Seen::NotInMemory,
        }
    }

    /// Returns a ticket for a read of the database, or `None` if the key is in memory. A key in the old generation of
    /// the cache moves to the young one.
    pub(super) fn begin_fill(&mut self, key: &Key) -> Option<u64> {
        if self.pending.contains_key(key) || self.young.contains_key(key) {
            return None;
        }
        if let Some(value) = self.old.remove(key) {
            self.remember(key, value);
            return None;
        }
        self.next_ticket += 1;
        self.filling.insert(key.clone(), self.next_ticket);
        Some(self.next_ticket)
    }

    /// Caches the value that was read, if the ticket is still valid.
    pub(super) fn filled(&mut self, key: &Key, ticket: u64, value: Option<Bytes>) {
        if self.filling.get(key) == Some(&ticket) {
            self.filling.remove(key);
            self.remember(key, value);
        }
    }

    pub(super) fn pending_range(&self, prefix: &[u8], from: &[u8]) -> Vec<(Key, Option<Bytes>)> {
        self.pending
            .range::<[u8], _>((Bound::Included(from), Bound::Unbounded))
            .take_while(|(key, _)| key.starts_with(prefix))
            .map(|(key, (_, value))| (key.clone(), value.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_remembered_does_not_hold_the_entry_that_it_came_in() {
        let mut keys = Keys::default();
        for round in 1..4 {
            let entry = Bytes::from(vec![round; 1 << 20]);
            let (key, value) = (Bytes::from_static(b"i 12345678"), entry.slice(16..200));
            keys.pend(&key, LogIndex(round.into()), Some(value.clone()));
            keys.settle(&key, LogIndex(round.into()), Some(&value));
            drop(value);
            assert!(entry.is_unique());
            assert_eq!(keys.get(&key), Seen::Value(entry.slice(16..200)));
        }
        let entry = Bytes::from(vec![b'i'; 1 << 20]);
        keys.pend(&entry.slice(..9), LogIndex(9), None);
        keys.settle(&entry.slice(..9), LogIndex(9), None);
        assert_eq!((keys.get(b"iiiiiiiii"), entry.is_unique()), (Seen::Absent, true));
    }
}
