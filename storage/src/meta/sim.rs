//! An in-memory metadata database for tests. A simulated crash reverts it, like RocksDB without a write-ahead log, to
//! the state of the last explicit flush or to any later state, which RocksDB may have flushed automatically.

use super::{Change, Meta};
use crate::error::StoreError;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

type Map = BTreeMap<Bytes, Bytes>;

#[derive(Clone, Default)]
struct State {
    now: Map,
    /// The states to which a crash can revert: that of the last explicit flush, and one for each batch since then.
    flushable: Vec<Map>,
    /// What [`Meta::save_copy`] has stored. The database shares it with the handles of the copy.
    copy: Arc<Mutex<Option<Map>>>,
    /// The keys that cannot be read, and whether a read has met one of them.
    corrupt: Range<Bytes>,
    is_found_corrupt: bool,
}

const CORRUPTION: &str = "checksum mismatch";

impl State {
    fn verify(&mut self, key: &[u8]) -> Result<(), StoreError> {
        if key < &self.corrupt.start[..] || key >= &self.corrupt.end[..] {
            return Ok(());
        }
        self.is_found_corrupt = true;
        Err(StoreError::Meta {
            what: "reading",
            source: CORRUPTION.into(),
        })
    }
}

#[derive(Clone, Default)]
pub struct SimMeta(Arc<Mutex<State>>);

impl SimMeta {
    pub fn new() -> Self {
        let sim = Self::default();
        sim.state().flushable.push(Map::new());
        sim
    }

    fn state(&self) -> parking_lot::MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Returns an independent database with the same contents, including the unflushed ones.
    #[must_use]
    pub fn fork(&self) -> Self {
        let mut state = self.state().clone();
        let copy = state.copy.lock().clone();
        state.copy = Arc::new(Mutex::new(copy));
        Self(Arc::new(Mutex::new(state)))
    }

    /// Makes every read of these keys fail, until the database is reset.
    pub fn corrupt(&self, keys: Range<Bytes>) {
        self.state().corrupt = keys;
    }

    /// Simulates a crash. `pick` chooses how many of the unflushed batches survive.
    pub fn crash(&self, pick: u64) {
        let mut state = self.state();
        let which = (pick % state.flushable.len() as u64) as usize;
        state.now = state.flushable[which].clone();
        state.flushable = vec![state.now.clone()];
    }
}

impl Meta for SimMeta {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let mut state = self.state();
        state.verify(key)?;
        Ok(state.now.get(key).cloned())
    }

    fn scan(&self, prefix: &[u8], from: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), StoreError> {
        let mut state = self.state();
        let mut unreadable = None;
        for (key, value) in state.now.range(Bytes::copy_from_slice(from)..) {
            if !key.starts_with(prefix) {
                break;
            }
            unreadable = state.corrupt.contains(key).then(|| key.clone());
            if unreadable.is_some() || !each(key, value) {
                break;
            }
        }
        unreadable.map_or(Ok(()), |key| state.verify(&key))
    }

    fn count(&self) -> Result<u64, StoreError> {
        Ok(self.state().now.len() as u64)
    }

    fn write(&self, changes: Vec<Change>) -> Result<(), StoreError> {
        let mut state = self.state();
        for change in changes {
            match change {
                Change::Put(key, value) => {
                    state.now.insert(key, value);
                }
                Change::Delete(key) => {
                    state.now.remove(&key);
                }
                Change::DeleteRange(from, to) => {
                    let keys: Vec<Bytes> = state.now.range(from..to).map(|(key, _)| key.clone()).collect();
                    for key in keys {
                        state.now.remove(&key);
                    }
                }
            }
        }
        let now = state.now.clone();
        state.flushable.push(now);
        Ok(())
    }

    fn flush(&self) -> Result<(), StoreError> {
        let mut state = self.state();
        state.flushable = vec![state.now.clone()];
        Ok(())
    }

    fn corruption(&self) -> Option<&str> {
        self.state().is_found_corrupt.then_some(CORRUPTION)
    }

    fn reset(self) -> Result<Self, StoreError> {
        let copy = self.state().copy.clone();
        *self.state() = State {
            flushable: vec![Map::new()],
            copy,
            ..State::default()
        };
        Ok(self)
    }

    fn frozen(&self) -> Option<Self> {
        let frozen = Self::new();
        frozen.state().now = self.state().now.clone();
        Some(frozen)
    }

    fn save_copy(&self) -> Result<(), StoreError> {
        let state = self.state();
        *state.copy.lock() = Some(state.now.clone());
        Ok(())
    }

    fn open_copy(&self) -> Result<Option<Self>, StoreError> {
        let state = self.state();
        let contents = state.copy.lock().clone();
        Ok(contents.map(|now| {
            Self(Arc::new(Mutex::new(State {
                flushable: vec![now.clone()],
                now,
                copy: state.copy.clone(),
                ..State::default()
            })))
        }))
    }

    fn remove_copy(&self) -> Result<(), StoreError> {
        *self.state().copy.lock() = None;
        Ok(())
    }
}
