//! Publishes checkpoints when the schedule calls for one, and decides how far the log may be trimmed.
//!
//! A checkpoint syncs the applied state. Crash recovery starts after it, so the log before it can be reused.

use super::checkpoint_schedule::{CheckpointSchedule, Due, Look};
use crate::node::{Limits, Shared};
use holdfast_storage::disk::{Disk, buffer};
use holdfast_storage::error::StoreError;
use holdfast_storage::meta::Meta;
use holdfast_storage::store::checkpoint;
use holdfast_storage::types::LogIndex;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The result of a checkpoint.
pub struct Checkpointed {
    /// The entries up to this index are no longer needed. The driver passes it to the log worker.
    pub trim_to: LogIndex,
    /// False if nothing was applied since the last checkpoint. The driver then waits `POLL_EVERY_MS` before it trims,
    /// or a full log would keep two workers spinning.
    pub has_advanced: bool,
}

pub struct CheckpointWorker<D: Disk, M: Meta> {
    shared: Arc<Shared<D, M>>,
    schedule: CheckpointSchedule,
    /// The free space that a checkpoint needs.
    room_bytes: u64,
}

impl<D: Disk, M: Meta> CheckpointWorker<D, M> {
    pub(in crate::node) fn new(shared: Arc<Shared<D, M>>, limits: &Limits) -> Self {
        Self {
            schedule: CheckpointSchedule::new(shared.log_bytes, limits.idle_checkpoint_polls),
            room_bytes: limits.checkpoint_room_bytes,
            shared,
        }
    }

    /// Makes a checkpoint due, because the log is full.
    pub fn request(&mut self) {
        self.schedule.starve();
    }

    /// Returns the checkpoint that is due, if there is one.
    pub fn poll(&mut self) -> Option<Due> {
        // The poll also serves as the timer that frees unused I/O buffers.
        buffer::release_idle();
        let store = &self.shared.store;
        // Skip the checkpoint on a full disk. A metadata database that runs out of space during a flush has to be
        // reopened.
        if store.space().is_ok_and(|space| space.free < self.room_bytes) {
            return None;
        }
        self.schedule.look(Look {
            used: self.shared.log_used.load(Ordering::Relaxed),
            to_redo: self.shared.log.bytes_between(store.checkpointed(), store.applied()),
            dirty_files: store.data.dirty_files(),
        })
    }

    /// Writes a checkpoint.
    ///
    /// After an error the driver reports `Report::CheckpointFailed` and must not call this again. The kernel may have
    /// dropped the pages that it could not write, and reports that only once. Only redo at the next start restores
    /// them.
    pub fn run(&mut self, due: Due, now_ms: u64) -> Result<Checkpointed, StoreError> {
        let Shared { store, kept, .. } = &*self.shared;
        let before = store.checkpointed();
        let index = checkpoint::run(store).inspect_err(|_| self.shared.health.fail())?;
        // The log is nearly full, so it no longer keeps entries for nodes that resync from this one.
        if due.needs_room {
            kept.give_up();
        }
        Ok(Checkpointed {
            trim_to: kept.trim_to(index, now_ms),
            has_advanced: index != before,
        })
    }
}
