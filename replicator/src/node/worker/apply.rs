//! The worker that applies committed entries to the metadata database and the data files. It also runs repairs between
//! two batches. When it falls behind, it reads the entries back from the log instead of keeping them in memory.

use super::{RepairWork, Report, repair};
use crate::node::Shared;
use crate::node::disk::disk_health::Work;
use crate::write::apply_buffer::{LARGE, batch_bytes};
use holdfast_storage::apply::{Applier, Committed};
use holdfast_storage::disk::Disk;
use holdfast_storage::error::StoreError;
use holdfast_storage::log::{LogEntry, LogReader, effects};
use holdfast_storage::meta::Meta;
use holdfast_storage::types::LogIndex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

/// The most bytes of large entries in one batch.
const BATCH_BYTES: usize = 4 << 20;
/// The most entries other than writes in one batch.
const BATCH_ENTRIES: usize = 4096;
/// The most entries in one batch, including writes. It is higher because the writes to one file are merged.
const BATCH_WRITES: usize = 16_384;
/// An entry of at least this length counts as a write.
const WRITE_MIN_BYTES: usize = 1024;

/// The work that the node passes to the apply worker.
pub enum ApplyWork {
    /// These committed entries are applied from memory.
    Entries(Vec<Committed>),
    /// All entries up to this index are committed and must be read from the log.
    UpTo(LogIndex),
    Repair(RepairWork),
}

/// The result of one step of the apply worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyProgress {
    Worked,
    Idle,
    /// The disk is too full. The driver tries again after `POLL_EVERY_MS`.
    NoSpace,
}

pub struct ApplyWorker<D: Disk, M: Meta> {
    shared: Arc<Shared<D, M>>,
    applier: Applier<D, M>,
    log: LogReader<D>,
    queue: VecDeque<ApplyWork>,
    /// The entries that are applied next.
    loaded: VecDeque<Committed>,
    /// How much of `Shared::apply_queued` the loaded entries account for.
    loaded_bytes: u64,
    has_failed: bool,
}

impl<D: Disk, M: Meta> ApplyWorker<D, M> {
    pub(in crate::node) fn new(shared: Arc<Shared<D, M>>, applier: Applier<D, M>) -> Self {
        Self {
            log: shared.log.clone(),
            shared,
            applier,
            queue: VecDeque::new(),
            loaded: VecDeque::new(),
            loaded_bytes: 0,
            has_failed: false,
        }
    }

    /// Queues work. A worker that has failed drops it: committed entries stay in the log, and a caller that waits for a
    /// repair learns that no answer will come.
    pub fn push(&mut self, work: ApplyWork) {
        if !self.has_failed {
            self.queue.push_back(work);
        }
    }

    pub fn has_work(&self) -> bool {
        !self.loaded.is_empty() || !self.queue.is_empty()
    }

    /// True while entries are applied that may have been applied before this start.
    pub fn is_redoing(&self) -> bool {
        self.applier.is_redoing()
    }

    /// Applies one batch or does one repair. It calls `pause` between small pieces of work while nothing waits for the
    /// batch.
    pub fn step(&mut self, report: &mut dyn FnMut(Report), pause: &mut dyn FnMut()) -> ApplyProgress {
        if !self.has_work() {
            return ApplyProgress::Idle;
        }
        self.try_step(report, pause).unwrap_or_else(|error| {
            self.has_failed = true;
            self.queue.clear();
            self.loaded.clear();
            report(Report::ApplyFailed(error));
            ApplyProgress::Idle
        })
    }

    fn try_step(
        &mut self,
        report: &mut dyn FnMut(Report),
        pause: &mut dyn FnMut(),
    ) -> Result<ApplyProgress, StoreError> {
        // Take new work only when the loaded entries are all applied, so that entries and repairs keep their order.
        if self.loaded.is_empty() {
            match self.queue.pop_front() {
                Some(ApplyWork::Entries(entries)) => self.load(entries),
                Some(ApplyWork::UpTo(index)) => self.load_from_log(index)?,
                Some(ApplyWork::Repair(work)) => {
                    let repair = || repair::run(work, &mut self.applier, &self.log, &self.shared);
                    self.shared.health.watch(Work::Apply, repair)?;
                }
                None => {}
            }
        }
        if !self.loaded.is_empty() && !self.apply_batch(report, pause)? {
            return Ok(ApplyProgress::NoSpace);
        }
        if self.loaded.is_empty() {
            let bytes = std::mem::take(&mut self.loaded_bytes);
            self.shared.apply_queued.fetch_sub(bytes, Ordering::AcqRel);
        }
        Ok(ApplyProgress::Worked)
    }

    /// Makes these entries the next ones to apply, and merges them with those queued behind them, so that one write to
    /// the metadata database serves many.
    fn load(&mut self, mut entries: Vec<Committed>) {
        let applied = self.shared.store.applied();
        // Entries must be applied without a gap. Put these back, and read the missing ones from the log first.
        if let Some(first) = entries.first().map(|entry| entry.index)
            && first > applied.next()
        {
            self.queue.push_front(ApplyWork::Entries(entries));
            return self.queue.push_front(ApplyWork::UpTo(LogIndex(first.0 - 1)));
        }
        self.loaded_bytes = queued_bytes(&entries);
        let mut large = large_bytes(&entries);
        while entries.len() < BATCH_WRITES
            && large < BATCH_BYTES
            && self.loaded_bytes < self.bytes_max() as u64
            && let Some(ApplyWork::Entries(more)) = self.queue.front_mut()
        {
            self.loaded_bytes += queued_bytes(more);
            large += large_bytes(more);
            entries.append(more);
            self.queue.pop_front();
        }
        // Some of them may have been read from the log already.
        entries.retain(|entry| entry.index > applied);
        self.loaded = entries.into();
        // The results of the check entries among them are reported.
        self.applier.answers = true;
    }

    /// Returns the most bytes to load at once. A backlog is applied in batches as large as a healthy node's, because
    /// only the writes within one batch are merged.
    fn bytes_max(&self) -> usize {
        batch_bytes(self.shared.log_bytes).max(BATCH_BYTES)
    }

    /// Loads the next unapplied entries up to `last` from the log. If they do not all fit, the rest is queued again.
    fn load_from_log(&mut self, last: LogIndex) -> Result<(), StoreError> {
        let applied = self.shared.store.applied();
        if applied >= last {
            return Ok(());
        }
        let committed = |LogEntry { index, term, data, .. }| Committed { index, term, data };
        let read = self.log.read_to_apply(applied.next(), last.next(), self.bytes_max())?;
        self.loaded = read.into_iter().map(committed).collect();
        // Check entries far before `last` are not answered, because no caller waits for them any more.
        self.applier.answers = self.loaded.back().is_some_and(|entry| entry.index == last);
        if !self.applier.answers {
            self.queue.push_front(ApplyWork::UpTo(last));
        }
        Ok(())
    }

    /// Applies one batch of the loaded entries. Returns false if the disk has no room for even one entry.
    fn apply_batch(&mut self, report: &mut dyn FnMut(Report), pause: &mut dyn FnMut()) -> Result<bool, StoreError> {
        let Shared { store, health, .. } = &*self.shared;
        // A metadata database that runs out of space has to be reopened, so applying stops well before that. If the
        // free space cannot be read, the next write reports what is wrong.
        let floor = self.shared.log_bytes / 4;
        let room = store.space().map_or(u64::MAX, |space| space.entries_to_apply(floor));
        let entries = self.loaded.make_contiguous();
        let count = batch_len_by_count(entries);
        let count = batch_len_by_zeros(&entries[..count]);
        let count = count.min(usize::try_from(room).unwrap_or(usize::MAX));
        let is_full = count == 0 || !self.applier.set_aside_for(&entries[..count])?;
        health.set_full(is_full);
        if is_full {
            if health.stays_full() {
                self.applier.give_up_kept_state_if_that_suffices()?;
            }
            return Ok(false);
        }
        let answer = |part| {
            // The result of a check is progress, so the timer for a stalled disk starts again.
            health.begin(Work::Apply);
            report(Report::CheckResult(part));
        };
        let shared = &self.shared;
        let batch_queued_bytes = self.loaded_bytes;
        let is_last = self.queue.is_empty();
        let pause = &mut || {
            // The worker pauses only if nothing waits for it. Entries that were read back from the log count as no
            // bytes, and are always a backlog.
            let has_backlog =
                !is_last || batch_queued_bytes == 0 || shared.apply_queued.load(Ordering::Relaxed) > batch_queued_bytes;
            if !has_backlog && !shared.apply_awaited.load(Ordering::Relaxed) {
                pause();
            }
        };
        health.watch(Work::Apply, || {
            self.applier.apply_paced(&entries[..count], answer, pause)
        })?;
        self.loaded.drain(..count);
        // This pairs with the fence in `Node::dispatch_apply`. Either the line below sees the flag, or the node sees
        // the progress. No wake-up is lost.
        fence(Ordering::SeqCst);
        if self.shared.apply_awaited.load(Ordering::Relaxed) {
            report(Report::Applied);
        }
        Ok(true)
    }
}

/// Returns the total size of the entries that are at least `LARGE`.
fn large_bytes(entries: &[Committed]) -> usize {
    entries
        .iter()
        .map(|entry| entry.data.len())
        .filter(|length| *length >= LARGE)
        .sum()
}

/// Returns how many of the entries fit into one batch by their number, and by the size of the large ones.
fn batch_len_by_count(entries: &[Committed]) -> usize {
    let mut others = 0;
    let mut large = 0;
    let is_last = |entry: &Committed| {
        others += usize::from(entry.data.len() < WRITE_MIN_BYTES);
        large += large_bytes(std::slice::from_ref(entry));
        others == BATCH_ENTRIES || large >= BATCH_BYTES
    };
    let most = entries.len().min(BATCH_WRITES);
    entries[..most].iter().position(is_last).map_or(most, |at| at + 1)
}

/// Returns how many of the entries fit into one batch by the zeros that they write. Such entries are short, but take
/// space and time like any other write.
fn batch_len_by_zeros(entries: &[Committed]) -> usize {
    let mut zeros = 0;
    let is_too_much = |entry: &Committed| {
        zeros += effects::written(&entry.data).saturating_sub(entry.data.len());
        zeros > BATCH_BYTES
    };
    entries.iter().position(is_too_much).unwrap_or(entries.len()).max(1)
}

/// Estimates the memory that queued entries take.
pub(in crate::node) fn queued_bytes(entries: &[Committed]) -> u64 {
    entries.iter().map(|entry| entry.data.len() as u64 + 128).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use holdfast_storage::log::effects::{Effect, Entry};
    use holdfast_storage::types::{Ino, MAX_WRITE, Term};
    use holdfast_storage::zeros;

    fn entries(lengths: impl IntoIterator<Item = usize>) -> Vec<Committed> {
        let entry = |(at, len)| Committed {
            index: LogIndex(at),
            term: Term(1),
            data: Bytes::from(vec![0; len]),
        };
        (1..).zip(lengths).map(entry).collect()
    }

    fn write(index: u64, data: Bytes) -> Committed {
        let (ino, offset) = (Ino(2), 0);
        let effects = vec![Effect::Write { ino, offset, data }];
        let term = Term(1);
        Committed {
            index: LogIndex(index),
            term,
            data: Entry { term, effects }.encode(),
        }
    }

    #[test]
    fn zeros_that_are_not_carried_count_for_a_batch() {
        let blank: Vec<_> = (1..20).map(|index| write(index, zeros::of(MAX_WRITE))).collect();
        assert_eq!(batch_len_by_zeros(&blank), BATCH_BYTES / MAX_WRITE);
        let carried: Vec<_> = (1..20).map(|index| write(index, vec![1; MAX_WRITE].into())).collect();
        assert_eq!(batch_len_by_zeros(&carried), carried.len());
    }

    #[test]
    fn a_batch_takes_more_writes_than_other_changes() {
        let (write, other) = (WRITE_MIN_BYTES, 100);
        assert_eq!(batch_len_by_count(&entries([write, other])), 2);
        assert_eq!(
            batch_len_by_count(&entries([write].repeat(BATCH_WRITES + 1))),
            BATCH_WRITES
        );
        assert_eq!(
            batch_len_by_count(&entries([other].repeat(BATCH_ENTRIES + 1))),
            BATCH_ENTRIES
        );
        assert_eq!(batch_len_by_count(&entries([1 << 20; 16])), 4);
        // Every second entry is a write, and writes do not count towards `BATCH_ENTRIES`.
        let both = entries([write, other].repeat(BATCH_ENTRIES + 1));
        assert_eq!(batch_len_by_count(&both), 2 * BATCH_ENTRIES);
    }
}
