//! The metadata database on RocksDB. Its write-ahead log is disabled, because after a crash Holdfast replays its own
//! log from the published checkpoint.

use super::corruption::Corruption;
use super::{Change, Meta};
use crate::disk::resources::{descriptor_limit, wait_for_descriptors};
use crate::error::StoreError;
use bytes::Bytes;
use std::fs::Permissions;
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub struct Rocks {
    /// The state that a frozen handle shows. It borrows `db`, so it must be declared, and dropped, first.
    as_of: Option<rocksdb::Snapshot<'static>>,
    db: Arc<rocksdb::DB>,
    unlogged: rocksdb::WriteOptions,
    /// The directory of the copy that [`Meta::save_copy`] makes.
    copy: PathBuf,
    corruption: Arc<Corruption>,
}

/// The size of the cache for data blocks, indexes and filters. It bounds their memory, however many files there are.
const CACHE: usize = 32 << 20;
const PIECE: usize = 4096;
/// The size limit of RocksDB's diagnostic log file. Two such files are kept.
const LOG: usize = 4 << 20;
/// The name of the copy's directory, inside the database's own.
const COPY: &str = "kept";

/// Repeats a failed read once file descriptors are free, so that a shortage of them is not mistaken for a faulty disk.
fn retried<T>(mut read: impl FnMut() -> Result<T, rocksdb::Error>) -> Result<T, rocksdb::Error> {
    read().or_else(|_| {
        wait_for_descriptors();
        read()
    })
}

impl Rocks {
    /// Opens the database in `directory`, and creates it if it does not exist. Only the owner can access the directory.
    pub fn create(directory: &Path) -> Result<Self, StoreError> {
        let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory);
        made.map_err(StoreError::disk("making", "meta"))?;
        Self::close_to_others(directory)?;
        let create = true;
        Self::open_or(directory, create)
    }

    /// Works like `create`, but replaces a corrupt database that cannot be opened with an empty one. That one still
    /// counts as corrupt, so only a resync may use it.
    pub fn create_for_resync(directory: &Path) -> Result<Self, StoreError> {
        match Self::create(directory) {
            Err(_) if Self::corruption_in(directory).is_some() => {
                Corruption::remove_database(directory)?;
                Self::create(directory)
            }
            opened => opened,
        }
    }

    /// Returns `Meta::corruption` of a database that is not open.
    pub fn corruption_in(directory: &Path) -> Option<String> {
        Corruption::load(directory).why().map(str::to_owned)
    }

    /// Restricts the directory to its owner, because the file names in the database are as sensitive as file contents.
    pub fn close_to_others(directory: &Path) -> Result<(), StoreError> {
        std::fs::set_permissions(directory, Permissions::from_mode(0o700))
            .map_err(StoreError::disk("restricting access to", "meta"))
    }

    /// Opens an existing database. It never creates one, because creating an empty database over a damaged one would
    /// delete the remaining files.
    pub fn open(directory: &Path) -> Result<Self, StoreError> {
        let create = false;
        Self::open_or(directory, create)
    }

    /// Opens an existing database without changing any of its files. Every write fails.
    pub fn open_read_only(directory: &Path) -> Result<Self, StoreError> {
        let corruption = Arc::new(Corruption::load_read_only(directory));
        Self::read_only(directory, directory.join(COPY)).map(|rocks| Self { corruption, ..rocks })
    }

    fn read_only(directory: &Path, copy: PathBuf) -> Result<Self, StoreError> {
        let error_if_log_file_exists = false;
        let opened = rocksdb::DB::open_for_read_only(&Self::options(), directory, error_if_log_file_exists);
        Self::new(opened, directory, copy)
    }

    fn open_or(directory: &Path, create: bool) -> Result<Self, StoreError> {
        let mut options = Self::options();
        options.create_if_missing(create);
        let corruption = Arc::new(Corruption::load(directory));
        let opened = rocksdb::DB::open(&options, directory).inspect_err(|error| match create {
            true => corruption.note(error),
            false => corruption.note_unopened(error),
        });
        Self::new(opened, directory, directory.join(COPY)).map(|rocks| Self { corruption, ..rocks })
    }

    /// Returns a function that turns an error of RocksDB into the store's, and records corruption.
    fn failed(&self, what: &'static str) -> impl FnOnce(rocksdb::Error) -> StoreError {
        move |source| {
            self.corruption.note(&source);
            let source = Box::new(source);
            StoreError::Meta { what, source }
        }
    }

    fn options() -> rocksdb::Options {
        let mut table = rocksdb::BlockBasedOptions::default();
        let cache = rocksdb::Cache::new_lru_cache(CACHE);
        table.set_block_cache(&cache);
        let bits_per_key = 10.0;
        let block_based = false;
        table.set_bloom_filter(bits_per_key, block_based);
        table.set_cache_index_and_filter_blocks(true);
        // Partition the indexes and filters. From about 100,000 files on, a single index or filter is larger than its
        // share of the cache. It would then be read, verified and decompressed in full for each key.
        table.set_index_type(rocksdb::BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
        table.set_metadata_block_size(PIECE);
        table.set_pin_top_level_index_and_filter(true);
        let mut options = rocksdb::Options::default();
        options.set_atomic_flush(true);
        options.set_block_based_table_factory(&table);
        options.set_compression_type(rocksdb::DBCompressionType::Lz4);
        options.set_write_buffer_size(16 << 20);
        options.set_max_write_buffer_number(3);
        options.set_max_open_files((descriptor_limit() / 8).min(256) as i32);
        options.set_max_background_jobs(2);
        options.set_keep_log_file_num(2);
        // Without a limit, the diagnostic log is one file until the next start, and grows by a few KiB per checkpoint.
        options.set_max_log_file_size(LOG);
        options.set_paranoid_checks(true);
        options
    }

    fn new(opened: Result<rocksdb::DB, rocksdb::Error>, directory: &Path, copy: PathBuf) -> Result<Self, StoreError> {
        let db = opened.map_err(|source| StoreError::Unopened {
            path: directory.display().to_string(),
            source: Box::new(source),
        })?;
        let mut unlogged = rocksdb::WriteOptions::default();
        unlogged.disable_wal(true);
        Ok(Self {
            as_of: None,
            db: Arc::new(db),
            unlogged,
            copy,
            corruption: Arc::default(),
        })
    }
}

impl Meta for Rocks {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = retried(|| match &self.as_of {
            None => self.db.get_pinned(key),
            Some(as_of) => as_of.get_pinned(key),
        });
        let value = value.map_err(self.failed("reading a key of"))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(&self, prefix: &[u8], from: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), StoreError> {
        let mut options = rocksdb::ReadOptions::default();
        // A scan of all keys needs each block only once, and must not evict the blocks that requests need.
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
        scanned.map_err(self.failed("scanning"))
    }

    fn count(&self) -> Result<u64, StoreError> {
        let told = self.db.property_int_value(rocksdb::properties::ESTIMATE_NUM_KEYS);
        Ok(told.map_err(self.failed("counting the keys of"))?.unwrap_or(0))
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
        self.db
            .write_opt(batch, &self.unlogged)
            .map_err(self.failed("writing to"))
    }

    fn flush(&self) -> Result<(), StoreError> {
        // Avoid failing for lack of file descriptors, because the database must be reopened after a failed flush.
        wait_for_descriptors();
        self.db.flush().map_err(self.failed("flushing"))
    }

    fn corruption(&self) -> Option<&str> {
        self.corruption.why()
    }

    fn note_corruption(&self, why: &str) {
        self.corruption.record(why);
    }

    fn reset(self) -> Result<Self, StoreError> {
        let directory = self.db.path().to_owned();
        drop(self);
        // The record goes last, so that a crash never leaves a part of the old database without it.
        Corruption::remove_database(&directory)?;
        Corruption::remove_record(&directory)?;
        Self::create(&directory)
    }

    fn frozen(&self) -> Option<Self> {
        // SAFETY: only `as_of` uses this reference. The `Rocks` that holds `as_of` also holds an `Arc` of the database,
        // which keeps it alive at a fixed address and is dropped after `as_of`.
        let db: &'static rocksdb::DB = unsafe { &*Arc::as_ptr(&self.db) };
        Some(Self {
            as_of: Some(db.snapshot()),
            db: Arc::clone(&self.db),
            unlogged: rocksdb::WriteOptions::default(),
            copy: self.copy.clone(),
            corruption: self.corruption.clone(),
        })
    }

    /// The copy is a RocksDB checkpoint, which shares the database's files through hard links.
    fn save_copy(&self) -> Result<(), StoreError> {
        let checkpoint = rocksdb::checkpoint::Checkpoint::new(&*self.db).map_err(self.failed("copying"))?;
        checkpoint.create_checkpoint(&self.copy).map_err(self.failed("copying"))
    }

    fn open_copy(&self) -> Result<Option<Self>, StoreError> {
        let exists = self.copy.try_exists();
        if !exists.map_err(StoreError::disk("looking for", "meta/kept"))? {
            return Ok(None);
        }
        Self::read_only(&self.copy, self.copy.clone()).map(Some)
    }

    fn remove_copy(&self) -> Result<(), StoreError> {
        // RocksDB builds a checkpoint under the second name, which a crash leaves behind.
        for directory in [self.copy.clone(), self.copy.with_extension("tmp")] {
            match std::fs::remove_dir_all(directory) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                removed => removed.map_err(StoreError::disk("removing", "meta/kept"))?,
            }
        }
        Ok(())
    }
}
