//! The kept state: what a store held before its resync, for as long as the new state is incomplete.
//!
//! A resync changes the store in place, which leaves a mixture of old and new data until it ends. If the other two nodes
//! are lost meanwhile, the kept state is the only consistent copy. It consists of a record, a copy of the metadata
//! database, and the blocks that were set aside. All its other blocks are still in the data files.
//!
//! 1. A block of the kept state is set aside, durably, before its data file is changed.
//! 2. If there is no room for that, the change fails with `NoRoom`, and the caller waits. Only the caller may give the
//!    state up for its space. After any other failure the state is dropped, durably, before the change.
//! 3. The state is dropped once a checkpoint has made the new state complete and durable.
//! 4. Only an export reads the state, and only a forced recovery brings it back.
//!
//! `resync::keep` prepares the state, and `open::kept` uses it. It is unrelated to the kept versions of recordings.
//!
//! To *set aside* a block is to copy it to a second file of its inode (`blocks`). A deleted data file becomes that second
//! file without a copy. A *group* is 128 consecutive blocks whose checksums share one key, and a `Mask` has one bit for
//! each of them (`data::sums`). The *reserve* is the free space that is kept for redo.

pub(crate) mod blocks;
mod record;

pub use record::KeptRecord;

use crate::data::sums::{self, GROUP, Group, Mask};
use crate::data::{self, Preserver};
use crate::disk::{Disk, state_file};
use crate::error::{StoreError, chain};
use crate::meta::Meta;
use crate::store::identity::Identity;
use crate::store::size::Size;
use crate::types::Ino;
use blocks::BlockFile;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

/// No block is set aside when the free space falls to the reserve divided by this number. Applying stops there too.
const FLOOR_SHARE: u64 = 4;
/// The most groups for which `Contents::safe` is remembered, and the most files in `Contents::moved`.
const GROUPS_MAX: usize = 1 << 16;

/// Keeps the state intact while the data files change.
pub(crate) struct KeptState<D, M> {
    disk: D,
    record: KeptRecord,
    /// `None` once the state is dropped.
    contents: Mutex<Option<Contents<M>>>,
}

struct Contents<M> {
    /// The copy of the metadata database, which has the kept checksums.
    meta: M,
    /// For each group, the blocks that are known to need no further copy. This only saves reads.
    safe: HashMap<(Ino, u64), Mask>,
    /// The data files that were set aside as a whole, and whose new names may not be durable yet.
    moved: HashSet<Ino>,
    /// The space that the blocks take that were set aside, if it was measured since their last change.
    size: Option<Size>,
}

/// Returns true if the disk has enough free space to add to a kept state.
pub(crate) fn has_room<D: Disk>(disk: &D, reserve: u64) -> Result<bool, StoreError> {
    let space = disk.space();
    let space = space.map_err(StoreError::disk("reading the free space of", "the store's file system"))?;
    Ok(space.above(reserve / FLOOR_SHARE) > 0)
}

/// Removes the kept state, or whatever a crash has left of one. `meta` is the metadata database or its copy.
pub(crate) fn discard<D: Disk>(disk: &D, meta: &impl Meta) -> Result<(), StoreError> {
    if !Identity::has_kept_state(disk)? {
        return Ok(());
    }
    // The state ends with its record. This step needs no free space.
    state_file::remove(disk, record::FILE)?;
    meta.remove_copy()?;
    for path in blocks::list(disk)?.into_iter().map(blocks::path) {
        disk.remove(&path).map_err(StoreError::disk("removing", &path))?;
    }
    // The next resync must not find the old copy of the metadata again after a power failure.
    disk.sync_all()
        .map_err(StoreError::disk("syncing", "the store's file system"))?;
    Identity::set_has_kept_state(disk, false)
}

impl<D: Disk, M: Meta> KeptState<D, M> {
    /// Opens a prepared state. If its metadata cannot be read, the state is dropped and the result is `None`.
    pub(crate) fn open(disk: &D, meta: &M, record: KeptRecord) -> Result<Option<Arc<Self>>, StoreError> {
        let copy = meta.open_copy().unwrap_or_else(|error| {
            tracing::warn!(why = chain(&error), "the state from before the resync is unreadable");
            None
        });
        let Some(copy) = copy else {
            return discard(disk, meta).map(|()| None);
        };
        // An earlier process may have been killed between setting a block aside and syncing it.
        disk.sync_all()
            .map_err(StoreError::disk("syncing", "the store's file system"))?;
        let contents = Contents {
            meta: copy,
            safe: HashMap::new(),
            moved: HashSet::new(),
            size: None,
        };
        Ok(Some(Arc::new(Self {
            disk: disk.clone(),
            record,
            contents: Mutex::new(Some(contents)),
        })))
    }

    /// Returns the record, unless the state was dropped.
    pub(crate) fn record(&self) -> Option<KeptRecord> {
        self.contents.lock().is_some().then_some(self.record)
    }

    /// Returns the space that giving the state up would free.
    pub(crate) fn size(&self) -> Result<Size, StoreError> {
        let mut guard = self.contents.lock();
        let Some(contents) = guard.as_mut() else {
            return Ok(Size::default());
        };
        if let Some(size) = contents.size {
            return Ok(size);
        }
        let mut size = Size::default();
        for path in blocks::list(&self.disk)?.into_iter().map(blocks::path) {
            let bytes = self.disk.allocated(&path);
            size.bytes += bytes.map_err(StoreError::disk("measuring", &path))?;
            size.files += 1;
        }
        contents.size = Some(size);
        Ok(size)
    }

    /// Drops the state although the new one is incomplete.
    pub(crate) fn give_up(&self, why: &str) -> Result<(), StoreError> {
        let mut guard = self.contents.lock();
        if let Some(contents) = guard.as_ref() {
            tracing::warn!(
                why,
                "dropping the state from before the resync; this node has no consistent copy until the resync ends"
            );
            discard(&self.disk, &contents.meta)?;
        }
        *guard = None;
        Ok(())
    }

    /// Does the part of `preserve_file` that needs space, and leaves the data file in place.
    pub(crate) fn prepare_removal(&self, ino: Ino) -> Result<(), StoreError> {
        self.do_or_drop(|contents| self.complete_copy(contents, ino).map(drop))
    }

    /// Sets aside these blocks of a group with a single sync, so that changing them one by one needs none.
    pub(crate) fn preserve_group(&self, ino: Ino, group: u64, blocks: Mask) -> Result<(), StoreError> {
        self.do_or_drop(|contents| self.set_aside(contents, ino, group, blocks))
    }

    /// Drops the state because the new one is complete. If another thread is using it, a later call does that.
    pub(crate) fn release(&self) {
        let Some(mut contents) = self.contents.try_lock() else {
            return;
        };
        let Some(Contents { meta, .. }) = contents.take() else {
            return;
        };
        match discard(&self.disk, &meta) {
            Ok(()) => tracing::info!("the resynced store is consistent; its earlier state was removed"),
            // The checkpoint already shows that the record is obsolete, and the next start removes the rest.
            Err(error) => tracing::warn!(why = chain(&error), "the state from before the resync was not removed"),
        }
    }

    /// Does `work` unless the state was dropped, and drops the state if the disk fails. After an error the data files
    /// must not be changed: the disk is full, or the state could not be dropped either.
    fn do_or_drop(&self, work: impl FnOnce(&mut Contents<M>) -> Result<(), StoreError>) -> Result<(), StoreError> {
        let mut guard = self.contents.lock();
        let Some(contents) = guard.as_mut() else {
            return Ok(());
        };
        let Err(error) = work(contents) else {
            return Ok(());
        };
        if error.is_out_of_space() {
            return Err(StoreError::NoRoom);
        }
        drop(guard);
        self.give_up(&chain(&error))
    }

    fn require_room(&self) -> Result<(), StoreError> {
        match has_room(&self.disk, self.record.reserve)? {
            true => Ok(()),
            false => Err(StoreError::NoRoom),
        }
    }

    /// Durably copies those of `blocks` that the kept state needs and that are not set aside yet.
    fn set_aside(&self, contents: &mut Contents<M>, ino: Ino, group: u64, blocks: Mask) -> Result<(), StoreError> {
        let safe = contents.safe.get(&(ino, group)).copied().unwrap_or(0);
        if blocks & !safe == 0 {
            return Ok(());
        }
        // Holes in the kept state need no copy.
        let sums = Group::load(&contents.meta, ino, group)?;
        let mut needed = blocks & !safe & sums.with_data();
        if needed != 0 {
            // Leave out the blocks that already have an intact copy.
            let mut aside = BlockFile::open(&self.disk, blocks::path(ino))?;
            needed &= !aside.read_intact(group, &sums, needed)?.blocks;
            // A block that fails its checksum was corrupt before the resync, so it is not worth keeping.
            let intact = BlockFile::open(&self.disk, data::path(ino))?.read_intact(group, &sums, needed)?;
            if intact.blocks != 0 {
                self.require_room()?;
                contents.size = None;
                aside.add(&self.disk, &intact)?;
            }
        }
        if contents.safe.len() >= GROUPS_MAX {
            contents.safe.clear();
        }
        contents.safe.insert((ino, group), safe | blocks);
        Ok(())
    }

    /// Does what `set_aside` does for any range of a file's blocks.
    fn set_range_aside(&self, contents: &mut Contents<M>, ino: Ino, blocks: Range<u64>) -> Result<(), StoreError> {
        let mut from = blocks.start;
        // Jump to the next block that has a kept checksum instead of visiting every group, because the range of a
        // truncation extends to `u64::MAX`.
        while from < blocks.end
            && let Some(block) = sums::next(&contents.meta, ino, from)?.filter(|block| *block < blocks.end)
        {
            let (group, first) = (block / GROUP, block / GROUP * GROUP);
            let inside = block - first..GROUP.min(blocks.end - first);
            self.set_aside(contents, ino, group, sums::mask(inside))?;
            from = first + GROUP;
        }
        Ok(())
    }

    /// Copies the remaining blocks of a data file if some are already set aside. Returns true if none are, and the kept
    /// state needs the data file as a whole.
    fn complete_copy(&self, contents: &mut Contents<M>, ino: Ino) -> Result<bool, StoreError> {
        let is_needed = sums::next(&contents.meta, ino, 0)?.is_some();
        if !is_needed || !BlockFile::open(&self.disk, data::path(ino))?.exists() {
            return Ok(false);
        }
        if !BlockFile::open(&self.disk, blocks::path(ino))?.exists() {
            return Ok(true);
        }
        self.set_range_aside(contents, ino, 0..u64::MAX).map(|()| false)
    }

    fn sync_moves(&self, contents: &mut Contents<M>) -> Result<(), StoreError> {
        let synced = self.disk.sync_dir(blocks::DIRECTORY);
        synced.map_err(StoreError::disk("syncing", blocks::DIRECTORY))?;
        contents.moved.clear();
        Ok(())
    }
}

impl<D: Disk, M: Meta> Preserver for KeptState<D, M> {
    fn preserve(&self, ino: Ino, blocks: Range<u64>) -> Result<(), StoreError> {
        self.do_or_drop(|contents| {
            // A new data file is about to get the old one's name. A crash must not keep that and undo the move.
            if contents.moved.contains(&ino) {
                self.sync_moves(contents)?;
            }
            self.set_range_aside(contents, ino, blocks)
        })
    }

    fn preserve_file(&self, ino: Ino) -> Result<(), StoreError> {
        self.do_or_drop(|contents| {
            if !self.complete_copy(contents, ino)? {
                return Ok(());
            }
            // A rename is a hard link and the removal in one step. It needs no sync, because a crash leaves the file
            // under one of its names, and a block counts under both.
            let path = data::path(ino);
            let moved = self.disk.rename(&path, &blocks::path(ino));
            moved.map_err(StoreError::disk("renaming", &path))?;
            contents.size = None;
            contents.moved.insert(ino);
            if contents.moved.len() >= GROUPS_MAX {
                self.sync_moves(contents)?;
            }
            Ok(())
        })
    }
}
