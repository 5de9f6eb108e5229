//! The interface to the metadata database: ordered keys and values, written in atomic batches that are durable only
//! after a flush. `rocks` implements it with RocksDB. `sim` implements it in memory for tests, and can simulate a
//! crash.

use crate::error::StoreError;
use crate::types::LogIndex;
use bytes::Bytes;

pub mod class;
mod corruption;
pub mod digest;
pub mod key;
pub mod record;
pub mod recordings;
pub mod rocks;
pub mod sim;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Put(Bytes, Bytes),
    Delete(Bytes),
    /// Deletes all keys from the first key (inclusive) to the second (exclusive).
    DeleteRange(Bytes, Bytes),
}

pub trait Meta: Send + Sync + 'static {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;
    /// Calls `each` in order for the keys that begin with `prefix`, from `from` (inclusive) on, until it returns false.
    fn scan(&self, prefix: &[u8], from: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), StoreError>;
    /// Returns an estimate of the number of keys.
    fn count(&self) -> Result<u64, StoreError>;
    /// Writes the changes atomically, in memory. They are durable after the next `flush`, and possibly earlier.
    fn write(&self, changes: Vec<Change>) -> Result<(), StoreError>;
    /// Makes all earlier writes durable.
    fn flush(&self) -> Result<(), StoreError>;
    /// Returns the error that has shown this database to be corrupt. That outlasts a restart, until `reset`.
    fn corruption(&self) -> Option<&str>;
    /// Records corruption that the database cannot find itself, for the next start.
    fn note_corruption(&self, _why: &str) {}
    /// Replaces the database with an empty one. The copy that `save_copy` has made stays.
    fn reset(self) -> Result<Self, StoreError>
    where
        Self: Sized;
    /// Returns a read-only handle that keeps showing the current state, or `None` if that is not supported.
    fn frozen(&self) -> Option<Self>
    where
        Self: Sized,
    {
        None
    }
    /// Stores a copy of the current state next to the database, which must have none yet. A crash leaves the whole copy
    /// or none.
    fn save_copy(&self) -> Result<(), StoreError>;
    /// Returns a read-only handle to that copy, if there is one.
    fn open_copy(&self) -> Result<Option<Self>, StoreError>
    where
        Self: Sized;
    /// Removes that copy, if there is one. This works through the database's handle and through the copy's.
    fn remove_copy(&self) -> Result<(), StoreError>;
}

/// The index of the last entry that the metadata database holds. It may be ahead of the checkpoint.
pub(crate) fn stored_index(meta: &impl Meta) -> Result<LogIndex, StoreError> {
    let value = meta.get(key::APPLIED)?;
    let bytes = value.and_then(|value| value.as_ref().try_into().ok());
    Ok(LogIndex(bytes.map_or(0, u64::from_le_bytes)))
}
