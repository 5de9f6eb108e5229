//! A copy-on-write layer over a metadata database. It only reads that database, and keeps all changes in memory.

use crate::error::StoreError;
use crate::meta::{Change, Meta};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Bound;
use std::sync::Arc;

/// The new value of each changed key, or `None` if it was deleted.
type Changes = BTreeMap<Bytes, Option<Bytes>>;

pub struct CowMeta<M> {
    base: Arc<M>,
    changes: Mutex<Changes>,
    /// The database shares this with the handles of its copy.
    copy: Arc<Mutex<SavedCopy<M>>>,
}

/// What `Meta::open_copy` finds.
enum SavedCopy<M> {
    /// The copy of the database below, if it has one.
    OfBase,
    Saved(Arc<M>, Changes),
    Removed,
}

impl<M: Meta> CowMeta<M> {
    pub fn new(base: M) -> Self {
        Self {
            base: Arc::new(base),
            changes: Mutex::default(),
            copy: Arc::new(Mutex::new(SavedCopy::OfBase)),
        }
    }

    /// Returns the first change from `start` on, if its key begins with `prefix`.
    fn next_change(&self, prefix: &[u8], start: Bound<&[u8]>) -> Option<(Bytes, Option<Bytes>)> {
        let changes = self.changes.lock();
        let (key, value) = changes.range::<[u8], _>((start, Bound::Unbounded)).next()?;
        key.starts_with(prefix).then(|| (key.clone(), value.clone()))
    }

    fn delete_range(&self, from: &[u8], to: &[u8]) -> Result<(), StoreError> {
        let mut deleted = Vec::new();
        self.scan(b"", from, &mut |key, _| {
            if key < to {
                deleted.push((Bytes::copy_from_slice(key), None));
            }
            key < to
        })?;
        self.changes.lock().extend(deleted);
        Ok(())
    }
}

impl<M: Meta> Meta for CowMeta<M> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let changed = self.changes.lock().get(key).cloned();
        changed.map_or_else(|| self.base.get(key), Ok)
    }

    fn scan(&self, prefix: &[u8], from: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), StoreError> {
        // Merge the two ordered sequences. No lock is held while `each` runs, because it may read other keys.
        let mut change = self.next_change(prefix, Bound::Included(from.max(prefix)));
        let mut wants_more = true;
        self.base.scan(prefix, from, &mut |key, value| {
            while let Some((changed, new)) = change.take_if(|(changed, _)| changed[..] <= *key) {
                change = self.next_change(prefix, Bound::Excluded(&changed[..]));
                wants_more = new.is_none_or(|new| each(&changed, &new));
                if !wants_more || changed == key {
                    return wants_more;
                }
            }
            wants_more = each(key, value);
            wants_more
        })?;
        while wants_more && let Some((changed, new)) = change {
            change = self.next_change(prefix, Bound::Excluded(&changed[..]));
            wants_more = new.is_none_or(|new| each(&changed, &new));
        }
        Ok(())
    }

    fn count(&self) -> Result<u64, StoreError> {
        self.base.count()
    }

    /// The changes are not atomic here. Only one thread uses such a store, and a crash loses all of them.
    fn write(&self, changes: Vec<Change>) -> Result<(), StoreError> {
        for change in changes {
            match change {
                Change::Put(key, value) => drop(self.changes.lock().insert(key, Some(value))),
                Change::Delete(key) => drop(self.changes.lock().insert(key, None)),
                Change::DeleteRange(from, to) => self.delete_range(&from, &to)?,
            }
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn corruption(&self) -> Option<&str> {
        self.base.corruption()
    }

    /// Only a resync replaces a database, and none runs on this layer.
    fn reset(self) -> Result<Self, StoreError> {
        Err(StoreError::disk("emptying", "meta")(ErrorKind::Unsupported.into()))
    }

    fn save_copy(&self) -> Result<(), StoreError> {
        *self.copy.lock() = SavedCopy::Saved(self.base.clone(), self.changes.lock().clone());
        Ok(())
    }

    fn open_copy(&self) -> Result<Option<Self>, StoreError> {
        let found = match &*self.copy.lock() {
            SavedCopy::OfBase => self.base.open_copy()?.map(|base| (Arc::new(base), Changes::new())),
            SavedCopy::Saved(base, changes) => Some((base.clone(), changes.clone())),
            SavedCopy::Removed => None,
        };
        Ok(found.map(|(base, changes)| Self {
            base,
            changes: Mutex::new(changes),
            copy: self.copy.clone(),
        }))
    }

    fn remove_copy(&self) -> Result<(), StoreError> {
        *self.copy.lock() = SavedCopy::Removed;
        Ok(())
    }
}
