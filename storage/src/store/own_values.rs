//! Scans the `m` keys, which hold values of the store as a whole, such as the records about recordings.

use crate::disk::Disk;
use crate::error::StoreError;
use crate::meta::Meta;
use crate::meta::key::Key;
use crate::store::Store;
use bytes::Bytes;
use std::collections::BTreeMap;

impl<D: Disk, M: Meta> Store<D, M> {
    /// Returns the first `limit` keys that begin with `prefix`, starting at `from`, with their values. Sequenced
    /// changes are included. The result is shorter than `limit` only if there are no more keys.
    pub fn own_values(&self, prefix: &[u8], from: &[u8], limit: usize) -> Result<Vec<(Key, Bytes)>, StoreError> {
        // The pending keys are read first, so that a key that is applied between the two reads is seen.
        let pending = self.overlay.pending_range(prefix, from);
        let room = limit + pending.iter().filter(|(_, value)| value.is_none()).count();
        let mut merged = BTreeMap::new();
        self.meta.scan(prefix, from, &mut |key, value| {
            merged.insert(Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value)));
            merged.len() < room
        })?;
        merged.extend(pending);
        let present = merged.into_iter().filter_map(|(key, value)| Some((key, value?)));
        Ok(present.take(limit).collect())
    }
}
