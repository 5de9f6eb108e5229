//! The receiving side of a resync. Its checksums always describe the data that its files hold, never the data that they
//! are about to get. A resync that is interrupted and restarted therefore still finds every difference, however the
//! source has changed.
//!
//! The header of `resync` describes the procedure. A *group* is the checksums of 128 blocks (`data::sums`).

use super::keep::{self, Preparation, unless_corrupt};
use super::mark::{self, GivenUp, Origin, Voted};
use super::source::{Blocks, has_bytes};
use super::{BLOCKS_MAX, PIECE_KEYS, Piece, corrupt, hash_pair, history, rebuild, walk};
use crate::data::DataFiles;
use crate::data::sums::{self, GROUP, GROUP_MAX, Group, Mask};
use crate::disk::{Disk, Space};
use crate::error::StoreError;
use crate::log::bypass::{Bypasses, reclaim};
use crate::log::{Extent, Log, Recovered};
use crate::meta::{Change, Meta, digest, key, stored_index};
use crate::store::KeptRecord;
use crate::store::ancestry::Ancestry;
use crate::store::checkpoint;
use crate::store::entry_hashes::EntryHashes;
use crate::store::identity::{Identity, hex};
use crate::store::kept::KeptState;
use crate::store::size::Size;
use crate::types::{BLOCK, Ino, LogIndex};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

/// When more files than this have unsynced changes, they are synced. This bounds the work that is left for `finish`.
const DIRTY_FILES: usize = 4096;

/// Blocks that differ from the source's. The caller fetches them and passes them to `Target::put`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    pub ino: Ino,
    pub blocks: Range<u64>,
}

/// The progress of a resync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of keys that were compared. `changed` counts those that were written or deleted on this node.
    pub keys: u64,
    pub changed: u64,
    /// The number of data bytes received.
    pub bytes: u64,
    /// The number of blocks that are unreadable or corrupt on the source.
    pub damaged: u64,
}

pub struct Target<D: Disk, M: Meta> {
    pub(super) disk: D,
    pub(super) data: DataFiles<D>,
    pub(super) meta: M,
    pub(super) voted: Voted,
    pub(crate) kept: Option<Arc<KeptState<D, M>>>,
    /// This node's current checksums, for the groups in which blocks are being fetched. A group is a run of `GROUP`
    /// blocks whose checksums share one metadata key.
    groups: BTreeMap<(Ino, u64), Group>,
    /// The files that lost a whole group of blocks and have no inode here. This happens if the source deletes a file
    /// after its data was transferred, but before its inode was. The files in which a rebuild of the checksums found no
    /// data are here too. `finish` removes the data files of those that still have no inode.
    pub(super) emptied: BTreeSet<Ino>,
    pub counts: Counts,
    /// The ancestry of the last source, which `finish` stores.
    pub source_ancestry: Ancestry,
    /// The last source's hashes of its log entries (`EntryHashes`), as metadata keys and values. `finish` stores them.
    pub source_hashes: Vec<(Bytes, Bytes)>,
}

impl<D: Disk, M: Meta> Target<D, M> {
    /// Starts a resync of a formatted store that nothing else is using, and writes the `copying` file, which marks the
    /// resync as unfinished.
    ///
    /// `sound` is true if the checksums are known to match the data files, because everything applied was checkpointed.
    /// If it is false, or if an earlier resync is unfinished, the checksums are recomputed by reading all files. `told`
    /// then receives the number of files read so far, and their total.
    ///
    /// With a `reserve`, the store's current state is kept. A state that an earlier attempt has kept is maintained in
    /// any case.
    ///
    /// A corrupt metadata database is replaced. `recorded_history` is the store's history if that database has lost it.
    pub fn begin(
        disk: D,
        meta: M,
        identity: &Identity,
        sound: bool,
        reserve: Option<u64>,
        recorded_history: u64,
        told: &mut dyn FnMut(u64, u64),
    ) -> Result<Self, StoreError> {
        let again = mark::is_copying(&disk)?;
        let voted = if again {
            mark::read(&disk)?
        } else {
            mark_store(&disk, &meta, identity, reserve, recorded_history)?
        };
        let (mut meta, preparation) = keep::prepare(&disk, meta, identity)?;
        let is_corrupt = meta.corruption().is_some();
        if is_corrupt {
            meta = corrupt::replace(&disk, meta, identity)?;
        }
        let data = DataFiles::new(disk.clone());
        let mut kept = None;
        if let Preparation::Ready(record) = preparation {
            kept = KeptState::open(&disk, &meta, record)?;
        }
        if let Some(kept) = &kept {
            data.preserve_with(kept.clone());
        }
        meta.write(vec![digest::forget()])?;
        let mut emptied = BTreeSet::new();
        if again || !sound || is_corrupt || matches!(preparation, Preparation::Failed) {
            emptied = rebuild::checksums(&disk, &data, &meta, told)?;
        } else {
            // The resync discards the log, so remove the bypassed blocks of entries that were never applied.
            reclaim::after_start(&data, &meta, &Bypasses::default())?;
        }
        Ok(Self {
            disk,
            data,
            meta,
            voted,
            kept,
            groups: BTreeMap::new(),
            emptied,
            counts: Counts::default(),
            source_ancestry: Ancestry::default(),
            source_hashes: Vec::new(),
        })
    }

    /// Returns the record of the state that this resync keeps, if it keeps one.
    pub fn kept_record(&self) -> Option<KeptRecord> {
        self.kept.as_ref()?.record()
    }

    /// Returns the history that this store had before the resync; see `resync::history`.
    pub fn history(&self) -> Result<u64, StoreError> {
        self.voted.history.map_or_else(|| history(&self.meta), Ok)
    }

    /// Returns true if the store was empty before the resync, or had a different history from the one it has received.
    pub fn has_new_history(&self) -> Result<bool, StoreError> {
        Ok(self.history()? != history(&self.meta)?)
    }

    /// Returns the ancestry that this store had before the resync.
    pub fn ancestry(&self) -> Result<Ancestry, StoreError> {
        Ancestry::load(&self.meta)
    }

    /// Returns the hashes of the entries that were committed here before the resync.
    pub fn hashes(&self) -> Result<EntryHashes, StoreError> {
        let hashes = EntryHashes::default();
        hashes.load_stored(&self.meta).map(|()| hashes)
    }

    /// Returns the store that this resync replaces. The value is empty if an older release began the resync.
    pub fn given_up(&self) -> &GivenUp {
        &self.voted.given_up
    }

    /// Records that data is about to arrive from this source. Returns false if `Voted::accepts` rejects the source, for
    /// example because it has an unrelated file system; nothing may then be taken from it.
    pub fn begin_from(&mut self, source: Origin<'_>) -> Result<bool, StoreError> {
        if !self.voted.accepts(self.history()?, source) {
            return Ok(false);
        }
        if source.checkpoint > self.voted.reached {
            self.voted.reached = source.checkpoint;
            mark::write(&self.disk, &self.voted)?;
        }
        Ok(true)
    }

    pub fn space(&self) -> Result<Space, StoreError> {
        let failed = StoreError::disk("reading the free space of", "the store's file system");
        self.disk.space().map_err(failed)
    }

    /// Measures the store's current contents, without the kept state.
    pub fn size(&self) -> Result<Size, StoreError> {
        Size::of(&self.meta, || true)
    }

    /// Returns the space that `give_up_kept_state` would free.
    pub fn kept_size(&self) -> Result<Size, StoreError> {
        self.kept.as_ref().map_or(Ok(Size::default()), |kept| kept.size())
    }

    /// Drops the state from before the resync. Call it only if the resync can then finish.
    pub fn give_up_kept_state(&self) -> Result<(), StoreError> {
        let why = "the resync can finish only in its space";
        self.kept.as_ref().map_or(Ok(()), |kept| kept.give_up(why))
    }

    /// Returns true if this store has the same keys and values in the piece as the source.
    pub fn has(&mut self, piece: &Piece) -> Result<bool, StoreError> {
        let mut hash = blake3::Hasher::new();
        walk(&self.meta, &piece.from, &piece.to, |key, value| {
            hash_pair(&mut hash, key, value);
            ControlFlow::Continue(())
        })?;
        self.counts.keys = self.counts.keys.saturating_add(piece.keys);
        Ok(*hash.finalize().as_bytes() == piece.hash)
    }

    /// Replaces the keys from `from` (inclusive) to `to` (exclusive; empty means no limit) with the source's `pairs`.
    /// Returns the blocks that must be fetched. After `NoRoom`, the resync can continue with another pass.
    pub fn take(&mut self, from: &[u8], to: &[u8], pairs: Vec<(Bytes, Bytes)>) -> Result<Vec<Wanted>, StoreError> {
        // Validate the input before anything is changed.
        if let Some(ino) = pairs.iter().find_map(|(key, _)| beyond_all_files(key)) {
            return Err(StoreError::Garbled { ino, offset: u64::MAX });
        }
        let mut step = Step::default();
        let replaced = self.replace_keys(from, to, pairs, &mut step);
        // The changes so far are stored even after a failure, because they describe what was done to the data files.
        self.meta.write(step.changes)?;
        replaced?;
        if self.data.dirty_files() > DIRTY_FILES {
            self.data.sync()?;
        }
        Ok(step.wanted)
    }

    fn replace_keys(
        &mut self,
        from: &[u8],
        to: &[u8],
        pairs: Vec<(Bytes, Bytes)>,
        step: &mut Step,
    ) -> Result<(), StoreError> {
        // The source has no data of a file if the range covers all its checksums, and the source has sent none.
        let with_data: BTreeSet<Ino> = pairs.iter().filter_map(|(key, _)| file_of_checksums(key)).collect();
        let has_no_data = |ino: &Ino| {
            let is_covered = *from <= *key::sums(*ino, 0) && (to.is_empty() || *key::sums(*ino, u64::MAX) < *to);
            is_covered && !with_data.contains(ino)
        };
        let mut theirs = pairs.into_iter().peekable();
        let mut at = Some(Bytes::copy_from_slice(from));
        while let Some(from) = at {
            // Read the local keys in batches, because the source may have deleted far more keys in this range than it
            // has.
            let mut own = Vec::new();
            at = walk(&self.meta, &from, to, |key, value| {
                if own.len() == PIECE_KEYS {
                    return ControlFlow::Break(());
                }
                own.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                ControlFlow::Continue(())
            })?;
            for (key, value) in own {
                while let Some((new, theirs)) = theirs.next_if(|(new, _)| *new < key) {
                    self.put_key(new, theirs, None, step)?;
                }
                match theirs.next_if(|(same, _)| *same == key) {
                    Some((_, theirs)) => self.put_key(key, theirs, Some(&value), step)?,
                    None => {
                        // Remove the whole file before its groups are punched, so that the kept state needs no copy.
                        if let Some(ino) = file_of_checksums(&key).filter(has_no_data) {
                            self.data.remove(ino)?;
                        }
                        self.remove_key(key, step)?;
                    }
                }
            }
            self.meta.write(std::mem::take(&mut step.changes))?;
        }
        for (new, value) in theirs {
            self.put_key(new, value, None, step)?;
        }
        Ok(())
    }

    fn put_key(&mut self, key: Bytes, value: Bytes, old: Option<&Bytes>, step: &mut Step) -> Result<(), StoreError> {
        if old == Some(&value) {
            return Ok(());
        }
        self.counts.changed += 1;
        match (key.first(), key::owner(&key), key::tail_number(&key)) {
            (Some(&key::kind::SUMS), Some(ino), Some(group)) => self.compare_group(ino, group, &value, old, step),
            _ => {
                step.changes.push(Change::Put(key, value));
                Ok(())
            }
        }
    }

    fn remove_key(&mut self, key: Bytes, step: &mut Step) -> Result<(), StoreError> {
        self.counts.changed += 1;
        match (key.first(), key::owner(&key), key::tail_number(&key)) {
            (Some(&key::kind::SUMS), Some(ino), Some(group)) => {
                self.data.punch(ino, group * GROUP * BLOCK, GROUP * BLOCK)?;
                if self.meta.get(&key::inode(ino))?.is_none() {
                    self.emptied.insert(ino);
                }
            }
            (Some(&key::kind::INODE), Some(ino), _) => self.data.remove(ino)?,
            _ => {}
        }
        step.changes.push(Change::Delete(key));
        Ok(())
    }

    /// Compares one group of checksums with the source's. Holes are punched at once, and other blocks that differ are
    /// added to the wanted blocks.
    fn compare_group(
        &mut self,
        ino: Ino,
        group: u64,
        theirs: &[u8],
        old: Option<&Bytes>,
        step: &mut Step,
    ) -> Result<(), StoreError> {
        let theirs = Group::decode(theirs);
        let mut own = old.map_or_else(Group::empty, |value| Group::decode(value));
        if let Some(kept) = &self.kept {
            let pairs = theirs.0.iter().zip(own.0.iter()).enumerate();
            let differing = pairs.filter(|(_, (theirs, own))| theirs != own);
            kept.preserve_group(ino, group, differing.fold(0, |all: Mask, (bit, _)| all | 1 << bit))?;
        }
        for (at, block) in (0..).zip(group * GROUP..(group + 1) * GROUP) {
            if theirs.0[at] == own.0[at] {
                continue;
            }
            if theirs.0[at] == sums::HOLE {
                self.data.punch(ino, block * BLOCK, BLOCK)?;
                own.0[at] = sums::HOLE;
            } else {
                step.want(ino, block);
            }
        }
        step.changes.push(own.change(ino, group));
        self.groups.insert((ino, group), own);
        Ok(())
    }

    /// Stores blocks from the source. They may be newer than the checksums that the source sent before.
    pub fn put(&mut self, blocks: &Blocks) -> Result<(), StoreError> {
        // Verify before writing, so that the stored checksums never describe data that the files do not hold.
        verify(blocks)?;
        let mut data = blocks.data.as_chunks::<{ BLOCK as usize }>().0.iter();
        let mut changes = Vec::new();
        let mut run: Option<(u64, Vec<u8>)> = None;
        for (sum, block) in blocks.sums.iter().zip(blocks.first..) {
            if has_bytes(*sum) {
                let bytes = data.next().expect("verified");
                run.get_or_insert_with(|| (block, Vec::new()))
                    .1
                    .extend_from_slice(bytes);
                self.counts.bytes += BLOCK;
            } else {
                self.write(blocks.ino, run.take())?;
                if *sum == sums::HOLE {
                    self.data.punch(blocks.ino, block * BLOCK, BLOCK)?;
                } else {
                    // The old data stays in the file for a manual recovery, but is no longer read.
                    self.counts.damaged += 1;
                }
            }
        }
        self.write(blocks.ino, run)?;
        for (sum, block) in blocks.sums.iter().zip(blocks.first..) {
            let at = (blocks.ino, block / GROUP);
            if !self.groups.contains_key(&at) {
                self.groups.insert(at, Group::load(&self.meta, at.0, at.1)?);
            }
            let group = self.groups.get_mut(&at).expect("just there");
            group.0[(block % GROUP) as usize] = *sum;
            if (block + 1).is_multiple_of(GROUP) || block + 1 == blocks.first + blocks.sums.len() as u64 {
                changes.push(group.change(at.0, at.1));
            }
        }
        self.meta.write(changes)
    }

    fn write(&mut self, ino: Ino, run: Option<(u64, Vec<u8>)>) -> Result<(), StoreError> {
        run.map_or(Ok(()), |(block, bytes)| self.data.write_any(ino, &bytes, block * BLOCK))
    }

    /// Call this after all blocks that a `take` returned have been passed to `put`.
    pub fn settled(&mut self) {
        self.groups.clear();
    }
}

/// Records what the store must still know after its log is discarded, and marks it as being resynced.
fn mark_store<D: Disk>(
    disk: &D,
    meta: &impl Meta,
    identity: &Identity,
    reserve: Option<u64>,
    recorded_history: u64,
) -> Result<Voted, StoreError> {
    let published = checkpoint::published(disk)?;
    let (log, recovered) = Log::open_to(disk.clone(), identity.store, published, Extent::Recent)?;
    let own_history = match unless_corrupt(meta, history(meta))? {
        0 if meta.corruption().is_some() => recorded_history,
        history => history,
    };
    let voted = Voted {
        term: recovered.hard_state.term,
        vote: recovered.hard_state.vote,
        history: Some(own_history),
        given_up: GivenUp {
            store: hex(&identity.store),
            last: (recovered.last_term, recovered.last),
        },
        reached: LogIndex::ZERO,
    };
    let planned = save_ancestry(meta, &log, &recovered, published)
        .and_then(|committed| keep::plan(disk, meta, identity, (&log, &recovered), committed, reserve));
    unless_corrupt(meta, planned)?;
    // After a crash here the store opens as before, and applies the entries that the ancestry already names.
    mark::write(disk, &voted)?;
    Ok(voted)
}

/// Extends the stored ancestry by the log's committed entries, and returns the last of them.
fn save_ancestry<D: Disk>(
    meta: &impl Meta,
    log: &Log<D>,
    recovered: &Recovered,
    published: LogIndex,
) -> Result<LogIndex, StoreError> {
    let applied = stored_index(meta)?;
    let committed = recovered.hard_state.commit.min(recovered.last).max(applied);
    let mut ancestry = Ancestry::resume(meta)?;
    ancestry.begin_if_empty(&log.reader(), applied);
    let ancestry = ancestry.with_committed(&log.reader(), committed)?;
    let hashes = EntryHashes::default();
    hashes.load(meta, &log.reader(), published)?;
    hashes.save(meta, published, committed)?;
    meta.write(vec![ancestry.change(), Ancestry::maintained_at(applied)])?;
    meta.flush()?;
    Ok(committed)
}

/// Returns the inode if the key is a checksum group.
fn file_of_checksums(key: &[u8]) -> Option<Ino> {
    key::owner(key).filter(|_| key.first() == Some(&key::kind::SUMS))
}

/// Returns the inode if the key is a checksum group that lies beyond the largest possible file.
fn beyond_all_files(key: &[u8]) -> Option<Ino> {
    let group = key::tail_number(key).filter(|_| key.first() == Some(&key::kind::SUMS))?;
    key::owner(key).filter(|_| group > GROUP_MAX)
}

fn verify(blocks: &Blocks) -> Result<(), StoreError> {
    let mut found = sums::of_each(&blocks.data);
    for (sum, block) in blocks.sums.iter().zip(blocks.first..) {
        if has_bytes(*sum) && found.next() != Some(*sum) {
            return Err(StoreError::Garbled {
                ino: blocks.ino,
                offset: block.saturating_mul(BLOCK),
            });
        }
    }
    Ok(())
}

/// The metadata changes and the wanted blocks that result from one piece.
#[derive(Default)]
struct Step {
    changes: Vec<Change>,
    wanted: Vec<Wanted>,
}

impl Step {
    fn want(&mut self, ino: Ino, block: u64) {
        match self.wanted.last_mut() {
            Some(last)
                if last.ino == ino && last.blocks.end == block && last.blocks.end - last.blocks.start < BLOCKS_MAX =>
            {
                last.blocks.end += 1;
            }
            _ => self.wanted.push(Wanted {
                ino,
                blocks: block..block + 1,
            }),
        }
    }
}
