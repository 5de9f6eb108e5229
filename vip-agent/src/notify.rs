//! Tells systemd that the agent is ready, alive or stopping. Nothing happens if systemd is not the parent.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use sd_notify::NotifyState;
use tracing::warn;

use crate::error::{Error, Result};
use crate::realtime;

pub(crate) struct Notify {
    queue: SyncSender<NotifyState<'static>>,
    /// How often `alive` must be called, or `None` if the service has no `WatchdogSec=`.
    pub watchdog_every: Option<Duration>,
}

impl Notify {
    /// Starts the thread that sends the notifications. `sd_notify` blocks while systemd does not read, so the VIP would
    /// expire if the agent's loop called it.
    pub(crate) fn start() -> Result<Self> {
        let (queue, states) = sync_channel(16);
        let thread = thread::Builder::new().name("notify".to_owned()).spawn(move || {
            realtime::ask_for_priority();
            for state in states {
                if let Err(error) = sd_notify::notify(&[state]) {
                    warn!(%error, "cannot notify systemd");
                }
            }
        });
        thread.map_err(|source| Error::Io {
            doing: "starting the thread that notifies systemd".to_owned(),
            source,
        })?;
        let watchdog_every = sd_notify::watchdog_enabled().map(|timeout| timeout / 3);
        Ok(Self { queue, watchdog_every })
    }

    pub(crate) fn ready(&self) {
        self.send(NotifyState::Ready);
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
