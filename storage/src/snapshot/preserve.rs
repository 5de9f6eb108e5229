//! Copy-on-write: saves what a snapshot still needs before an effect destroys it. It runs in the apply thread.
//!
//! The header of `snapshot` explains how a reader finds the saved blocks.

use super::{End, Snapshot};
use crate::data::sums::{self, GROUP, Group, Mask, mask};
use crate::data::{self, blocks};
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::{StoreError, chain};
use crate::log::effects::Effect;
use crate::meta::record::Inode;
use crate::meta::{Meta, key};
use crate::store::Store;
use crate::types::{BLOCK, Ino};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

/// The free space is measured each time this much has been copied.
const CHECK_SPACE_EVERY: u64 = 1 << 20;

/// The snapshots of one applier. Each lasts as long as its owner holds it.
pub(crate) struct Snapshots<D: Disk, M: Meta>(Vec<Weak<Snapshot<D, M>>>);

impl<D: Disk, M: Meta> Default for Snapshots<D, M> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<D: Disk, M: Meta> Snapshots<D, M> {
    /// Takes a snapshot. Call it only while the data files match the metadata.
    pub(crate) fn take(&mut self, store: &Arc<Store<D, M>>, directory: String) -> Option<Arc<Snapshot<D, M>>> {
        let snapshot = Arc::new(Snapshot {
            meta: store.meta.frozen()?,
            store: Arc::clone(store),
            index: store.applied(),
            directory,
            end: OnceLock::new(),
            held_bytes: AtomicU64::new(0),
            kept_free_bytes: AtomicU64::new(0),
            progress: Mutex::default(),
        });
        self.0.push(Arc::downgrade(&snapshot));
        Some(snapshot)
    }

    /// Saves the data that the effect is about to destroy. Call it before the effect changes a data file. A failure
    /// ends the snapshot and is not reported to the caller.
    #[inline]
    pub(crate) fn preserve(&mut self, effect: &Effect) {
        if !self.0.is_empty() {
            self.preserve_for_each(effect);
        }
    }

    fn preserve_for_each(&mut self, effect: &Effect) {
        let (ino, loss) = match *effect {
            Effect::Write { ino, offset, ref data } => (ino, Loss::Blocks(blocks(offset, data.len() as u64))),
            Effect::Truncate { ino, size } => (ino, Loss::Blocks(size / BLOCK..u64::MAX)),
            Effect::Zero { ino, offset, len } => {
                let end = offset.saturating_add(len).div_ceil(BLOCK);
                (ino, Loss::Blocks(offset / BLOCK..end))
            }
            Effect::Purge { ino } => (ino, Loss::File),
            Effect::Put { .. } | Effect::Delete { .. } | Effect::Check { .. } => return,
        };
        self.0.retain(|snapshot| {
            let Some(snapshot) = snapshot.upgrade().filter(|snapshot| snapshot.ended().is_none()) else {
                return false;
            };
            if let Err(error) = snapshot.preserve(ino, &loss) {
                snapshot.end(match &error {
                    StoreError::Disk { source, .. } if source.kind() == ErrorKind::StorageFull => End::NoSpace,
                    error => End::Failed(chain(error)),
                });
            }
            true
        });
    }
}

/// What an effect destroys.
enum Loss {
    Blocks(Range<u64>),
    File,
}

#[derive(Default)]
pub(super) struct Progress {
    /// The files of the snapshot that have changed since it was taken.
    files: HashMap<Ino, ChangedFile>,
    bytes_since_space_check: u64,
}

struct ChangedFile {
    /// The file's length in the snapshot, in blocks.
    blocks: u64,
    /// For each group that was touched, the blocks that the snapshot still reads from the live file.
    shared: HashMap<u64, Mask>,
}

impl<D: Disk, M: Meta> Snapshot<D, M> {
    fn preserve(&self, ino: Ino, loss: &Loss) -> Result<(), StoreError> {
        let mut progress = self.progress.lock();
        let Progress {
            files,
            bytes_since_space_check,
        } = &mut *progress;
        let file = match files.entry(ino) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => match self.blocks_of(ino)? {
                0 => return Ok(()),
                blocks => unknown.insert(ChangedFile {
                    blocks,
                    shared: HashMap::new(),
                }),
            },
        };
        match loss {
            Loss::Blocks(range) => self.copy_range(ino, file, range.clone(), bytes_since_space_check),
            Loss::File => {
                if !self.link(ino)? {
                    self.copy_range(ino, file, 0..u64::MAX, bytes_since_space_check)?;
                }
                files.remove(&ino);
                Ok(())
            }
        }
    }

    /// Returns a file's length in the snapshot, in blocks. Returns 0 for anything but a regular file that has a name
    /// there.
    fn blocks_of(&self, ino: Ino) -> Result<u64, StoreError> {
        let inode = self.meta.get(&key::inode(ino))?;
        let inode = inode.as_ref().map(Inode::decode).transpose()?;
        let file = inode.filter(|inode| inode.is_file() && inode.nlink > 0);
        Ok(file.map_or(0, |inode| inode.size.div_ceil(BLOCK)))
    }

    /// Preserves a data file with a hard link. Returns false if the disk has no hard links or the data file is missing.
    fn link(&self, ino: Ino) -> Result<bool, StoreError> {
        let (disk, path) = (self.store.data.disk(), self.deleted_path(ino));
        match disk.link(&data::path(ino), &path) {
            Ok(()) => {
                let bytes = disk.allocated(&path).map_err(StoreError::disk("measuring", &path))?;
                self.held_bytes.fetch_add(bytes, Ordering::Relaxed);
                Ok(true)
            }
            // A file that consists of holes has no data file, and copying finds nothing to do.
            Err(error) if matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::NotFound) => Ok(false),
            Err(error) => Err(StoreError::disk("creating", &path)(error)),
        }
    }

    fn copy_range(
        &self,
        ino: Ino,
        file: &mut ChangedFile,
        range: Range<u64>,
        bytes_since_space_check: &mut u64,
    ) -> Result<(), StoreError> {
        let (mut block, end) = (range.start, range.end.min(file.blocks));
        // The owner may end the snapshot during a long copy, to let the applier go on.
        while block < end && self.ended().is_none() {
            let group = block / GROUP;
            let first = group * GROUP;
            let shared = match file.shared.entry(group) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => unknown.insert(Group::load(&self.meta, ino, group)?.with_data()),
            };
            let lost = *shared & mask(block - first..GROUP.min(end - first));
            if lost != 0 {
                *bytes_since_space_check += self.copy_blocks(ino, first, lost)?;
                *shared &= !lost;
            }
            if *bytes_since_space_check >= CHECK_SPACE_EVERY {
                *bytes_since_space_check = 0;
                self.check_space();
            }
            block = first + GROUP;
            if block < end {
                // Skip to the next block with data, because a hole may be terabytes long.
                block = sums::next(&self.meta, ino, block)?.unwrap_or(end);
            }
        }
        Ok(())
    }

    /// Copies the blocks in `lost`, from the group that begins at block `first`, and returns their size in bytes. They
    /// are not verified here, because every reader does that.
    fn copy_blocks(&self, ino: Ino, first: u64, lost: Mask) -> Result<u64, StoreError> {
        let bytes = u64::from(lost.count_ones()) * BLOCK;
        let path = self.overwritten_path(ino);
        let copy = self.store.data.disk().open(&path, OpenHow::CREATE);
        let copy = copy.map_err(StoreError::disk("creating", &path))?;
        for run in sums::runs(lost) {
            let offset = (first + run.start) * BLOCK;
            let mut buffer = vec![0; ((run.end - run.start) * BLOCK) as usize];
            self.store.data.read(ino, &mut buffer, offset)?;
            copy.write_at(&buffer, offset)
                .map_err(StoreError::disk("writing", &path))?;
        }
        self.held_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(bytes)
    }
}
