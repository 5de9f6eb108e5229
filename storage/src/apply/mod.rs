//! Applies committed log entries to the store. File contents go to the data files. Checksums and metadata go into one
//! atomic batch, together with the applied index. Every node runs this code, and it makes no decisions of its own.
//!
//! Syncing the applied state is left to the checkpoint. A crash at any point may leave the data files ahead of the
//! metadata. Redo then writes the same bytes again from the published checkpoint on, and reaches the same state.
//!
//! *Redo* is that replay of the log after a start. A *check* is an entry that asks each replica to hash a part of its
//! state, so that the replicas can be compared.

mod kept;
mod large;
mod redo;
mod repair;
mod runs;
mod snapshot;

use crate::meta::key::APPLIED;
pub use redo::Redo;

use crate::data::sums::{self, Working};
use crate::data::{LARGE, split_blocks};
use crate::disk::Disk;
use crate::error::StoreError;
use crate::integrity::check::{self, Part, Question};
use crate::log::LogReader;
use crate::log::effects::{self, Effect, Entry};
use crate::meta::digest::Digest;
use crate::meta::{Change, Meta};
use crate::overlay::Settled;
use crate::snapshot::Snapshots;
use crate::store::Store;
use crate::store::ancestry::Ancestry;
use crate::store::checkpoint;
use crate::types::{BLOCK, Ino, LogIndex, Term};
use bytes::{BufMut, Bytes, BytesMut};
use large::LargeWrites;
use runs::{Run, Runs};
use std::sync::Arc;

/// An entry that is committed and durable in this node's own log.
#[derive(Clone, Debug)]
pub struct Committed {
    pub index: LogIndex,
    pub term: Term,
    pub data: Bytes,
}

/// The most checks that one batch answers; no requester waits for more at a time. A node that catches up after an
/// absence answers the older ones with `BEHIND`.
const CHECKS_MAX: usize = 128;
/// The number of bytes of log entries that `replay` applies at once.
const REPLAY_BYTES: usize = 4 << 20;

/// The answer to a check that this replica reaches long after it was requested.
pub const BEHIND: &str = "it has fallen behind, and many more were asked since";

/// The answer to a check during redo, when the store may already contain changes of later entries.
pub const REDOING: &str = "it is still doing again what it had done before it was stopped or copied";

/// Applies entries in batches. It collects the writes and the metadata changes of a batch, and `commit` stores them.
pub struct Applier<D: Disk, M: Meta> {
    store: Arc<Store<D, M>>,
    /// The block checksums that this batch has read or changed.
    sums: Working,
    /// The deletions of whole ranges of checksums that belong to this batch.
    range_deletes: Vec<Change>,
    /// The writes of this batch that have not reached their data files yet. Adjacent and overlapping writes to a file
    /// are merged into one *run*.
    runs: Runs,
    /// The changes of this batch. They are written to the metadata database, and then reported to the overlay.
    settled: Settled,
    redo: Redo,
    /// True if checks are to be answered. It is false while much more of the log remains to be applied, because nobody
    /// waits for those answers any more.
    pub answers: bool,
    digest: Digest,
    /// True if the next batch must store the ancestry (the record of each entry's term).
    has_new_ancestry: bool,
    /// The buffer for the old content of a block that is partly overwritten.
    block: Vec<u8>,
    /// The buffer in which a run is assembled.
    scratch: Vec<u8>,
    large: LargeWrites,
    snapshots: Snapshots<D, M>,
}

impl<D: Disk, M: Meta> Applier<D, M> {
    pub(crate) fn store(&self) -> &Store<D, M> {
        &self.store
    }

    pub fn new(store: Arc<Store<D, M>>, redo: Redo) -> Result<Self, StoreError> {
        let digest = Digest::load(&store.meta)?;
        store.load_ancestry()?;
        Ok(Self {
            store,
            sums: Working::default(),
            range_deletes: Vec::new(),
            runs: Runs::default(),
            settled: Settled::default(),
            redo,
            answers: true,
            digest,
            // The stored ancestry may be outdated, so the first batch stores it again.
            has_new_ancestry: true,
            block: vec![0; BLOCK as usize],
            scratch: Vec::new(),
            large: LargeWrites::default(),
            snapshots: Snapshots::default(),
        })
    }

    /// Applies consecutive entries, starting right after the applied index. Returns the answers to the checks among
    /// them.
    ///
    /// After an error, nothing more may be applied. The caller halts the node, which then only reports its status.
    pub fn apply(&mut self, entries: &[Committed]) -> Result<Vec<Part>, StoreError> {
        let mut parts = Vec::new();
        self.apply_paced(entries, |part| parts.push(part), &mut || {})?;
        Ok(parts)
    }

    /// Applies the entries of a log up to `last`.
    pub fn replay(&mut self, log: &LogReader<D>, last: LogIndex) -> Result<(), StoreError> {
        while self.store.applied() < last {
            let read = log.read_to_apply(self.store.applied().next(), last.next(), REPLAY_BYTES)?;
            let entries = read.into_iter().map(|entry| Committed {
                index: entry.index,
                term: entry.term,
                data: entry.data,
            });
            self.apply(&entries.collect::<Vec<_>>())?;
        }
        Ok(())
    }

    /// Works like `apply`, but passes each answer to `answer` as soon as it is known. It calls `pause` between small
    /// pieces of work, unless a reader waits for the batch.
    pub fn apply_paced(
        &mut self,
        entries: &[Committed],
        mut answer: impl FnMut(Part),
        pause: &mut dyn FnMut(),
    ) -> Result<(), StoreError> {
        let store = self.store.clone();
        let pause = &mut || {
            if !store.is_batch_awaited() {
                pause();
            }
        };
        // Only the newest `CHECKS_MAX` checks get a real answer.
        let checks = entries.iter().filter(|entry| effects::is_check(&entry.data)).count();
        let mut checks_to_skip = checks.saturating_sub(CHECKS_MAX);
        let mut applied = self.store.applied();
        // Consecutive checks are collected and answered together.
        let mut questions = Vec::new();
        for entry in entries {
            if entry.index != applied.next() {
                return Err(StoreError::Gap {
                    index: entry.index,
                    applied,
                });
            }
            pause();
            // The log has no copy of bypassed blocks. Before an entry changes such blocks, a checkpoint must ensure
            // that redo no longer needs them.
            if self.store.placements.is_changed_by(entry.index, &entry.data) {
                self.answer_checks(&mut questions, &mut answer, pause)?;
                self.commit(applied, pause)?;
                checkpoint::run(&self.store)?;
            }
            applied = entry.index;
            // A run is written under the index of its first entry, so no run may cross the end of redo. Its later
            // writes would otherwise be treated as redo, which tolerates checksum mismatches in old blocks.
            self.redo.meet(entry.index, entry.term);
            if entry.index == self.redo.until.next() {
                self.write_all_queued(pause)?;
            }
            // The entry at the start of a term or a section is empty.
            let effects = if entry.data.is_empty() {
                Vec::new()
            } else {
                self.decode(entry)?
            };
            let term = entry.term;
            let data = &entry.data;
            self.has_new_ancestry |= self.store.lock_ancestry().record(entry.index, term, data, &effects);
            for effect in effects {
                let index = entry.index;
                // The collected checks must see the state before this change.
                if !matches!(effect, Effect::Check { .. }) {
                    self.answer_checks(&mut questions, &mut answer, pause)?;
                }
                self.settled.count(index, &effect);
                let Effect::Check { id, part } = effect else {
                    self.apply_effect(index, effect)?;
                    continue;
                };
                let is_redoing = index <= self.redo.until;
                if is_redoing || checks_to_skip > 0 || !self.answers {
                    let why = if is_redoing { REDOING } else { BEHIND };
                    let found = Err(why.into());
                    answer(Part { id, index, found });
                } else {
                    questions.push(Question { id, index, part });
                }
                checks_to_skip = checks_to_skip.saturating_sub(1);
            }
        }
        self.answer_checks(&mut questions, &mut answer, pause)?;
        self.commit(applied, pause)
    }

    /// Answers the collected checks. All earlier entries are stored first, and no later entry has been applied yet.
    fn answer_checks(
        &mut self,
        questions: &mut Vec<Question>,
        answer: &mut impl FnMut(Part),
        pause: &mut dyn FnMut(),
    ) -> Result<(), StoreError> {
        if let Some(last) = questions.last() {
            self.commit(last.index, pause)?;
            check::answer(&self.store, questions, answer);
            questions.clear();
        }
        Ok(())
    }

    fn decode(&self, entry: &Committed) -> Result<Vec<Effect>, StoreError> {
        let decoded = Entry::decode(entry.index, &entry.data)?;
        if decoded.term != entry.term {
            return Err(StoreError::WrongTerm {
                index: entry.index,
                planned: decoded.term.0,
                stands: entry.term.0,
            });
        }
        Ok(decoded.effects)
    }

    /// Writes the queued file data, stores the collected metadata in one atomic batch, and advances the applied index.
    fn commit(&mut self, index: LogIndex, pause: &mut dyn FnMut()) -> Result<(), StoreError> {
        // Write the data first, because that computes the checksums that belong in the batch.
        self.write_all_queued(pause)?;
        // Save the list of unverified blocks, whose checksums did not match during redo (see `load_block`), before the
        // new checksums are stored. After that, a second redo no longer sees the mismatches.
        self.store.unverified.save(self.store.data.disk())?;
        // Build one batch, so that the keys, the checksums, the digest and the applied index always change together.
        // The digest is updated before the batch is written, because it needs the old values.
        let mut changes = std::mem::take(&mut self.range_deletes);
        self.sums.flush(&mut changes, &mut self.digest);
        for (key, value) in &self.settled.keys {
            pause();
            self.digest.replace(&self.store.meta, key, value.as_deref())?;
        }
        let keys = self.settled.keys.iter();
        changes.extend(keys.map(|(key, value)| match value {
            Some(value) => Change::Put(key.clone(), value.clone()),
            None => Change::Delete(key.clone()),
        }));
        let mut applied = BytesMut::with_capacity(8);
        applied.put_u64_le(index.0);
        changes.push(Change::Put(Bytes::from_static(APPLIED), applied.freeze()));
        changes.push(self.digest.change(index));
        changes.push(Ancestry::maintained_at(index));
        if std::mem::take(&mut self.has_new_ancestry) {
            changes.push(self.store.lock_ancestry().change());
        }
        self.store.meta.write(changes)?;
        // Drop the pending changes only after the database has them, so that a reader always finds them in one of the
        // two places. The new index comes last, because it wakes the readers that wait for this batch.
        self.store.overlay.applied(index, &self.settled);
        self.store.set_applied(index);
        self.settled = Settled::default();
        Ok(())
    }

    /// Adds one effect to the batch. Writes are queued. A truncation, a hole or a purge changes the data file at once,
    /// after the file's queued writes, so that the order of the log is kept.
    fn apply_effect(&mut self, index: LogIndex, effect: Effect) -> Result<(), StoreError> {
        // Snapshots save the old data before the effect destroys it.
        self.snapshots.preserve(&effect);
        match effect {
            Effect::Put { key, value } => {
                self.settled.keys.insert(key, Some(value));
            }
            Effect::Delete { key } => {
                self.settled.keys.insert(key, None);
            }
            Effect::Write { ino, offset, data } => {
                self.settled.files.insert(ino);
                self.queue_write(index, ino, offset, &data)?;
            }
            Effect::Truncate { ino, size } => {
                self.settled.files.insert(ino);
                self.write_all_of(ino)?;
                self.truncate(index, ino, size)?;
            }
            Effect::Zero { ino, offset, len } => {
                self.settled.files.insert(ino);
                self.write_all_of(ino)?;
                self.zero(index, ino, offset, len)?;
            }
            Effect::Purge { ino } => {
                // The file is removed, so its run is dropped without being written.
                self.runs.take(ino);
                self.write_all_of(ino)?;
                self.sums
                    .cut(&self.store.meta, ino, 0, &mut self.range_deletes, &mut self.digest)?;
                self.store.data.remove(ino)?;
            }
            Effect::Check { .. } => {}
        }
        Ok(())
    }

    /// Queues a write. The whole blocks of a large write go to `large`, unless the log bypass has already written them
    /// to the data file. Everything else goes to `runs`. The two queues never hold the same block, so they may be
    /// written in any order.
    fn queue_write(&mut self, index: LogIndex, ino: Ino, offset: u64, data: &Bytes) -> Result<(), StoreError> {
        // An older large write to these bytes must reach the file before this one.
        if self.large.overlaps(ino, &(offset..offset + data.len() as u64)) {
            self.write_large()?;
        }
        let (head, whole, tail) = split_blocks(data, offset);
        let bypass = if whole.is_empty() {
            None
        } else {
            self.store.placements.get(index)
        };
        if whole.len() < LARGE && bypass.is_none() {
            return self.queue_small(index, ino, offset, data);
        }
        let whole_at = offset + head.len() as u64;
        if !head.is_empty() {
            self.queue_small(index, ino, offset, &data.slice_ref(head))?;
        }
        // The file's run may hold older bytes of these blocks, which must not be written after the new ones.
        self.write_run_of(ino)?;
        match bypass {
            Some(bypass) => {
                assert_eq!(
                    (bypass.ino, bypass.offset),
                    (ino, whole_at),
                    "entry {index} has its bypassed blocks elsewhere"
                );
                self.sums
                    .set_all(&self.store.meta, ino, whole_at / BLOCK, &bypass.sums)?;
                self.store.data.count_bypassed(ino, whole.len());
            }
            None => self.large.push(ino, whole_at, data.slice_ref(whole)),
        }
        if !tail.is_empty() {
            self.queue_small(index, ino, whole_at + whole.len() as u64, &data.slice_ref(tail))?;
        }
        if self.large.is_full() {
            self.write_large()?;
        }
        Ok(())
    }

    /// Adds a write to the file's run. If it cannot be merged, the previous run is written first.
    fn queue_small(&mut self, index: LogIndex, ino: Ino, offset: u64, data: &Bytes) -> Result<(), StoreError> {
        if let Some(run) = self.runs.push(index, ino, offset, data) {
            self.write_run(ino, &run)?;
        }
        if self.runs.is_full() {
            self.write_all_queued(&mut || {})?;
        }
        Ok(())
    }

    /// Writes the queued large writes, and records the checksums that are computed meanwhile.
    fn write_large(&mut self) -> Result<(), StoreError> {
        let writes = self.large.take();
        if writes.is_empty() {
            return Ok(());
        }
        let hash = || -> Vec<Vec<_>> {
            writes
                .iter()
                .map(|(.., blocks)| sums::of_each(blocks).collect())
                .collect()
        };
        let all_sums = self.store.data.write_large(&writes, hash)?;
        for ((ino, offset, _), sums) in writes.iter().zip(all_sums) {
            self.sums.set_all(&self.store.meta, *ino, offset / BLOCK, &sums)?;
        }
        Ok(())
    }

    /// Writes everything that is queued for a file.
    fn write_all_of(&mut self, ino: Ino) -> Result<(), StoreError> {
        if self.large.overlaps(ino, &(0..u64::MAX)) {
            self.write_large()?;
        }
        self.write_run_of(ino)
    }

    /// Writes everything that is queued, including the large writes.
    fn write_all_queued(&mut self, pause: &mut dyn FnMut()) -> Result<(), StoreError> {
        self.write_large()?;
        for (ino, run) in self.runs.take_all() {
            pause();
            self.write_run(ino, &run)?;
        }
        Ok(())
    }

    fn write_run_of(&mut self, ino: Ino) -> Result<(), StoreError> {
        match self.runs.take(ino) {
            Some(run) => self.write_run(ino, &run),
            None => Ok(()),
        }
    }

    /// Writes a run under the index of its first entry. If that index is part of redo, a checksum mismatch in a partly
    /// overwritten block is tolerated, because a crash may have torn the block.
    fn write_run(&mut self, ino: Ino, run: &Run) -> Result<(), StoreError> {
        let mut scratch = std::mem::take(&mut self.scratch);
        let written = self.write(run.index, ino, run.offset, run.assemble(&mut scratch));
        self.scratch = scratch;
        written
    }

    /// Writes bytes to a data file, and records the new checksum of each block that they touch.
    fn write(&mut self, index: LogIndex, ino: Ino, offset: u64, data: &[u8]) -> Result<(), StoreError> {
        let (head, whole, tail) = split_blocks(data, offset);
        let sums: Vec<_> = sums::of_each(whole).collect();
        self.sums
            .set_all(&self.store.meta, ino, offset.div_ceil(BLOCK), &sums)?;
        for (part, at) in [(head, offset), (tail, offset + (head.len() + whole.len()) as u64)] {
            if !part.is_empty() {
                let sum = self.checksum_after_write(index, ino, at / BLOCK, (at % BLOCK) as usize, part)?;
                self.sums.set(&self.store.meta, ino, at / BLOCK, sum)?;
            }
        }
        // The write comes last, because `checksum_after_write` must read the old content of the blocks.
        self.store.data.write_any(ino, data, offset)
    }

    /// Returns the checksum that a block has after `part` is written at the offset `inside`. The old block is verified
    /// first, and a corrupt one gives `DAMAGED`, so that corruption never gets a valid checksum.
    fn checksum_after_write(
        &mut self,
        index: LogIndex,
        ino: Ino,
        block: u64,
        inside: usize,
        part: &[u8],
    ) -> Result<sums::Sum, StoreError> {
        if !self.load_block(index, ino, block)? {
            return Ok(sums::DAMAGED);
        }
        self.block[inside..inside + part.len()].copy_from_slice(part);
        Ok(sums::of(&self.block))
    }

    /// Reads a block into `self.block`. Returns false if it is corrupt or damaged. During redo, a checksum mismatch
    /// only adds the block to the list of unverified blocks.
    fn load_block(&mut self, index: LogIndex, ino: Ino, block: u64) -> Result<bool, StoreError> {
        let old = self.sums.get(&self.store.meta, ino, block)?;
        if old == sums::HOLE {
            // During redo, the data file may hold bytes of a later entry here. Redo will write them again.
            self.block.fill(0);
            return Ok(true);
        }
        if old == sums::DAMAGED {
            return Ok(false);
        }
        // A read error may be temporary. It therefore halts this node, and does not mark the block as damaged.
        self.store.data.read(ino, &mut self.block, block * BLOCK)?;
        if old == sums::of(&self.block) {
            return Ok(true);
        }
        if index <= self.redo.until {
            self.store.unverified.insert(ino, block);
            return Ok(true);
        }
        self.store.record_corrupt(ino, block);
        tracing::error!(%ino, offset = block * BLOCK, %index, "checksum mismatch in a block that is being partly overwritten");
        Ok(false)
    }

    /// Truncates a file and its checksums. The data file is changed last, because the new checksum of a partial last
    /// block is computed from the block's old content.
    fn truncate(&mut self, index: LogIndex, ino: Ino, size: u64) -> Result<(), StoreError> {
        let block = size / BLOCK;
        let inside = (size % BLOCK) as usize;
        if inside == 0 {
            self.sums
                .cut(&self.store.meta, ino, block, &mut self.range_deletes, &mut self.digest)?;
        } else {
            let old = self.sums.get(&self.store.meta, ino, block)?;
            let sum = if old == sums::HOLE {
                old
            } else {
                self.checksum_after_write(index, ino, block, inside, &ZEROS[inside..])?
            };
            self.sums.cut(
                &self.store.meta,
                ino,
                block + 1,
                &mut self.range_deletes,
                &mut self.digest,
            )?;
            self.sums.set(&self.store.meta, ino, block, sum)?;
        }
        self.store.data.truncate(ino, size)
    }

    /// Makes a range read as zeros. Its whole blocks become a hole, and its partial blocks are overwritten.
    fn zero(&mut self, index: LogIndex, ino: Ino, offset: u64, len: u64) -> Result<(), StoreError> {
        let end = offset.saturating_add(len);
        let whole = offset.div_ceil(BLOCK)..end / BLOCK;
        if whole.start >= whole.end {
            // The range touches at most two blocks, and covers neither of them completely.
            let middle = (offset / BLOCK + 1) * BLOCK;
            self.zero_inside(index, ino, offset, end.min(middle))?;
            return self.zero_inside(index, ino, middle, end);
        }
        self.zero_inside(index, ino, offset, whole.start * BLOCK)?;
        self.zero_inside(index, ino, whole.end * BLOCK, end)?;
        self.sums.clear(
            &self.store.meta,
            ino,
            whole.clone(),
            &mut self.range_deletes,
            &mut self.digest,
        )?;
        self.store
            .data
            .punch(ino, whole.start * BLOCK, (whole.end - whole.start) * BLOCK)
    }

    /// Writes zeros to a range that lies within one block.
    fn zero_inside(&mut self, index: LogIndex, ino: Ino, from: u64, to: u64) -> Result<(), StoreError> {
        if from >= to || self.sums.get(&self.store.meta, ino, from / BLOCK)? == sums::HOLE {
            return Ok(());
        }
        self.write(index, ino, from, &ZEROS[..(to - from) as usize])
    }
}

static ZEROS: [u8; BLOCK as usize] = [0; BLOCK as usize];
