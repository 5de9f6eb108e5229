//! The overlay holds the *pending* changes, which are sequenced but not yet applied, and a cache of recently used
//! metadata keys. The planner sees only the overlay. Reads combine it with the state on disk.
//!
//! Only the sequencer adds pending changes, the apply thread removes them once they are applied, and readers copy them
//! out. Sharding keeps contention low: a lock is held for one key or one file's extents, and never during I/O. Dropping
//! the pending changes (`forget_pending`) undoes everything uncommitted, because none of it has been applied.

mod cuts;
mod extents;
mod keys;

use crate::log::effects::Effect;
use crate::meta::key::{self, Key};
use crate::plan::view::Seen;
use crate::types::{Ino, LogIndex};
use bytes::Bytes;
use cuts::Cuts;
pub(crate) use extents::Extents;
pub use extents::Piece;
use keys::Keys;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};

const SHARDS: usize = 64;

/// A deliberately high estimate of the memory that one pending effect needs besides its key and data, in bytes.
const KEY_COST: u64 = 160;

pub struct Overlay {
    keys: Vec<RwLock<Keys>>,
    files: Vec<RwLock<HashMap<Ino, Extents>>>,
    cuts: Cuts,
    pending_bytes: AtomicU64,
    /// The first index that this node sequenced in its current period as leader. Earlier entries were never pending
    /// here.
    first_sequenced: AtomicU64,
}

impl Default for Overlay {
    fn default() -> Self {
        Self {
            keys: (0..SHARDS).map(|_| RwLock::default()).collect(),
            files: (0..SHARDS).map(|_| RwLock::default()).collect(),
            cuts: Cuts::default(),
            pending_bytes: AtomicU64::new(0),
            first_sequenced: AtomicU64::new(u64::MAX),
        }
    }
}

fn shard(ino: Ino) -> usize {
    // Consecutive inode numbers go to different shards.
    (ino.0 % SHARDS as u64) as usize
}

fn cost(effect: &Effect) -> u64 {
    match effect {
        Effect::Put { key, value } => KEY_COST + (key.len() + value.len()) as u64,
        Effect::Write { data, .. } => KEY_COST + data.len() as u64,
        _ => KEY_COST,
    }
}

/// The changes that one applied batch has made to the store.
#[derive(Default)]
pub struct Settled {
    /// Each changed key with its new value, or `None` if it was deleted.
    pub keys: BTreeMap<Key, Option<Bytes>>,
    pub files: BTreeSet<Ino>,
    /// The amount that each entry added to `pending_bytes`, if it was pending on this node.
    costs: Vec<(LogIndex, u64)>,
}

impl Settled {
    /// Counts the memory that an applied effect used while it was pending.
    pub fn count(&mut self, index: LogIndex, effect: &Effect) {
        match self.costs.last_mut() {
            Some((last, sum)) if *last == index => *sum += cost(effect),
            _ => self.costs.push((index, cost(effect))),
        }
    }
}

impl Overlay {
    fn keys(&self, key: &[u8]) -> RwLockReadGuard<'_, Keys> {
        self.keys[key::owner(key).map_or(0, shard)].read()
    }
    fn keys_mut(&self, key: &[u8]) -> RwLockWriteGuard<'_, Keys> {
        self.keys[key::owner(key).map_or(0, shard)].write()
    }
    fn file_mut(&self, ino: Ino) -> RwLockWriteGuard<'_, HashMap<Ino, Extents>> {
        self.files[shard(ino)].write()
    }

    /// Returns the memory, in bytes, that the pending changes use.
    pub fn pending_bytes(&self) -> u64 {
        self.pending_bytes.load(Ordering::Relaxed)
    }

    /// Makes an entry's effects visible to readers.
    ///
    /// When a file grows, the data appears before the new size. When it is truncated, the new size appears before the
    /// data is removed. A reader therefore finds the data for the size that it sees, unless a truncation happens
    /// between its two steps. It then reads again (see `Cuts`).
    pub fn sequence(&self, index: LogIndex, effects: &[Effect]) {
        self.first_sequenced.fetch_min(index.0, Ordering::AcqRel);
        let cost: u64 = effects.iter().map(cost).sum();
        self.pending_bytes.fetch_add(cost, Ordering::Relaxed);
        let truncated = effects.iter().find_map(|effect| match effect {
            Effect::Truncate { ino, .. } => Some(*ino),
            _ => None,
        });
        if let Some(ino) = truncated {
            self.sequence_keys(index, effects);
            self.cuts.count(ino);
            self.sequence_data(index, effects);
        } else {
            self.sequence_data(index, effects);
            self.sequence_keys(index, effects);
        }
    }

    fn sequence_keys(&self, index: LogIndex, effects: &[Effect]) {
        for effect in effects {
            match effect {
                Effect::Put { key, value } => self.keys_mut(key).pend(key, index, Some(value.clone())),
                Effect::Delete { key } => self.keys_mut(key).pend(key, index, None),
                _ => {}
            }
        }
    }

    fn sequence_data(&self, index: LogIndex, effects: &[Effect]) {
        for effect in effects {
            match effect {
                Effect::Write { ino, offset, data } => {
                    self.extents(*ino, |file| {
                        file.put(index, *offset, *offset + data.len() as u64, Some(data.clone()));
                    });
                }
                Effect::Truncate { ino, size } => self.extents(*ino, |file| file.put(index, *size, u64::MAX, None)),
                Effect::Zero { ino, offset, len } => {
                    self.extents(*ino, |file| file.put(index, *offset, offset.saturating_add(*len), None));
                }
                Effect::Put { .. } | Effect::Delete { .. } | Effect::Purge { .. } | Effect::Check { .. } => {}
            }
        }
    }

    fn extents(&self, ino: Ino, change: impl FnOnce(&mut Extents)) {
        change(self.file_mut(ino).entry(ino).or_default());
    }

    /// Drops the pending changes of the entries up to `last`, which are now applied. Changes of later entries stay.
    /// Call it only after the changes are in the store, so that a reader always finds them in one of the two places.
    pub fn applied(&self, last: LogIndex, settled: &Settled) {
        // Only the entries that this node has sequenced were added to `pending_bytes`.
        let first_sequenced = self.first_sequenced.load(Ordering::Acquire);
        let were_pending = settled.costs.iter().filter(|(index, _)| index.0 >= first_sequenced);
        self.release(were_pending.map(|(_, cost)| cost).sum());
        for (key, value) in &settled.keys {
            self.keys_mut(key).settle(key, last, value.as_ref());
        }
        for ino in &settled.files {
            let mut shard = self.file_mut(*ino);
            if let Some(file) = shard.get_mut(ino) {
                file.settle(last);
                if file.is_empty() {
                    shard.remove(ino);
                }
            }
        }
    }

    fn release(&self, bytes: u64) {
        // The subtraction saturates, because another thread may have reset the counter in `forget_pending`.
        let _ = self
            .pending_bytes
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |now| {
                Some(now.saturating_sub(bytes))
            });
    }

    /// Drops all pending changes. Call it when this node loses the leadership: the next leader decides which of them
    /// are committed.
    pub fn forget_pending(&self) {
        for keys in &self.keys {
            keys.write().forget_pending();
        }
        for files in &self.files {
            files.write().clear();
        }
        self.first_sequenced.store(u64::MAX, Ordering::Release);
        self.pending_bytes.store(0, Ordering::Relaxed);
    }

    pub fn get(&self, key: &[u8]) -> Seen {
        self.keys(key).get(key)
    }

    /// Announces a read of this key from the metadata database, and returns a ticket. Passing the ticket to `filled`
    /// caches the value, unless the key has changed in the meantime. Returns `None` if the key is already in memory.
    pub fn begin_fill(&self, key: &Key) -> Option<u64> {
        self.keys_mut(key).begin_fill(key)
    }

    /// Completes the read that `begin_fill` has announced.
    pub fn filled(&self, key: &Key, ticket: u64, value: Option<Bytes>) {
        self.keys_mut(key).filled(key, ticket, value);
    }

    /// Returns the pending changes to the keys with this prefix, in order, from `from` on. A value of `None` is a
    /// delete.
    pub fn pending_range(&self, prefix: &[u8], from: &[u8]) -> Vec<(Key, Option<Bytes>)> {
        // The keys of one inode are in one shard, and so are the store's own values.
        if key::owner(prefix).is_some() || prefix.first() == Some(&key::kind::STORE_VALUE) {
            return self.keys(prefix).pending_range(prefix, from);
        }
        let mut changes = Vec::new();
        for shard in &self.keys {
            let keys = shard.read();
            changes.extend(keys.pending_range(prefix, from));
        }
        changes.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        changes
    }

    /// Returns the truncation count for a file. If it is the same before and after a read of the file's size and data,
    /// the file was certainly not truncated meanwhile.
    pub fn cuts(&self, ino: Ino) -> u64 {
        self.cuts.so_far(ino)
    }

    /// Returns the number of pending data bytes of a file.
    pub fn pending_len(&self, ino: Ino) -> u64 {
        let files = self.files[shard(ino)].read();
        files.get(&ino).map_or(0, Extents::len)
    }

    /// Returns the pending ranges of a file between two offsets, sorted by offset and without overlaps.
    pub fn pieces(&self, ino: Ino, from: u64, to: u64) -> Vec<Piece> {
        let files = self.files[shard(ino)].read();
        files.get(&ino).map(|file| file.pieces(from, to)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_without_an_inode_finds_the_pending_keys_of_all_inodes() {
        let overlay = Overlay::default();
        let keys: Vec<Key> = (1..200).map(|number| key::inode(Ino(number))).collect();
        for (index, key) in (1..).zip(&keys) {
            let put = Effect::Put {
                key: key.clone(),
                value: Bytes::new(),
            };
            overlay.sequence(LogIndex(index), &[put]);
        }
        let pending = overlay.pending_range(key::INODES, &keys[10]);
        let found: Vec<Key> = pending.into_iter().map(|(key, _)| key).collect();
        assert_eq!(found, keys[10..]);
    }
}
