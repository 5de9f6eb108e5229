//! Keeps recently used data files open, within the process's limit on descriptors.

use super::handle::Handle;
use crate::disk::DiskFile;
use crate::disk::resources::{self, DescriptorCache};
use crate::types::Ino;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;

const SHARDS: u64 = 16;
const FILES_MAX: u64 = 4096;

type Shard<F> = HashMap<Ino, Arc<Handle<F>>>;

pub(super) struct HandleCache<F>([Mutex<Shard<F>>; SHARDS as usize]);

impl<F: DiskFile> HandleCache<F> {
    pub(super) fn new() -> Arc<Self> {
        let cache = Arc::new(Self(Default::default()));
        resources::register(Arc::<Self>::downgrade(&cache));
        cache
    }

    fn shard(&self, number: u64) -> MutexGuard<'_, Shard<F>> {
        self.0[(number % SHARDS) as usize].lock()
    }

    pub(super) fn get(&self, ino: Ino) -> Option<Arc<Handle<F>>> {
        self.shard(ino.0).get(&ino).cloned()
    }

    /// The cache holds at most `descriptor_limit / 8` handles. Each has up to two descriptors, so the cache uses at
    /// most a quarter of the limit.
    pub(super) fn insert(&self, ino: Ino, file: F, descriptor_limit: u64) -> Arc<Handle<F>> {
        let capacity = (descriptor_limit / 8).min(FILES_MAX) / SHARDS;
        let mut shard = self.shard(ino.0);
        while shard.len() as u64 >= capacity
            && let Some(any) = shard.keys().next().copied()
        {
            shard.remove(&any);
        }
        shard.entry(ino).or_insert_with(|| Arc::new(Handle::new(file))).clone()
    }

    pub(super) fn remove(&self, ino: Ino) {
        self.shard(ino.0).remove(&ino);
    }
}

impl<F: DiskFile> DescriptorCache for HandleCache<F> {
    fn clear(&self) {
        (0..SHARDS).for_each(|number| self.shard(number).clear());
    }
}
