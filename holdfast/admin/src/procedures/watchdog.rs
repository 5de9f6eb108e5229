//! Watches the runner from another thread, and ends the process when `runner::hang` says so.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use holdfast_host::procedures::{Files, Request};
use rustix::time::{ClockId, clock_gettime};

use super::Console;
use super::record::Record;
use crate::outcome::POLL;
use crate::runner::hang::{Interruption, PROGRESS_WITHIN, interruption};
use crate::words;

/// A thread that is stuck in a system call uses no processor time, and any copying or scanning uses more than this.
const WORK_MIN: Duration = Duration::from_millis(100);

pub(super) struct Watchdog {
    files: Files,
    /// The request that the runner has seen last.
    noticed: Mutex<Option<(Request, SystemTime)>>,
    /// The runner waits for a person or for the cluster, so doing nothing is no fault.
    is_waiting: AtomicBool,
}

fn read_clock(clock: ClockId) -> Duration {
    clock_gettime(clock).try_into().unwrap_or_default()
}

impl Watchdog {
    pub(super) fn new(files: &Files) -> Self {
        Self {
            files: files.clone(),
            noticed: Mutex::default(),
            is_waiting: AtomicBool::new(false),
        }
    }

    fn noticed(&self) -> MutexGuard<'_, Option<(Request, SystemTime)>> {
        self.noticed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the request to the runner, which is to handle it. Only the watchdog handles `Request::Forget`.
    pub(super) fn take_request(&self) -> Option<Request> {
        let request = self.files.last_request().filter(|(it, _)| *it != Request::Forget);
        *self.noticed() = request;
        request.map(|(request, _)| request)
    }

    pub(super) fn set_waiting(&self, is_waiting: bool) {
        self.is_waiting.store(is_waiting, Ordering::Relaxed);
    }

    /// Runs `work` on this thread, and watches it from another.
    pub(super) fn watch<T>(&self, console: &dyn Console, work: impl FnOnce() -> T) -> T {
        self.take_request();
        std::thread::scope(|scope| {
            let (_working, ended) = crossbeam_channel::bounded(0);
            scope.spawn(move || {
                if let Some(why) = self.await_hang(&ended) {
                    console.exit(&why);
                }
            });
            work()
        })
    }

    /// Returns what to tell the operator, or nothing if the work has ended.
    fn await_hang(&self, ended: &Receiver<()>) -> Option<String> {
        let now = || read_clock(ClockId::Monotonic);
        let work = || read_clock(ClockId::ProcessCPUTime).saturating_sub(read_clock(ClockId::ThreadCPUTime));
        let (mut progress, mut unnoticed_since) = ((now(), work()), None);
        while ended.recv_timeout(POLL) == Err(RecvTimeoutError::Timeout) {
            let is_waiting = self.is_waiting.load(Ordering::Relaxed) || holdfast_system::program::is_any_running();
            if is_waiting || work() >= progress.1 + WORK_MIN {
                progress = (now(), work());
            }
            let unnoticed = self.files.last_request().filter(|it| Some(*it) != *self.noticed());
            unnoticed_since = unnoticed.map(|_| unnoticed_since.unwrap_or_else(now));
            let unnoticed = unnoticed
                .zip(unnoticed_since)
                .map(|((it, _), since)| (it, now() - since));
            match interruption(unnoticed, now() - progress.0) {
                Some(Interruption::Requested) => {
                    return Some("`holdfast procedure abort` has interrupted this; see `holdfast status`".to_owned());
                }
                Some(Interruption::Stalled) => return Some(self.note_stall()),
                None => {}
            }
        }
        None
    }

    /// Leaves the record as a failed step would, so that status reports it and the next run undoes what it can.
    fn note_stall(&self) -> String {
        let why = format!(
            "a step has made no progress for {}",
            words::duration(PROGRESS_WITHIN.as_secs())
        );
        if let Ok(Some(mut record)) = Record::read(&self.files) {
            (record.procedure.failure, record.progress.failure) = (Some(why.clone()), Some(why.clone()));
            // The disk may be what hangs.
            let _ = (record.write(&self.files), self.files.ask(Request::Undo));
        }
        format!("{why}. The daemon undoes or continues the procedure; see `holdfast status`")
    }
}
