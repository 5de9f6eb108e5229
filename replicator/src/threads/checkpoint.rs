//! Publishes checkpoints when `pace` says so.

use super::log::LogWork;
use super::{ThreadEvent, ToLoop};
use crate::clock::boottime_ms;
use crate::copy::Kept;
use crate::disk_health::DiskHealth;
use crate::pace::{Look, Pace};
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::error::chain;
use holdfast_storage::log::LogReader;
use holdfast_storage::{RealStore, checkpoint};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Looks between two checkpoints of a node that isn't busy.
const QUIET_LOOKS: u32 = 120;
/// What a checkpoint may need: the metadata that is still in memory, and some for the files' own.
const ROOM: u64 = 16 << 20;

pub(crate) struct CheckpointThread {
    pub(crate) store: Arc<RealStore>,
    pub(crate) asked: Receiver<()>,
    pub(crate) log: Sender<LogWork>,
    pub(crate) to_loop: ToLoop,
    pub(crate) health: Arc<DiskHealth>,
    /// Receivers of copies will need entries that this node doesn't.
    pub(crate) kept: Arc<Kept>,
    pub(crate) log_used: Arc<AtomicU64>,
    pub(crate) reader: LogReader<RealDisk>,
    pub(crate) log_total: u64,
}

impl CheckpointThread {
    /// Until the asking side hangs up, or a checkpoint fails.
    pub(crate) fn run(self) {
        let mut pace = Pace::new(self.log_total, QUIET_LOOKS);
        let mut before = self.store.checkpointed();
        loop {
            match self.asked.recv_timeout(LOOK_EVERY) {
                Ok(()) => pace.starve(),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            // A metadata store that runs out of room in the middle has to be opened anew.
            if self.store.space().is_ok_and(|space| space.free < ROOM) {
                continue;
            }
            let look = Look {
                used: self.log_used.load(Ordering::Relaxed),
                to_redo: self
                    .reader
                    .bytes_between(self.store.checkpointed(), self.store.applied()),
                dirty_files: self.store.data.dirty_files(),
            };
            let Some(due) = pace.look(look) else { continue };
            match checkpoint::run(&self.store) {
                Ok(index) => {
                    if index == before {
                        // Applying waits for room, perhaps: asking again at once would only keep two threads busy.
                        self.health.pause(LOOK_EVERY);
                    }
                    before = index;
                    if due.needs_room {
                        self.kept.give_up();
                    }
                    let _ = self.log.send(LogWork::Trim(self.kept.trim_to(index, boottime_ms())));
                }
                // The kernel may have dropped what it couldn't write, and won't say so again: only redo from the last
                // checkpoint, at the next start, makes the files right.
                Err(error) => {
                    self.health.fail();
                    let why = format!("a checkpoint failed: {}", chain(&error));
                    let _ = self.to_loop.send(ThreadEvent::Failed(why));
                    return;
                }
            }
        }
    }
}
