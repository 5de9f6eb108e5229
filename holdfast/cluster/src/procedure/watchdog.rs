//! Watches the runner from another thread, and ends the process if a step hangs or ignores an abort. `runner::hang` has
//! the rules. The daemon then undoes or continues the procedure from its record.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use holdfast_health::status::words;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};

use super::record::Record;
use crate::client::outcome::POLL;
use crate::procedure::files::{Files, Request};
use crate::procedure::runner::hang::{Interruption, PROGRESS_WITHIN, interruption};
use crate::terminal::{output, signals};

/// This much processor time counts as progress. A thread that is stuck in a system call uses none, and any copying or
/// scanning uses more.
const WORK_MIN: Duration = Duration::from_millis(100);

pub(crate) struct Watchdog {
    files: Files,
    /// The operator's request that the runner has seen last, with the time at which it was made.
    noticed: Mutex<Option<(Request, SystemTime)>>,
    /// The runner waits for a person or for the cluster, so a lack of progress is not a hang.
    is_waiting: AtomicBool,
}

fn read_clock(clock: ClockId) -> Duration {
    clock_gettime(clock).try_into().unwrap_or_default()
}

impl Watchdog {
    pub(crate) fn new(files: &Files) -> Self {
        Self {
            files: files.clone(),
            noticed: Mutex::default(),
            is_waiting: AtomicBool::new(false),
        }
    }

    /// Returns the operator's pending request, and notes that the runner has seen it. `Request::Forget` is left out,
    /// because only the watchdog handles it.
    pub(crate) fn take_request(&self) -> Option<Request> {
        let request = self
            .files
            .last_request()
            .filter(|(request, _)| *request != Request::Forget);
        *self.noticed.lock() = request;
        request.map(|(request, _)| request)
    }

    pub(crate) fn set_waiting(&self, is_waiting: bool) {
        self.is_waiting.store(is_waiting, Ordering::Relaxed);
    }

    /// Runs `work` on this thread, and watches it from another.
    pub(crate) fn watch<T>(&self, work: impl FnOnce() -> T) -> T {
        self.take_request();
        std::thread::scope(|scope| {
            // Nothing is sent. The sender is dropped when `work` returns, which ends the watching thread.
            let (_working, ended) = crossbeam_channel::bounded(0);
            scope.spawn(move || {
                if let Some(why) = self.await_hang(&ended) {
                    output::note(&format!("\nholdfast: {why}"));
                    signals::exit(1);
                }
            });
            work()
        })
    }

    /// Polls until the process must exit, and returns the message for the operator. Returns `None` once `ended` is
    /// disconnected, which means that the work has returned.
    fn await_hang(&self, ended: &Receiver<()>) -> Option<String> {
        let now = || read_clock(ClockId::Monotonic);
        // This is the processor time of all threads but the watchdog's own.
        let work = || read_clock(ClockId::ProcessCPUTime).saturating_sub(read_clock(ClockId::ThreadCPUTime));
        let mut last_progress_at = now();
        let mut work_at_last_progress = work();
        let mut unnoticed_since = None;
        while ended.recv_timeout(POLL) == Err(RecvTimeoutError::Timeout) {
            // An external program has its own deadline, so waiting for one counts as progress.
            let is_waiting = self.is_waiting.load(Ordering::Relaxed) || holdfast_system::program::is_any_running();
            if is_waiting || work() >= work_at_last_progress + WORK_MIN {
                last_progress_at = now();
                work_at_last_progress = work();
            }
            let unnoticed = self
                .files
                .last_request()
                .filter(|request| Some(*request) != *self.noticed.lock());
            unnoticed_since = unnoticed.map(|_| unnoticed_since.unwrap_or_else(now));
            let unnoticed = unnoticed
                .zip(unnoticed_since)
                .map(|((request, _), since)| (request, now() - since));
            match interruption(unnoticed, now() - last_progress_at) {
                Some(Interruption::Requested) => {
                    return Some("`holdfast procedure abort` has interrupted this; see `holdfast status`".to_owned());
                }
                Some(Interruption::Stalled) => return Some(self.note_stall()),
                None => {}
            }
        }
        None
    }

    /// Leaves the record as a failed step would, so that status reports it and the next run undoes what it can. Returns
    /// the message for the operator.
    fn note_stall(&self) -> String {
        let why = format!(
            "a step has made no progress for {}",
            words::duration(PROGRESS_WITHIN.as_secs())
        );
        if let Ok(Some(mut record)) = Record::read(&self.files) {
            record.procedure.failure = Some(why.clone());
            record.progress.failure = Some(why.clone());
            // Errors are ignored, because the disk may be the reason why the step hangs.
            let _ = record.write(&self.files);
            let _ = self.files.ask(Request::Undo);
        }
        format!("{why}. The daemon undoes or continues the procedure; see `holdfast status`")
    }
}
