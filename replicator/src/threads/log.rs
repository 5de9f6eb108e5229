//! Writes and syncs the log. While one sync is in flight what comes next gathers into the next batch.

use super::{ThreadEvent, ToLoop};
use crate::batch::Batch;
use crate::core::Persist;
use crate::disk_health::{DiskHealth, Work};
use crate::dropped::Drops;
use crate::last_changed::BeforeCrash;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::error::chain;
use holdfast_storage::log::{Log, LogError};
use holdfast_storage::types::LogIndex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender};

pub(crate) enum LogWork {
    /// In order; synced together as far as that goes.
    Persist(Vec<Persist>),
    /// Everything up to here is checkpointed.
    Trim(LogIndex),
    /// Nothing more will come.
    End,
}

/// Bytes that a merged batch gathers at most.
const BATCH_BYTES: usize = 6 << 20;

pub(crate) struct LogThread {
    pub(crate) log: Log<RealDisk>,
    pub(crate) work: Receiver<LogWork>,
    pub(crate) to_loop: ToLoop,
    /// Asks for a checkpoint, since the log has no room left.
    pub(crate) need_checkpoint: SyncSender<()>,
    /// `Log::used`, for whoever paces checkpoints.
    pub(crate) used: Arc<AtomicU64>,
    pub(crate) health: Arc<DiskHealth>,
    pub(crate) drops: Arc<Drops>,
    pub(crate) before_crash: Arc<BeforeCrash<RealDisk>>,
    pub(crate) ended: bool,
}

impl LogThread {
    /// Until it is told the end; then everything that was handed in is stable. Or until the log can't be written.
    pub(crate) fn run(mut self) {
        if let Err(error) = self.write_all() {
            // Nothing more is written, so nothing more is ever called stable. The peers are the recovery.
            self.health.fail();
            let why = format!("writing the log failed: {}", chain(&error));
            let _ = self.to_loop.send(ThreadEvent::Failed(why));
        }
    }

    fn write_all(&mut self) -> Result<(), LogError> {
        // What arrived and isn't in a batch yet.
        let mut waiting = VecDeque::new();
        loop {
            if waiting.is_empty() {
                if self.ended {
                    return Ok(());
                }
                match self.work.recv() {
                    Ok(work) => self.take(work, &mut waiting),
                    Err(_) => return Ok(()),
                }
            }
            while let Ok(work) = self.work.try_recv() {
                self.take(work, &mut waiting);
            }
            if let Some(batch) = Batch::next(&mut waiting, BATCH_BYTES) {
                self.write(&batch, &mut waiting)?;
                // While stopping nobody listens any more; the log is written to its end all the same.
                let _ = self.to_loop.send(ThreadEvent::Persisted(batch.number));
            }
            self.used.store(self.log.used(), Ordering::Relaxed);
        }
    }

    fn take(&mut self, work: LogWork, waiting: &mut VecDeque<Persist>) {
        match work {
            LogWork::Trim(index) => self.log.trim(index),
            LogWork::Persist(persists) => waiting.extend(persists),
            LogWork::End => self.ended = true,
        }
    }

    fn write(&mut self, batch: &Batch, waiting: &mut VecDeque<Persist>) -> Result<(), LogError> {
        if let Some(first) = batch.entries.first() {
            self.before_crash.keep_from(first.index, &self.log, &self.health);
            let note = || self.drops.note(&self.log.reader(), first.index, false);
            self.health.watch(Work::Log, note);
        }
        match self.append(batch) {
            Err(LogError::Full) => {
                let health = self.health.clone();
                health.watch(Work::Room, || self.append_when_there_is_room(batch, waiting))
            }
            done => done,
        }
    }

    fn append(&mut self, batch: &Batch) -> Result<(), LogError> {
        let append = || self.log.append(batch.hard_state, &batch.entries);
        self.health.watch(Work::Log, append).map(drop)
    }

    /// Back-pressure: acknowledgements stop until a checkpoint has made room.
    fn append_when_there_is_room(&mut self, batch: &Batch, waiting: &mut VecDeque<Persist>) -> Result<(), LogError> {
        let mut tries_at_the_end = 0;
        loop {
            tries_at_the_end += u32::from(self.ended);
            if tries_at_the_end > 2 {
                return Err(LogError::Full);
            }
            let _ = self.need_checkpoint.try_send(());
            match self.work.recv() {
                Ok(work) => self.take(work, waiting),
                Err(_) => return Err(LogError::Full),
            }
            match self.append(batch) {
                // Nothing was written.
                Err(LogError::Full) => {}
                done => return done,
            }
        }
    }
}
