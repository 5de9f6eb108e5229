//! Scans the store's own values, which are the `m` keys.

use crate::disk::Disk;
use crate::error::StoreError;
use crate::meta::Meta;
use crate::meta::key::Key;
use crate::store::Store;
use bytes::Bytes;
use std::collections::BTreeMap;

impl<D: Disk, M: Meta> Store<D, M> {
    /// The first `limit` keys from `from` on that begin with `prefix`, after all that is sequenced. There are fewer only
    /// at the end.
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
