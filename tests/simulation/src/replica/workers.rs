//! Runs the product's workers in simulated time. Each job gets a random duration, so that the workers interleave.

use super::{Event, Turn};
use crate::Store;
use crate::disk::FaultyDisk;
use crate::random::Random;
use holdfast_replicator::node::worker::checkpoint_schedule::Due;
use holdfast_replicator::node::worker::{self, ApplyProgress, KeysWanted, LogOutcome, LogWork, POLL_EVERY_MS, Report};
use holdfast_replicator::raft::memory_log::Wanted;
use holdfast_replicator::write::sequencer::Now;
use holdfast_storage::error::chain;
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::types::LogIndex;
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;

type LogWorker = worker::LogWorker<FaultyDisk, SimMeta>;
type ApplyWorker = worker::ApplyWorker<FaultyDisk, SimMeta>;
type CheckpointWorker = worker::CheckpointWorker<FaultyDisk, SimMeta>;
type Reader = worker::Reader<FaultyDisk, SimMeta>;

const POLL_EVERY_US: u64 = POLL_EVERY_MS * 1000;
/// The most reads of old log entries that may be pending: one per peer, and a few left over from a change of leader.
const ENTRY_READS_MAX: u32 = 8;

/// A worker's job. All its disk calls are made at the end of its simulated duration.
pub enum Work {
    Log,
    Apply,
    PollCheckpoint,
    Checkpoint(Due),
    Trim(LogIndex),
    Keys(KeysWanted),
    Entries(Wanted),
}

pub struct Workers {
    pub log: LogWorker,
    /// The apply worker is shared with the simulated disk, which runs it in the middle of a checkpoint.
    apply: Arc<Mutex<ApplyWorker>>,
    pub checkpoint: CheckpointWorker,
    pub reader: Reader,
    is_logging: bool,
    is_applying: bool,
    is_checkpointing: bool,
    entry_reads: u32,
}

impl Workers {
    pub fn new(log: LogWorker, apply: ApplyWorker, checkpoint: CheckpointWorker, reader: Reader) -> Self {
        Self {
            log,
            apply: Arc::new(Mutex::new(apply)),
            checkpoint,
            reader,
            is_logging: false,
            is_applying: false,
            is_checkpointing: false,
            entry_reads: 0,
        }
    }

    pub fn apply(&self) -> MutexGuard<'_, ApplyWorker> {
        self.apply.lock()
    }

    pub fn first_poll() -> (u64, Event) {
        (POLL_EVERY_US, Event::Work(Work::PollCheckpoint))
    }

    pub fn read_keys(wanted: KeysWanted, turn: &mut Turn<'_>) {
        let takes_us = turn.random.between(20, 3000);
        turn.later.push((takes_us, Event::Work(Work::Keys(wanted))));
    }

    pub fn read_entries(&mut self, wanted: Wanted, turn: &mut Turn<'_>) {
        self.entry_reads += 1;
        assert!(self.entry_reads <= ENTRY_READS_MAX, "reads of old entries pile up");
        let takes_us = 1000 * wanted.portion.rest_ms + turn.random.between(100, 20_000);
        turn.later.push((takes_us, Event::Work(Work::Entries(wanted))));
    }

    /// Starts the workers that are idle and have work.
    pub fn begin(&mut self, turn: &mut Turn<'_>) {
        if !self.is_logging && self.log.begin(turn.now) {
            self.is_logging = true;
            schedule(Work::Log, 100, [500, 2000, 10_000], turn);
        }
        if !self.is_applying && self.apply().has_work() {
            self.is_applying = true;
            schedule(Work::Apply, 50, [300, 3000, 30_000], turn);
        }
    }

    pub fn complete(&mut self, work: Work, store: &Store, turn: &mut Turn<'_>) -> Vec<Report> {
        let mut reports = Vec::new();
        match work {
            Work::Log => reports.extend(self.write_log(turn.now)),
            Work::Apply => {
                let progress = self.apply().step(&mut |report| reports.push(report), &mut || {});
                self.is_applying = progress == ApplyProgress::NoSpace;
                if self.is_applying {
                    turn.later.push((POLL_EVERY_US, Event::Work(Work::Apply)));
                }
            }
            Work::PollCheckpoint => match self.checkpoint.poll() {
                Some(due) => {
                    self.is_checkpointing = true;
                    schedule(Work::Checkpoint(due), 500, [2000, 50_000, 400_000], turn);
                }
                None => turn.later.push(Self::first_poll()),
            },
            Work::Checkpoint(due) => reports = self.run_checkpoint(due, store, turn),
            Work::Trim(index) => {
                self.log.push(LogWork::Trim(index));
                turn.later.push(Self::first_poll());
            }
            Work::Keys(wanted) => reports.push(self.reader.read_keys(&wanted)),
            Work::Entries(wanted) => {
                self.entry_reads -= 1;
                reports.push(self.reader.read_entries(wanted));
            }
        }
        note_results(&reports, turn);
        reports
    }

    /// Runs the apply worker until it is idle or out of space.
    fn apply_all(&mut self, turn: &mut Turn<'_>) -> Vec<Report> {
        let mut reports = Vec::new();
        while self.apply().step(&mut |report| reports.push(report), &mut || {}) == ApplyProgress::Worked {}
        note_results(&reports, turn);
        reports
    }

    fn write_log(&mut self, now: Now) -> Option<Report> {
        self.is_logging = false;
        let outcome = self.log.write();
        self.log.finish(now.boot_ms);
        match outcome {
            LogOutcome::Report(report) => Some(report),
            LogOutcome::NeedsCheckpoint => {
                self.checkpoint.request();
                None
            }
        }
    }

    /// Runs a checkpoint. In about half of the cases, the apply worker takes a step between two of the checkpoint's
    /// disk calls.
    fn run_checkpoint(&mut self, due: Due, store: &Store, turn: &mut Turn<'_>) -> Vec<Report> {
        self.is_checkpointing = false;
        let during = Arc::new(Mutex::new(Vec::new()));
        let disk = store.data.disk();
        // If blocks have bypassed the log, the apply worker may wait for this checkpoint. One thread cannot simulate
        // that.
        if turn.random.chance(500) && store.placements.bytes() == 0 {
            let (apply, reports) = (self.apply.clone(), during.clone());
            let step = move || {
                let mut report = |report| reports.lock().push(report);
                apply.lock().step(&mut report, &mut || {});
            };
            disk.beside(turn.random.between(0, 8), Box::new(step));
        }
        let outcome = self.checkpoint.run(due, turn.now.boot_ms);
        disk.nothing_beside();
        let mut reports = std::mem::take(&mut *during.lock());
        match outcome {
            Ok(done) => {
                let pause_us = if done.has_advanced { 10 } else { POLL_EVERY_US };
                turn.later.push((pause_us, Event::Work(Work::Trim(done.trim_to))));
            }
            Err(error) => reports.push(Report::CheckpointFailed(error)),
        }
        reports
    }

    /// Lets the workers make a few more disk calls, so that the process dies in the middle of their work.
    pub fn die(&mut self, disk: &FaultyDisk, now: Now, random: &mut Random) {
        let calls = random.one_of(&[3, 12, 40]);
        disk.dies_after(random.between(0, calls));
        let first = random.between(0, 3);
        for worker in 0..3 {
            match (first + worker) % 3 {
                0 if self.is_logging || self.log.begin(now) => drop(self.write_log(now)),
                1 => drop(self.apply().step(&mut drop, &mut || {})),
                2 if self.is_checkpointing || random.chance(300) => {
                    drop(self.checkpoint.run(Due { needs_room: false }, now.boot_ms));
                }
                _ => {}
            }
        }
    }

    /// Lets the workers finish their queues after the node has stopped. An error means that the log worker would wait
    /// for ever, so the daemon's stop times out.
    pub fn drain(&mut self, turn: &mut Turn<'_>) -> Result<(), String> {
        self.apply_all(turn);
        while !self.log.has_ended() {
            if self.is_logging || self.log.begin(turn.now) {
                self.write_log(turn.now);
                continue;
            }
            self.checkpoint.request();
            let due = self.checkpoint.poll().ok_or("there is no room for a checkpoint")?;
            let done = self.checkpoint.run(due, turn.now.boot_ms);
            self.log
                .push(LogWork::Trim(done.map_err(|error| chain(&error))?.trim_to));
        }
        Ok(())
    }
}

fn note_results(reports: &[Report], turn: &mut Turn<'_>) {
    for report in reports {
        if let Report::CheckResult(part) = report {
            turn.parts.push(part.clone());
        }
    }
}

/// Schedules the end of a job. It takes at least `least_us`, and at most a limit chosen at random from `most_us`.
fn schedule(work: Work, least_us: u64, most_us: [u64; 3], turn: &mut Turn<'_>) {
    let most_us = turn.random.one_of(&most_us);
    turn.later
        .push((turn.random.between(least_us, most_us), Event::Work(work)));
}
