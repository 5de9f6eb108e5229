//! Selects the entries of a batch whose blocks bypass the log, and makes those blocks durable.
//!
//! The header of `log::bypass` explains the bypass and its rules.

use super::fresh::Fresh;
use super::{Bypass, Bypasses, Thresholds, reclaim, record};
use crate::data::{self, split_blocks, sums};
use crate::disk::io::{self, DirectWrite, Io};
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::{StoreError, chain};
use crate::log::{LogEntry, effects};
use crate::types::{BLOCK, Ino, LogIndex, MAX_WRITE};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The maximum number of writes in flight.
const DEPTH: usize = 4;

/// The maximum number of files that one batch opens. Writes to further files go through the log.
const FILES_MAX: usize = 32;

/// A write that may bypass the log.
struct Candidate<'a> {
    index: LogIndex,
    ino: Ino,
    offset: u64,
    blocks: &'a [u8],
    record: Vec<u8>,
}

/// A data file that is open for bypassed blocks, and the offset of the first block that goes into it.
struct Target<F> {
    file: Arc<F>,
    start: u64,
}

/// What the log stores instead of an entry's data.
pub(in crate::log) struct BypassEntry {
    pub(in crate::log) record: Bytes,
    pub(in crate::log) bytes: u64,
}

pub(in crate::log) struct BypassWriter<D> {
    disk: D,
    bypasses: Arc<Bypasses>,
    fresh: Fresh,
    /// The files that this process has recorded on disk as possibly having bypassed blocks. After a crash, `reclaim`
    /// searches them for blocks without a log record.
    listed: BTreeSet<Ino>,
    /// True after an I/O error other than a failed sync. All data then goes through the log until the next start.
    has_failed: bool,
}

impl<D: Disk> BypassWriter<D> {
    pub(in crate::log) fn new(disk: D, bypasses: Arc<Bypasses>) -> Self {
        Self {
            disk,
            bypasses,
            fresh: Fresh::default(),
            listed: BTreeSet::new(),
            has_failed: false,
        }
    }

    /// Disables bypasses until the checkpoint has reached `index`. A write may bypass the log only if no entry above
    /// the checkpoint has changed its offsets, and this writer has not seen the entries up to `index`.
    pub(in crate::log) fn restart_after(&mut self, index: LogIndex) {
        self.fresh.restart_after(index);
    }

    /// Takes note of the entries that are about to be logged. For those that qualify for the log bypass, it writes the
    /// blocks straight to the data files. The blocks are durable on return. An error means that a sync has failed or
    /// that blocks without a log record may remain, so nothing more may be logged.
    pub(in crate::log) fn write_blocks(
        &mut self,
        entries: &[LogEntry],
        thresholds: Option<Thresholds>,
    ) -> Result<BTreeMap<LogIndex, BypassEntry>, StoreError> {
        self.fresh.set_checkpoint(self.bypasses.checkpoint());
        self.bypasses
            .was_allowed
            .fetch_or(thresholds.is_some(), Ordering::Relaxed);
        let thresholds = thresholds.filter(|_| !self.has_failed);
        let candidates = entries.iter().filter_map(|entry| self.observe(entry, thresholds));
        let candidates: Vec<_> = candidates.collect();
        let bypasses = self.bypasses.clone();
        let turn = (!candidates.is_empty()).then(|| bypasses.turn.try_lock());
        let Some(_turn) = turn.flatten() else {
            return Ok(BTreeMap::new());
        };
        let mut targets = BTreeMap::new();
        self.write(candidates, &mut targets).or_else(|error| {
            if self.bypasses.has_failed_sync() {
                return Err(error);
            }
            tracing::warn!(
                error = chain(&error),
                "cannot write large data directly to its file; it goes through the log until the next start"
            );
            self.has_failed = true;
            let undo = |(ino, target): (&Ino, &Target<_>)| reclaim::truncate(&self.disk, *ino, target.start);
            targets.iter().try_for_each(undo).map(|()| BTreeMap::new())
        })
    }

    /// Removes the blocks of the entries from `first` on, which are no longer in the log or never reached it.
    pub(in crate::log) fn discard_from(&mut self, first: LogIndex) -> Result<(), StoreError> {
        let bypasses = self.bypasses.clone();
        let _turn = bypasses.pause();
        let discarded = bypasses.discard_from(first);
        reclaim::discard(&self.disk, discarded.iter().map(Arc::as_ref))
    }

    fn observe<'a>(&mut self, entry: &'a LogEntry, thresholds: Option<Thresholds>) -> Option<Candidate<'a>> {
        let mut only = None;
        for (count, change) in effects::data_changes(&entry.data).enumerate() {
            let appended = self.fresh.observe(entry.index, &change);
            only = appended.filter(|_| count == 0).map(|appended| (change, appended));
        }
        let ((write, appended), thresholds) = (only?, thresholds?);
        let (head, blocks, _) = split_blocks(write.data, write.range.start);
        let is_large = blocks.len() as u64 >= thresholds.write_bytes.max(BLOCK) && write.data.len() <= MAX_WRITE;
        if !is_large || appended < thresholds.after_bytes {
            return None;
        }
        Some(Candidate {
            index: entry.index,
            ino: write.ino,
            offset: write.range.start + head.len() as u64,
            blocks,
            record: record::begin(&entry.data, write.range.start, write.data)?,
        })
    }

    fn write(
        &mut self,
        mut candidates: Vec<Candidate<'_>>,
        targets: &mut BTreeMap<Ino, Target<D::File>>,
    ) -> Result<BTreeMap<LogIndex, BypassEntry>, StoreError> {
        self.open(&candidates, targets)?;
        candidates.retain(|candidate| targets.contains_key(&candidate.ino));
        let direct = candidates.iter().map(|candidate| DirectWrite {
            file: targets[&candidate.ino].file.clone(),
            offset: candidate.offset,
            data: candidate.blocks,
            tag: candidate.ino.0,
        });
        let mut writes: Vec<_> = direct.collect();
        writes.sort_by_key(|write| write.tag);
        let mut running = self.disk.run(DEPTH, io::pack(&writes));
        // The blocks are hashed while the disk writes them.
        let hash = |candidate: &Candidate<'_>| sums::of_each(candidate.blocks).collect();
        let all_sums: Vec<Vec<_>> = candidates.iter().map(hash).collect();
        running.try_for_each(data::checked("writing"))?;
        drop(running);
        let syncs = targets.iter().map(|(ino, target)| Io::sync(target.file.clone(), ino.0));
        self.disk
            .run(targets.len(), syncs)
            .try_for_each(data::checked("syncing"))
            .inspect_err(|_| self.bypasses.has_failed_sync.store(true, Ordering::Release))?;
        let mut bypassed = BTreeMap::new();
        for (mut candidate, sums) in candidates.into_iter().zip(all_sums) {
            candidate.record.extend_from_slice(sums.as_flattened());
            let (ino, offset, bytes) = (candidate.ino, candidate.offset, candidate.blocks.len() as u64);
            self.bypasses
                .insert(candidate.index, Arc::new(Bypass { ino, offset, sums }));
            let record = candidate.record.into();
            bypassed.insert(candidate.index, BypassEntry { record, bytes });
        }
        Ok(bypassed)
    }

    /// Opens each data file that does not extend past the offset of its first candidate. Makes the file's name durable,
    /// and also its entry in the list that `reclaim` reads.
    fn open(
        &mut self,
        candidates: &[Candidate<'_>],
        targets: &mut BTreeMap<Ino, Target<D::File>>,
    ) -> Result<(), StoreError> {
        let mut seen = BTreeSet::new();
        let firsts = candidates.iter().filter(|first| seen.insert(first.ino));
        for &Candidate { ino, offset: start, .. } in firsts.take(FILES_MAX) {
            let path = data::path(ino);
            let file = self
                .disk
                .open(&path, OpenHow::CREATE_DIRECT)
                .map_err(StoreError::disk("opening", &path))?;
            if file.len().map_err(StoreError::disk("reading the length of", &path))? > start {
                continue;
            }
            // An earlier bypass above the checkpoint proves that the file's name is durable and has not been
            // removed.
            if self.bypasses.range_of(ino).is_none() {
                let directory = data::directory(ino);
                self.disk
                    .sync_dir(&directory)
                    .map_err(StoreError::disk("syncing", &directory))
                    .inspect_err(|_| self.bypasses.has_failed_sync.store(true, Ordering::Release))?;
            }
            let file = Arc::new(file);
            targets.insert(ino, Target { file, start });
        }
        if !targets.keys().all(|ino| self.listed.contains(ino)) {
            self.listed = self
                .bypasses
                .state()
                .by_file
                .keys()
                .chain(targets.keys())
                .copied()
                .collect();
            reclaim::write_list(&self.disk, &self.listed)?;
        }
        Ok(())
    }
}
