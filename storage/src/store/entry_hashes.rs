//! Keeps a short hash for each log entry, which shows whether two logs are equal up to that entry.
//!
//! The ancestry alone cannot detect a fork if one log ends inside the section in which the two logs diverged. The
//! hashes of entries that a peer has not stored are kept even after the log is trimmed, because that peer's log may end
//! at any of those entries. `EntryHashes::trim` limits their number.

use crate::disk::Disk;
use crate::error::StoreError;
use crate::log::{LogReader, effects};
use crate::meta::{Change, Meta};
use crate::types::LogIndex;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The hashes are stored in pages of `PAGE_ENTRIES`. A page's key is this prefix followed by the page number.
pub const PREFIX: &[u8] = b"z ancestry-hashes ";
const VERSION: u8 = 1;
const PAGE_ENTRIES: u64 = 256;
const READ_BYTES: usize = 1 << 20;

/// A running checksum of the metadata changes since the first put of a key in a section. An empty entry begins each
/// section.
///
/// The checksum restarts at that put, so that a node that has not seen the earlier entries computes the same value. The
/// upper 31 bits are zero while the value is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChainHash(pub u32);

impl ChainHash {
    /// This bit is set from a section's empty entry until its first put.
    const RESTARTS: u32 = 1;

    pub fn is_known(self) -> bool {
        self.0 > Self::RESTARTS
    }

    /// Returns the hash of the next entry, which has this data.
    #[must_use]
    pub fn then(self, data: &[u8]) -> Self {
        if data.is_empty() {
            return Self(self.0 | Self::RESTARTS);
        }
        effects::key_changes(data).fold(self, |hash, change| {
            let (start, flag) = match hash.0 & Self::RESTARTS {
                Self::RESTARTS if change.is_put => (0, 0),
                _ if !hash.is_known() => return hash,
                flag => (hash.0, flag),
            };
            Self((crc32c::crc32c_append(start, change.encoded) & !Self::RESTARTS).max(2) | flag)
        })
    }
}

/// A handle to the hashes of one replica, including those of uncommitted entries. No I/O happens under its lock.
#[derive(Clone, Default)]
pub struct EntryHashes(Arc<Mutex<Pages>>);

#[derive(Default)]
struct Pages {
    kept: BTreeMap<u64, Vec<ChainHash>>,
    /// The numbers of the pages that the next `save` deletes from the metadata database.
    dropped: Vec<u64>,
}

impl Pages {
    fn get(&self, index: u64) -> ChainHash {
        let page = self.kept.get(&(index / PAGE_ENTRIES));
        page.and_then(|page| page.get(slot(index)).copied()).unwrap_or_default()
    }

    /// Drops the hashes from `index` on, and returns the page to which the hash of `index` can be appended.
    fn cut_at(&mut self, index: u64) -> &mut Vec<ChainHash> {
        self.drop_pages(index / PAGE_ENTRIES + 1..u64::MAX);
        let page = self.kept.entry(index / PAGE_ENTRIES).or_default();
        page.resize(slot(index), ChainHash::default());
        page
    }

    fn drop_pages(&mut self, numbers: Range<u64>) {
        while let Some((&number, _)) = self.kept.range(numbers.start..).next()
            && number < numbers.end
        {
            self.kept.remove(&number);
            self.dropped.push(number);
        }
    }
}

impl EntryHashes {
    pub fn get(&self, index: LogIndex) -> ChainHash {
        self.0.lock().get(index.0)
    }

    /// Adds the hash of a log entry, which replaces any entries from its index on.
    pub fn append(&self, index: LogIndex, data: &[u8]) {
        let mut pages = self.0.lock();
        let hash = pages.get(index.0.saturating_sub(1)).then(data);
        pages.cut_at(index.0).push(hash);
    }

    /// Drops the pages that are no longer needed. It keeps the hashes from `log_start` on, and the oldest `count`
    /// hashes from `stored_by_peers` on.
    pub fn trim(&self, log_start: LogIndex, stored_by_peers: LogIndex, count: u64) {
        let mut pages = self.0.lock();
        pages.drop_pages(0..log_start.min(stored_by_peers).0 / PAGE_ENTRIES);
        if let Some(&oldest) = pages.kept.keys().next() {
            pages.drop_pages(oldest + 1 + count.div_ceil(PAGE_ENTRIES)..log_start.0 / PAGE_ENTRIES);
        }
    }

    /// Reads the stored hashes up to the checkpoint, and computes the later ones from the log.
    pub(crate) fn load<D: Disk>(
        &self,
        meta: &impl Meta,
        log: &LogReader<D>,
        checkpoint: LogIndex,
    ) -> Result<(), StoreError> {
        self.load_stored(meta)?;
        let mut next = checkpoint.next();
        self.0.lock().cut_at(next.0);
        while next <= log.last_index() {
            let entries = log.read_outlines(next, log.last_index().next(), READ_BYTES)?;
            let Some(last) = entries.last() else { break };
            next = last.index.next();
            entries.iter().for_each(|entry| self.append(entry.index, &entry.data));
        }
        Ok(())
    }

    /// Reads the stored hashes. A page whose version this release does not know is skipped, so its hashes are unknown.
    pub(crate) fn load_stored(&self, meta: &impl Meta) -> Result<(), StoreError> {
        let mut pages = Pages::default();
        meta.scan(PREFIX, PREFIX, &mut |key, value| {
            if let (Some(number), [VERSION, hashes @ ..]) = (key.last_chunk(), value) {
                let decode = |bytes: &[u8; 4]| ChainHash(u32::from_le_bytes(*bytes));
                let page = hashes.as_chunks().0.iter().map(decode).collect();
                pages.kept.insert(u64::from_be_bytes(*number), page);
            }
            true
        })?;
        *self.0.lock() = pages;
        Ok(())
    }

    /// Stores the hashes after `checkpoint` and up to `committed`. The caller must flush the metadata database.
    pub(crate) fn save(&self, meta: &impl Meta, checkpoint: LogIndex, committed: LogIndex) -> Result<(), StoreError> {
        let dropped = std::mem::take(&mut self.0.lock().dropped);
        let mut changes = Vec::from_iter(dropped.into_iter().map(|number| Change::Delete(key(number))));
        for number in checkpoint.next().0 / PAGE_ENTRIES..=committed.0 / PAGE_ENTRIES {
            // The lock is released after each page, because the node's event loop needs it for every new entry.
            let page = self.0.lock().kept.get(&number).cloned();
            let Some(page) = page else { continue };
            let hashes = page.iter().zip(number * PAGE_ENTRIES..=committed.0);
            let bytes = hashes.flat_map(|(hash, _)| hash.0.to_le_bytes());
            changes.push(Change::Put(key(number), [VERSION].into_iter().chain(bytes).collect()));
        }
        if changes.is_empty() {
            Ok(())
        } else {
            meta.write(changes)
        }
    }

    /// Deletes the stored hashes, because they may describe another log.
    pub(crate) fn delete_stored(meta: &impl Meta) -> Result<(), StoreError> {
        let mut changes = Vec::new();
        meta.scan(PREFIX, PREFIX, &mut |key, _| {
            changes.push(Change::Delete(Bytes::copy_from_slice(key)));
            true
        })?;
        if changes.is_empty() {
            Ok(())
        } else {
            meta.write(changes)
        }
    }
}

fn key(page: u64) -> Bytes {
    [PREFIX, &page.to_be_bytes()].concat().into()
}

fn slot(index: u64) -> usize {
    (index % PAGE_ENTRIES) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::effects::{Effect, Entry};
    use crate::meta::sim::SimMeta;
    use crate::types::Term;
    use proptest::prelude::*;

    /// The value 0 stands for an empty entry, and 1 for a delete.
    fn data(value: u8) -> Bytes {
        let (term, key) = (Term(1), Bytes::from_static(b"k"));
        let effects = match (value, Bytes::from(vec![value])) {
            (0, _) => return Bytes::new(),
            (1, _) => vec![Effect::Delete { key }],
            (_, value) => vec![Effect::Put { key, value }],
        };
        Entry { term, effects }.encode()
    }

    fn hash_of(values: &[u8]) -> ChainHash {
        (values.iter()).fold(ChainHash::default(), |hash, value| hash.then(&data(*value)))
    }

    #[test]
    fn a_difference_shows_until_the_first_change_of_the_next_section() {
        for rest in [&[][..], &[9], &[9, 1], &[0], &[9, 0, 1, 0]] {
            let [one, other] = [3, 4].map(|value| hash_of(&[&[0, 2, value], rest].concat()));
            assert!(one.is_known() && other.is_known() && one != other, "{rest:?}");
        }
    }

    #[test]
    fn a_delete_counts() {
        assert_ne!(hash_of(&[0, 2, 1]), hash_of(&[0, 2]));
        assert_ne!(hash_of(&[0, 2, 0, 1]), hash_of(&[0, 2, 0]));
    }

    #[test]
    fn a_page_keeps_its_encoding() {
        let (hashes, meta) = (EntryHashes::default(), SimMeta::new());
        for (index, value) in (256..).zip([0, 7, 8]) {
            hashes.append(LogIndex(index), &data(value));
        }
        hashes.save(&meta, LogIndex(255), LogIndex(257)).unwrap();
        let hash = crc32c::crc32c(b"\x01\x01\0\0\0k\x01\0\0\0\x07") & !1;
        let stored = meta.get(b"z ancestry-hashes \0\0\0\0\0\0\0\x01").unwrap().unwrap();
        assert_eq!(stored, [&[1, 1, 0, 0, 0], &hash.to_le_bytes()[..]].concat());
    }

    #[test]
    fn the_hashes_that_an_absent_peer_may_have_outlast_the_log_and_restarts() {
        let (hashes, meta) = (EntryHashes::default(), SimMeta::new());
        for index in 1..=20_000_u64 {
            hashes.append(LogIndex(index), &data(index as u8));
            if index.is_multiple_of(1000) {
                // After a restart the node does not know what the peer has.
                let stored = LogIndex(if index < 9000 { index.min(3000) } else { 0 });
                hashes.trim(LogIndex(index - 1000), stored, 2000);
                hashes.save(&meta, LogIndex(index - 1000), LogIndex(index)).unwrap();
                hashes.load_stored(&meta).unwrap();
            }
        }
        let is_known = |index| hashes.get(LogIndex(index)).is_known();
        assert!((3000..=5000).chain(19_000..=20_000).all(is_known));
        assert!(!(0..2500).chain(5500..18_500).any(is_known));
        hashes.trim(LogIndex(19_000), LogIndex(20_000), 2000);
        assert!(!(0..18_500).any(is_known) && is_known(19_000));
    }

    proptest! {
        #[test]
        fn a_known_hash_does_not_depend_on_where_a_node_began(log in prop::collection::vec(0_u8..5, 20), start in 0_usize..20) {
            let late = hash_of(&log[start..]);
            prop_assert!(!late.is_known() || late == hash_of(&log));
        }
    }
}
