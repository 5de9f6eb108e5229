//! The reindex: reads the archive, and adds the copies of recordings that the cluster's catalog does not list, as after
//! a restore. Uploads may run meanwhile, but no purge.
//!
//! A name that the catalog already has is not downloaded, so a repeated reindex continues where the last one stopped.
//! To recognize those names in bounded memory, the reindex keeps only a 64-bit *digest* of each, and divides a large
//! catalog into *rounds*.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};

use bytes::Bytes;
use futures::future::ready;
use futures::{StreamExt as _, TryStreamExt as _};
use holdfast_proto::recordings::{ArchivedCopy, Attributes, IndexEntry};
use prost::Message as _;

use crate::archive::{self, Archive};
use crate::catalog::{self, Listed, put};
use crate::index::INDEX;
use crate::watch::Watch;
use crate::{Error, Hash, IN_FLIGHT, Result, Volume, carried, names};

/// The number of copies in one round, each of which takes eight bytes of memory.
const COPIES_PER_ROUND: usize = if cfg!(test) { 4 } else { 2_000_000 };
const RECORDS_PER_PAUSE: usize = 256;
const FAILURES_KEPT: usize = 100;

/// What a pass over the archive reads.
#[derive(Clone, Copy, PartialEq)]
enum Source {
    /// The entries of the archive's index, each of which has the whole record of a copy.
    Entries,
    /// The objects themselves, because those of release 0.1.0 (commit af2807b) have no index entries.
    Objects,
}

/// The names of one round that the catalog already has.
struct KnownNames<'a> {
    archive: &'a Archive,
    source: Source,
    hasher: &'a RandomState,
    /// This round has the names whose digests leave the remainder `round` when divided by `rounds`.
    round: u64,
    rounds: u64,
    /// The digests from the scan of the catalog, sorted.
    scanned: Vec<u64>,
    /// The digests of the copies that other tasks have written since the scan began.
    written: HashSet<u64>,
    watch: Watch,
}

impl KnownNames<'_> {
    fn is_in_round(&self, name: &str) -> bool {
        self.digest(name, None) % self.rounds == self.round
    }

    fn digest(&self, name: &str, hash: Option<&Hash>) -> u64 {
        self.hasher.hash_one((name, hash))
    }

    /// Returns the digest of the name that a copy accounts for, or `None` if that belongs to another round. A copy in
    /// another archive accounts for an object of this one only if the hashes agree, so its digest includes the hash.
    fn digest_of(&self, Listed { hash, copy, .. }: &Listed) -> Option<u64> {
        let (name, hash) = match self.source {
            Source::Entries => (&copy.index_entry, None),
            Source::Objects => (
                &copy.object,
                (!archive::holds(&self.archive.known, copy)).then_some(hash),
            ),
        };
        self.is_in_round(name).then(|| self.digest(name, hash))
    }

    /// Adds the copies that other tasks have written since the last call.
    fn catch_up(&mut self) {
        let written = self.watch.take();
        let digests: Vec<u64> = written.iter().filter_map(|listed| self.digest_of(listed)).collect();
        self.written.extend(digests);
    }

    fn has(&self, name: &str, hash: Option<&Hash>) -> bool {
        let digest = self.digest(name, hash);
        self.written.contains(&digest) || self.scanned.binary_search(&digest).is_ok()
    }
}

/// Calls `each` for every copy in the catalog.
async fn scan(volume: &impl Volume, pause: &impl AsyncFn(), mut each: impl FnMut(&Listed)) -> Result<()> {
    for (number, listed) in catalog::within(volume, b"").enumerate() {
        if number % RECORDS_PER_PAUSE == 0 {
            pause().await;
        }
        each(&listed?);
    }
    Ok(())
}

impl Archive {
    /// Runs a reindex. Returns the number of added copies, and some of the objects that could not be read.
    ///
    /// `pause` is awaited often, so that other work on the same thread can go on.
    pub(crate) async fn read_index(
        &self,
        volume: &impl Volume,
        pause: &impl AsyncFn(),
    ) -> Result<(u64, Vec<(String, Error)>)> {
        let hasher = &RandomState::new();
        let mut added = 0;
        let mut failures = Vec::new();
        // The index entries come first, because they have the complete records. Their objects are then known.
        for source in [Source::Entries, Source::Objects] {
            let mut copies: usize = 0;
            scan(volume, pause, |_| copies += 1).await?;
            let rounds = copies.div_ceil(COPIES_PER_ROUND).max(1) as u64;
            for round in 0..rounds {
                // The watch begins before the scan, so that the two together miss no copy.
                let mut known = KnownNames {
                    archive: self,
                    source,
                    hasher,
                    round,
                    rounds,
                    scanned: Vec::new(),
                    written: HashSet::new(),
                    watch: volume.watch_copies(),
                };
                let mut scanned = Vec::new();
                scan(volume, pause, |listed| scanned.extend(known.digest_of(listed))).await?;
                scanned.sort_unstable();
                known.scanned = scanned;
                added += self.add_unknown(volume, pause, known, &mut failures).await?;
            }
        }

        // The archive counts as indexed only if the listing came from it, and everything could be read.
        self.confirm().await?;
        if let Some(mut current) = archive::current(volume)?.filter(|current| current.id == self.known.id) {
            current.is_indexed = failures.is_empty();
            volume.commit(None, vec![put(archive::CURRENT, &current)])?;
        }
        volume.sync()?;
        Ok((added, failures))
    }

    /// Lists the archive, reads the names of this round that the catalog lacks, and adds their copies. Returns how many
    /// it has added.
    async fn add_unknown(
        &self,
        volume: &impl Volume,
        pause: &impl AsyncFn(),
        known: KnownNames<'_>,
        failures: &mut Vec<(String, Error)>,
    ) -> Result<u64> {
        let source = known.source;
        let known = RefCell::new(known);
        let nested = RefCell::default();
        let is_wanted = |name: &String| {
            let known = known.borrow();
            let is_reserved = source == Source::Objects && name.starts_with(names::RESERVED);
            ready(!is_reserved && known.is_in_round(name) && !known.has(name, None))
        };
        let read = async |name: String| {
            let found = match source {
                Source::Entries => self.read_entry(&name).await,
                Source::Objects if self.is_nested(&name, &nested).await? => Ok(None),
                Source::Objects => self.read_label(&name).await,
            };
            // If the whole archive is unavailable, the reindex ends. Otherwise only this name counts as a failure.
            if found.is_err() {
                self.confirm().await?;
            }
            Ok((name, found))
        };
        let names = self.store.list(if source == Source::Entries { INDEX } else { "" });
        let answers = names.try_filter(is_wanted).map_ok(read).try_buffer_unordered(IN_FLIGHT);
        let mut batches = std::pin::pin!(answers.ready_chunks(IN_FLIGHT));
        let mut added = 0;
        while let Some(batch) = batches.next().await {
            pause().await;
            // An upload may have listed one of these names while it was read, so each is checked again under the lock.
            let (_editing, mut known) = (volume.edit(), known.borrow_mut());
            known.catch_up();
            let mut changes = Vec::new();
            for answer in batch {
                match answer? {
                    (name, Ok(Some((path, hash, mut copy))))
                        if !known.has(&name, None) && !known.has(&name, Some(&hash)) =>
                    {
                        self.assign(&mut copy, &hash);
                        changes.extend(carried::apply(volume, &hash, &mut copy)?);
                        added += 1;
                        changes.push(put(catalog::free_key(volume, &path, &hash, &changes)?, &copy));
                    }
                    (name, Err(error)) if failures.len() < FAILURES_KEPT => failures.push((name, error)),
                    _ => {}
                }
            }
            if !changes.is_empty() {
                volume.commit(None, changes)?;
                // The watch now has only the changes above. The listing has each name only once, so they need not be
                // remembered.
                known.watch.take();
            }
        }
        Ok(added)
    }

    /// Returns true if the object belongs to another archive inside this one, which shows in a marker in a directory
    /// above it. `has_marker` caches the answer for each directory.
    async fn is_nested(&self, name: &str, has_marker: &RefCell<HashMap<String, bool>>) -> Result<bool> {
        for directory in name.match_indices('/').map(|(end, _)| &name[..end]) {
            if !has_marker.borrow().contains_key(directory) {
                let marker = self.store.stat(&format!("{directory}/{}", archive::MARKER)).await?;
                has_marker.borrow_mut().insert(directory.to_owned(), marker.is_some());
            }
            if has_marker.borrow()[directory] {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reads an index entry, and returns the path, hash and record of its copy. Returns `None` if the entry is gone.
    pub(crate) async fn read_entry(&self, name: &str) -> Result<Option<(Bytes, Hash, ArchivedCopy)>> {
        let Some(content) = self.store.read_small(name).await? else {
            return Ok(None);
        };
        let entry = IndexEntry::decode(&content[..]).unwrap_or_default();
        let is_valid = |copy: &ArchivedCopy| {
            copy.index_entry == name
                && names::is_safe_relative_path(&copy.indexed_path)
                && names::is_safe_relative_path(copy.object.as_bytes())
        };
        let (Ok(hash), Some(mut copy)) = (entry.hash[..].try_into(), entry.copy.filter(is_valid)) else {
            return Err(Error::Corrupt("the index entry"));
        };
        // The index does not show who deleted a file, so each copy counts as one whose file Holdfast has deleted.
        copy.left_to_user = false;
        Ok(Some((copy.indexed_path.clone(), hash, copy)))
    }

    /// Makes up the path, hash and record of a copy from an object's name and metadata. An object without a label (a
    /// stored hash) was not written by Holdfast, and is ignored.
    async fn read_label(&self, name: &str) -> Result<Option<(Bytes, Hash, ArchivedCopy)>> {
        Ok(self.store.stat(name).await?.and_then(|found| {
            let hash = found.label?;
            let copy = ArchivedCopy {
                object: name.to_owned(),
                verified_unix_ms: found.modified_unix_s.max(1) as u64 * 1000,
                attributes: Some(Attributes {
                    size: found.size,
                    mode: 0o640,
                    mtime_s: found.modified_unix_s,
                    ..Attributes::default()
                }),
                attributes_unknown: true,
                ..ArchivedCopy::default()
            };
            Some((names::path_of(name, &hash)?, hash, copy))
        }))
    }
}
