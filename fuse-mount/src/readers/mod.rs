//! Decides which of the FUSE threads wait for the kernel's next request (docs/internals/adr/0050-fewer-requests.md).
//!
//! Usually all of them do, and the kernel wakes them in turn. That costs more than most requests. During a `Burst`, one
//! thread therefore serves alone and waits busily, and the others are parked. One of those watches the serving thread,
//! and releases them all if it is stuck, for example on a disk.
//!
//! fuser owns the threads' loops, so a thread waits at the end of its callback, when its `Turn` is dropped.

mod burst;

use std::os::fd::OwnedFd;
use std::sync::OnceLock;
use std::time::Duration;

use holdfast_system::clock::boottime;
use parking_lot::{Condvar, Mutex, MutexGuard};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

pub(crate) use self::burst::Sender;
use self::burst::{Burst, QUICK};

/// A stuck thread delays the requests of other programs by at most twice this time.
const WATCH_EVERY: Duration = Duration::from_millis(1);
/// A burst ends after this many intervals without a request. It thus outlasts an `fsync`.
const IDLE_INTERVALS: u32 = 10;

#[derive(Default)]
struct State {
    burst: Burst,
    /// The threads that are in no callback, and so wait for a request.
    reading: usize,
    parked: usize,
    /// Counts how often the parked threads were released.
    releases: u64,
    requests: u64,
}

pub(crate) struct Readers {
    state: Mutex<State>,
    released: Condvar,
    /// A descriptor of the connection. It stays unset on a single processor, where a busy wait cannot help.
    device: OnceLock<OwnedFd>,
}

/// A thread's work on one request. Dropping it may block, so no lock and no unsent reply may outlive it.
#[must_use]
pub(crate) struct Turn<'a>(&'a Readers);

impl Readers {
    pub(crate) fn new(threads: usize) -> Self {
        let state = State {
            reading: threads,
            ..State::default()
        };
        Self {
            state: Mutex::new(state),
            released: Condvar::new(),
            device: OnceLock::new(),
        }
    }

    pub(crate) fn mounted(&self, device: OwnedFd) {
        if std::thread::available_parallelism().is_ok_and(|count| count.get() > 1) {
            let _ = self.device.set(device);
        }
    }

    pub(crate) fn requests(&self) -> u64 {
        self.state.lock().requests
    }

    /// Every callback that may wait for a disk must begin with this.
    pub(crate) fn begin(&self, sender: Sender) -> Turn<'_> {
        let now = boottime();
        let mut state = self.state.lock();
        state.requests += 1;
        state.reading -= 1;
        state.burst.note_request(now, sender);
        if !state.burst.is_running() {
            self.release(&mut state);
        }
        Turn(self)
    }

    fn release(&self, state: &mut State) {
        if state.parked > 0 {
            state.reading += std::mem::take(&mut state.parked);
            state.releases += 1;
            self.released.notify_all();
        }
    }

    /// Returns when the parked threads have been released. The first of them is the watcher.
    fn park(&self, state: &mut MutexGuard<'_, State>) {
        let releases = state.releases;
        state.parked += 1;
        if state.parked > 1 {
            return self.released.wait_while(state, |state| state.releases == releases);
        }
        let mut quiet_intervals = 0;
        loop {
            let requests = state.requests;
            self.released
                .wait_while_for(state, |state| state.releases == releases, WATCH_EVERY);
            if state.releases != releases {
                return;
            }
            quiet_intervals = if state.requests == requests {
                quiet_intervals + 1
            } else {
                0
            };
            // A thread that waits busily may also have lost its processor.
            let is_stuck = quiet_intervals > 0 && (state.reading == 0 || self.has_request() == Some(true));
            if is_stuck || quiet_intervals >= IDLE_INTERVALS {
                state.burst.stop();
                return self.release(state);
            }
        }
    }

    /// Returns `None` on a single processor.
    fn has_request(&self) -> Option<bool> {
        let mut polled = [PollFd::new(self.device.get()?, PollFlags::IN)];
        Some(poll(&mut polled, Some(&Timespec::default())) != Ok(0))
    }

    /// Returns when the kernel has a request, or after `QUICK`.
    fn wait_busily(&self, since: Duration) {
        while self.has_request() == Some(false) && boottime() < since + QUICK {
            // The program that is to send the request may be waiting for this processor.
            std::thread::yield_now();
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let now = boottime();
        let mut state = self.0.state.lock();
        state.burst.note_end(now);
        if state.burst.is_running() && state.reading > 0 {
            return self.0.park(&mut state);
        }
        state.reading += 1;
        let expects_request = state.burst.expects_request();
        drop(state);
        if expects_request {
            self.0.wait_busily(now);
        }
    }
}
