//! Feeds the machine's watchdog timer every second. The timer resets the machine if it is not fed within its timeout.
//! That is the last resort against a PBX that outlives its role and cannot be killed, and against an agent that never
//! comes back.
//!
//! A separate thread uses the device, because some drivers wait for a slow controller in every call. The agent's loop
//! only sets the time until which that thread may feed the timer.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use holdfast_config::{Timers, Watchdog as Settings};
use parking_lot::Mutex;
use tracing::{info, warn};
use vip_agent_core::BootMs;

use crate::clock;

const FEED_EVERY: Duration = Duration::from_secs(1);
/// How long the thread keeps feeding after a call of `Watchdog::feed`. A loop that is silent for longer counts as hung.
const FEED_ALLOWED_FOR: Duration = Duration::from_secs(3);
/// How long the agent waits at its exit for a slow driver to stop the timer.
const END_WITHIN: Duration = Duration::from_secs(2);
/// Writing this character before closing the device stops the timer. A driver that cannot be stopped ignores it.
const MAGIC_CLOSE: &[u8] = b"V";
/// `WDIOC_SETTIMEOUT`, which is `_IOWR('W', 6, int)` on every architecture that Holdfast is built for.
const SET_TIMEOUT: libc::Ioctl = 0xc004_5706_u32 as libc::Ioctl;

/// The agent's handle to the thread that feeds the timer.
pub(crate) struct Watchdog {
    shared: Arc<Shared>,
    /// A message makes the thread stop the timer. If this is dropped instead, the thread exits and the timer runs on.
    end: Sender<()>,
    /// This channel disconnects when the thread has exited.
    thread_exited: Receiver<()>,
}

#[derive(Default)]
struct Shared {
    /// The time until which the thread may feed the timer, in milliseconds of `CLOCK_BOOTTIME`.
    feed_until: AtomicU64,
    /// Why the watchdog does not protect the machine at present, if it does not.
    problem: Mutex<Option<String>>,
}

impl Watchdog {
    pub(crate) fn new(settings: &Settings, timers: &Timers) -> Self {
        let shared = Arc::new(Shared::default());
        let (end, stop_requests) = channel();
        let (exit_guard, thread_exited) = channel();
        let feeder = Feeder {
            settings: Settings {
                timeout: timers.machine_watchdog(settings.timeout),
                ..settings.clone()
            },
            shared: shared.clone(),
            stop_requests,
            _exit_guard: exit_guard,
            device: None,
        };
        let thread = thread::Builder::new()
            .name("watchdog".to_owned())
            .spawn(|| feeder.run());
        if let Err(error) = &thread {
            *shared.problem.lock() = Some(format!("starting a thread failed: {error}"));
        }
        Self {
            shared,
            end,
            thread_exited,
        }
    }

    pub(crate) fn problem(&self) -> Option<String> {
        self.shared.problem.lock().clone()
    }

    /// Lets the thread feed the timer for the next `FEED_ALLOWED_FOR`.
    pub(crate) fn feed(&self, now: BootMs) {
        self.shared
            .feed_until
            .store(now.plus(FEED_ALLOWED_FOR).0, Ordering::Relaxed);
    }

    /// Stops the timer. Call this only if nothing is left on the machine that would need a reset.
    pub(crate) fn end(self) {
        if self.end.send(()).is_ok() {
            let _ = self.thread_exited.recv_timeout(END_WITHIN);
        }
    }
}

/// The state of the thread that feeds the timer.
struct Feeder {
    settings: Settings,
    shared: Arc<Shared>,
    stop_requests: Receiver<()>,
    /// Nothing is sent on this channel. Dropping it tells `Watchdog::end` that the thread has exited.
    _exit_guard: Sender<()>,
    device: Option<File>,
}

impl Feeder {
    fn run(mut self) {
        loop {
            let may_feed = clock::now().boot.0 < self.shared.feed_until.load(Ordering::Relaxed);
            if may_feed {
                let fed = self.feed();
                *self.shared.problem.lock() = fed.err();
            }
            match self.stop_requests.recv_timeout(FEED_EVERY) {
                Err(RecvTimeoutError::Timeout) => {}
                Ok(()) => {
                    if let Some(mut device) = self.device {
                        let _ = device.write_all(MAGIC_CLOSE);
                    }
                    return;
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Feeds the timer once. The first call opens the device, which arms the timer.
    #[expect(clippy::disallowed_methods, reason = "it is a device")]
    fn feed(&mut self) -> Result<(), String> {
        let path = self.settings.device.display();
        let device = match &mut self.device {
            Some(device) => device,
            None => {
                let opened = OpenOptions::new().write(true).open(&self.settings.device);
                let device = opened.map_err(|error| format!("opening {path} failed: {error}"))?;
                self.set_timeout(&device);
                info!(device = %path, "the watchdog is armed");
                self.device.insert(device)
            }
        };
        device
            .write_all(b"\0")
            .map_err(|error| format!("writing to {path} failed: {error}"))
    }

    fn set_timeout(&self, device: &File) {
        let mut seconds = i32::try_from(self.settings.timeout.as_secs()).unwrap_or(i32::MAX);
        // SAFETY: the request takes a pointer to an int, which outlives the call.
        let done = unsafe { libc::ioctl(device.as_raw_fd(), SET_TIMEOUT, &raw mut seconds) };
        if done != 0 {
            let error = std::io::Error::last_os_error();
            warn!(%error, "cannot set the watchdog's timeout, so the driver's default applies");
        }
    }
}
