//! RocksDB without its own log: ours is the log, and redo starts at the published checkpoint.

use super::{Change, Meta};
use crate::disk::resources::{descriptor_limit, wait_for_descriptors};
use crate::error::StoreError;
use bytes::Bytes;
use std::fs::Permissions;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Arc;

pub struct Rocks {
    /// The state that a frozen handle shows. It borrows `db`, so it must be declared, and dropped, first.
    as_of: Option<rocksdb::Snapshot<'static>>,
    db: Arc<rocksdb::DB>,
    unlogged: rocksdb::WriteOptions,
}

/// Of blocks, indexes and filters: what memory the metadata takes, however many files there are.
const CACHE: usize = 32 << 20;
const PIECE: usize = 4096;
/// Of what it writes about itself, for whoever looks into a fault of it; two such files are kept.
const LOG: usize = 4 << 20;

fn failed(what: &'static str) -> impl FnOnce(rocksdb::Error) -> StoreError {
    move |source| StoreError::Meta {
        what,
        source: Box::new(source),
    }
}

/// Repeats a failed read once descriptors are free, so that a shortage is not taken for a faulty disk.
fn retried<T>(mut read: impl FnMut() -> Result<T, rocksdb::Error>) -> Result<T, rocksdb::Error> {
    read().or_else(|_| {
        wait_for_descriptors();
        read()
    })
}

impl Rocks {
    /// Opens the store in `folder`, which nobody but its owner can look into, making it if it isn't there.
    pub fn create(folder: &Path) -> Result<Self, StoreError> {
        let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(folder);
        made.map_err(StoreError::disk("making", "meta"))?;
        Self::close_to_others(folder)?;
        Self::open_or(folder, true)
    }

    /// Names say as much as contents.
    pub fn close_to_others(folder: &Path) -> Result<(), StoreError> {
        std::fs::set_permissions(folder, Permissions::from_mode(0o700))
            .map_err(StoreError::disk("restricting access to", "meta"))
    }

    /// Never makes one: where its files are damaged, an empty one in their place would remove what is left of them.
    pub fn open(folder: &Path) -> Result<Self, StoreError> {
        Self::open_or(folder, false)
    }

    fn open_or(folder: &Path, create: bool) -> Result<Self, StoreError> {
        let mut table = rocksdb::BlockBasedOptions::default();
        let cache = rocksdb::Cache::new_lru_cache(CACHE);
        table.set_block_cache(&cache);
        table.set_bloom_filter(10.0, false);
        table.set_cache_index_and_filter_blocks(true);
        // In pieces: an index or a filter in one piece is larger than the cache's share for it from some 100,000 files on, and
        // would be read, checked and unpacked as a whole for each key.
        table.set_index_type(rocksdb::BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
        table.set_metadata_block_size(PIECE);
        table.set_pin_top_level_index_and_filter(true);
        let mut options = rocksdb::Options::default();
        options.create_if_missing(create);
        options.set_atomic_flush(true);
        options.set_block_based_table_factory(&table);
        options.set_compression_type(rocksdb::DBCompressionType::Lz4);
        options.set_write_buffer_size(16 << 20);
        options.set_max_write_buffer_number(3);
        options.set_max_open_files((descriptor_limit() / 8).min(256) as i32);
        options.set_max_background_jobs(2);
        options.set_keep_log_file_num(2);
        // Without it all that it logs until the next start is one file, which grows by some KiB with each checkpoint.
        options.set_max_log_file_size(LOG);
        options.set_paranoid_checks(true);
        let db = rocksdb::DB::open(&options, folder).map_err(|source| StoreError::Unopened {
            path: folder.display().to_string(),
            source: Box::new(source),
        })?;
        let mut unlogged = rocksdb::WriteOptions::default();
        unlogged.disable_wal(true);
        Ok(Self {
            as_of: None,
            db: Arc::new(db),
            unlogged,
        })
    }
}

impl Meta for Rocks {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = retried(|| match &self.as_of {
            None => self.db.get_pinned(key),
            Some(as_of) => as_of.get_pinned(key),
        });
        let value = value.map_err(failed("reading a key of"))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(&self, prefix: &[u8], from: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), StoreError> {
        let mut options = rocksdb::ReadOptions::default();
        // Who goes through everything needs each block once, and would drive out those that requests need.
        options.fill_cache(!prefix.is_empty());
        // Without a bound the iterator would step over all deleted keys that follow the prefix.
        options.set_iterate_range(rocksdb::PrefixRange(prefix));
        if let Some(as_of) = &self.as_of {
            options.set_snapshot(as_of);
        }
        let mut iterator = self.db.raw_iterator_opt(options);
        let mut next = from.to_vec();
        let scanned = retried(|| {
            iterator.seek(&next);
            while let Some((key, value)) = iterator.item() {
                if !key.starts_with(prefix) || !each(key, value) {
                    return Ok(());
                }
                key.clone_into(&mut next);
                next.push(0);
                iterator.next();
            }
            iterator.status()
        });
        scanned.map_err(failed("scanning"))
    }

    fn count(&self) -> Result<u64, StoreError> {
        let told = self.db.property_int_value(rocksdb::properties::ESTIMATE_NUM_KEYS);
        Ok(told.map_err(failed("counting the keys of"))?.unwrap_or(0))
    }

    fn write(&self, changes: Vec<Change>) -> Result<(), StoreError> {
        let mut batch = rocksdb::WriteBatch::default();
        for change in changes {
            match change {
                Change::Put(key, value) => batch.put(key, value),
                Change::Delete(key) => batch.delete(key),
                Change::DeleteRange(from, to) => batch.delete_range(from, to),
            }
        }
        self.db.write_opt(batch, &self.unlogged).map_err(failed("writing to"))
    }

    fn flush(&self) -> Result<(), StoreError> {
        // After a failed flush the database has to be reopened.
        wait_for_descriptors();
        self.db.flush().map_err(failed("flushing"))
    }

    fn frozen(&self) -> Option<Self> {
        // SAFETY: the reference is used only by `as_of`. The same value keeps the database alive, at a fixed address,
        // and drops it after `as_of`.
        let db: &'static rocksdb::DB = unsafe { &*Arc::as_ptr(&self.db) };
        Some(Self {
            as_of: Some(db.snapshot()),
            db: Arc::clone(&self.db),
            unlogged: rocksdb::WriteOptions::default(),
        })
    }
}
