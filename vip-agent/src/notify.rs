//! Tells systemd that the agent is ready, alive or stopping. Nothing happens if systemd is not the parent.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use holdfast_config::Timers;
use sd_notify::NotifyState;
use tracing::warn;

use crate::error::{Error, Result};
use crate::realtime;

/// `Timers::service_watchdog` relies on a notification at least this often.
const ALIVE_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct Notify {
    queue: SyncSender<NotifyState<'static>>,
    /// How often `alive` must be called, or `None` if the service has no `WatchdogSec=`.
    pub watchdog_every: Option<Duration>,
    /// The timeout that replaces `WatchdogSec=`.
    watchdog_timeout: Option<Duration>,
}

impl Notify {
    /// Starts the thread that sends the notifications. `sd_notify` blocks while systemd does not read, so the VIP would
    /// expire if the agent's loop called it.
    pub(crate) fn start(timers: &Timers) -> Result<Self> {
        let (queue, states) = sync_channel(16);
        let thread = thread::Builder::new().name("notify".to_owned()).spawn(move || {
            // The thread that renews the VIP logs the same failure.
            let _ = realtime::ask_for_priority(realtime::OF_VIP);
            for state in states {
                if let Err(error) = sd_notify::notify(&[state]) {
                    warn!(%error, "cannot notify systemd");
                }
            }
        });
        thread.map_err(Error::io("starting the thread that notifies systemd"))?;
        let watchdog_timeout = sd_notify::watchdog_enabled().map(|configured| timers.service_watchdog(configured));
        Ok(Self {
            queue,
            watchdog_every: watchdog_timeout.map(|_| ALIVE_EVERY),
            watchdog_timeout,
        })
    }

    pub(crate) fn ready(&self) {
        self.send(NotifyState::Ready);
        if let Some(timeout) = self.watchdog_timeout {
            self.send(NotifyState::WatchdogUsec(
                timeout.as_micros().try_into().unwrap_or(u32::MAX),
            ));
        }
    }

    pub(crate) fn alive(&self) {
        self.send(NotifyState::Watchdog);
    }

    /// Extends the service's stop timeout to `within`, or to the 71 minutes that the library can express.
    pub(crate) fn stopping(&self, within: Duration) {
        self.send(NotifyState::Stopping);
        self.send(NotifyState::ExtendTimeoutUsec(
            within.as_micros().try_into().unwrap_or(u32::MAX),
        ));
    }

    fn send(&self, state: NotifyState<'static>) {
        if self.queue.try_send(state).is_err() {
            warn!("systemd does not read its notifications");
        }
    }
}
