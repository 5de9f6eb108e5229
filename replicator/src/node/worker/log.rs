//! The worker that writes and syncs the log. Everything that arrives during one sync goes into the next batch.

use super::Report;
use super::log_batch::Batch;
use crate::node::Shared;
use crate::node::disk::disk_health::{Stopwatch, Work};
use crate::raft::core::{Persist, Persisted};
use crate::write::sequencer::Now;
use holdfast_storage::disk::Disk;
use holdfast_storage::error::LogError;
use holdfast_storage::log::{Log, Thresholds};
use holdfast_storage::meta::Meta;
use holdfast_storage::store::identity::{FORMAT, Identity};
use holdfast_storage::types::LogIndex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The most bytes that are merged into one batch.
const BATCH_BYTES: u64 = 6 << 20;
/// While the node stops, this many checkpoints may try to make room before the worker gives up.
const CHECKPOINTS_AT_END: u32 = 2;

/// The work that the node and the driver pass to the log worker.
pub enum LogWork {
    /// These are written in order, in as few syncs as possible.
    Persist(Vec<Persist>),
    /// The entries up to this index are no longer needed.
    Trim(LogIndex),
    /// No more entries will come.
    End,
}

/// The result of `LogWorker::write`.
pub enum LogOutcome {
    Report(Report),
    /// The log is full. The batch waits, and with it all acknowledgements, until a checkpoint has made room.
    NeedsCheckpoint,
}

/// Owns the log's writer. For each batch, a driver calls `begin`, `write` and `finish` in turn. The worker has no
/// clock, so the first and the last call give it the time.
pub struct LogWorker<D: Disk, M: Meta> {
    shared: Arc<Shared<D, M>>,
    log: Log<D>,
    /// Decides which appends may bypass the log and go directly to their files.
    thresholds: Thresholds,
    /// True once the store is marked with the format that has bypass entries.
    is_upgraded: bool,
    waiting: VecDeque<Persist>,
    /// The batch that `begin` has prepared. It stays here while the log is full.
    batch: Option<Batch>,
    stopwatch: Stopwatch,
    /// True from a write that found the log full until the next trim.
    is_blocked: bool,
    has_failed: bool,
    is_ending: bool,
    /// How often the log was full since `LogWork::End`.
    checkpoints_at_end: u32,
}

impl<D: Disk, M: Meta> LogWorker<D, M> {
    pub(in crate::node) fn new(shared: Arc<Shared<D, M>>, log: Log<D>, thresholds: Thresholds) -> Self {
        Self {
            thresholds,
            is_upgraded: false,
            shared,
            log,
            waiting: VecDeque::new(),
            batch: None,
            stopwatch: Stopwatch::default(),
            is_blocked: false,
            has_failed: false,
            is_ending: false,
            checkpoints_at_end: 0,
        }
    }

    /// Takes work. A trim happens at once, and writes wait for `begin`.
    pub fn push(&mut self, work: LogWork) {
        match work {
            LogWork::Persist(persists) if !self.has_failed => self.waiting.extend(persists),
            LogWork::Persist(_) => {}
            LogWork::Trim(index) => {
                self.log.trim(index);
                self.shared.log_used.store(self.log.used(), Ordering::Relaxed);
                self.is_blocked = false;
            }
            LogWork::End => self.is_ending = true,
        }
    }

    /// Returns true if the worker will write nothing more.
    pub fn has_ended(&self) -> bool {
        self.has_failed || (self.is_ending && self.batch.is_none() && self.waiting.is_empty())
    }

    /// Prepares the next batch, and returns false if there is none to write now.
    pub fn begin(&mut self, now: Now) -> bool {
        if self.has_failed || self.is_blocked {
            return false;
        }
        // A batch that found the log full is tried again before any later one.
        if self.batch.is_none() {
            let max_bytes = BATCH_BYTES.min(self.shared.log_bytes / 8);
            let Some(batch) = Batch::next(&mut self.waiting, max_bytes as usize) else {
                return false;
            };
            if let Some(first) = batch.entries.first() {
                self.note_overwritten(first.index, now);
            }
            self.batch = Some(batch);
        }
        self.stopwatch = self.shared.health.begin_log_write(now.boot_ms);
        true
    }

    /// Reads what status reports about old entries, before new ones from `first` on replace them.
    fn note_overwritten(&self, first: LogIndex, now: Now) {
        let Shared { health, drops, .. } = &*self.shared;
        self.shared.before_crash.read_before_overwrite(first, &self.log, health);
        let unix_ms = now.wall.secs.max(0).cast_unsigned() * 1000 + u64::from(now.wall.nanos / 1_000_000);
        health.watch(Work::Log, || {
            drops.record_discarded_tail(&self.log.reader(), first, false, unix_ms);
        });
    }

    /// Writes and syncs the batch that `begin` has prepared.
    pub fn write(&mut self) -> LogOutcome {
        let batch = self.batch.take().expect("`begin` has prepared a batch");
        let thresholds = self.may_bypass_log().then_some(self.thresholds);
        let health = &self.shared.health;
        let written_before = self.log.written();
        match self.log.append_placing(batch.hard_state, &batch.entries, thresholds) {
            Ok(synced) => {
                health.end(Work::Room);
                self.shared.log_used.store(self.log.used(), Ordering::Relaxed);
                // Bypassed data counts too, as `Shared::log_written` requires.
                let data_bytes = batch.entries.iter().map(|entry| entry.data.len() as u64).sum();
                let bytes = (self.log.written() - written_before).max(data_bytes);
                self.shared.log_written.fetch_add(bytes, Ordering::Relaxed);
                LogOutcome::Report(Report::Persisted(Persisted::new(batch.number, synced)))
            }
            Err(LogError::Full) if self.checkpoints_at_end < CHECKPOINTS_AT_END => {
                self.checkpoints_at_end += u32::from(self.is_ending);
                health.continue_or_begin(Work::Room);
                self.batch = Some(batch);
                self.is_blocked = true;
                LogOutcome::NeedsCheckpoint
            }
            Err(error) => {
                // Nothing more is written, so no further entry is ever reported as durable. The peers have the data.
                health.fail();
                self.has_failed = true;
                LogOutcome::Report(Report::LogFailed(error))
            }
        }
    }

    /// Returns true if large appends may bypass the log. The store is first marked with the format that has bypass
    /// entries, so that an older release does not open it.
    fn may_bypass_log(&mut self) -> bool {
        let is_allowed = self.shared.may_bypass_log.load(Ordering::Relaxed);
        if is_allowed && !self.is_upgraded {
            // If the mark cannot be written, all data goes through the log, whose own writes report a failing disk.
            self.is_upgraded = Identity::upgrade_to(self.shared.store.data.disk(), FORMAT).is_ok();
        }
        is_allowed && self.is_upgraded
    }

    /// Records how long the write took.
    pub fn finish(&mut self, now_ms: u64) {
        self.shared.health.end_log_write(self.stopwatch, now_ms);
    }
}
