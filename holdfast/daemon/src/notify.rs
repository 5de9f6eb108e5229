//! Reports the daemon's state to systemd, if systemd has asked for notifications.

use std::sync::LazyLock;
use std::sync::mpsc::{SyncSender, sync_channel};

use holdfast_config::Timers;
pub(crate) use sd_notify::NotifyState as State;

/// The queue of a separate thread that sends the notifications. `sd_notify` blocks while systemd does not read, and the
/// calling threads must stay free to end a lost role.
static QUEUE: LazyLock<SyncSender<State<'static>>> = LazyLock::new(|| {
    let (queue, states) = sync_channel(16);
    let send_all = move || {
        for state in states {
            if let Err(error) = sd_notify::notify(&[state]) {
                tracing::debug!(%error, "cannot notify systemd");
            }
        }
    };
    if let Err(error) = std::thread::Builder::new().name("hf-notify".into()).spawn(send_all) {
        tracing::error!(%error, "cannot start the thread that notifies systemd");
    }
    queue
});

/// Queues a notification. It is not an error if systemd does not listen or the queue is full.
pub(crate) fn send(state: State<'static>) {
    let _ = QUEUE.try_send(state);
}

/// Reports that the daemon has started, and adapts systemd's watchdog to the timers. That must not happen earlier,
/// because it also starts the watchdog.
pub(crate) fn ready(timers: &Timers) {
    send(State::Ready);
    if let Some(configured) = sd_notify::watchdog_enabled() {
        let timeout = timers.service_watchdog(configured);
        send(State::WatchdogUsec(timeout.as_micros().try_into().unwrap_or(u32::MAX)));
    }
}

/// Feeds systemd's watchdog once a second until this value is dropped. It is used while the daemon changes from serving
/// to a resync or back. Nothing else feeds the watchdog then, and syncing and opening the store may take longer than
/// the watchdog's timeout.
pub(crate) struct WatchdogFeeder(
    #[expect(dead_code, reason = "dropping it ends the thread")] std::sync::mpsc::Sender<()>,
);

const FEED_EVERY: std::time::Duration = std::time::Duration::from_secs(1);

impl WatchdogFeeder {
    pub(crate) fn start() -> Self {
        let (end, ended) = std::sync::mpsc::channel::<()>();
        let feed = move || {
            while let Err(std::sync::mpsc::RecvTimeoutError::Timeout) = ended.recv_timeout(FEED_EVERY) {
                send(State::Watchdog);
            }
        };
        // If the thread cannot be started, systemd's watchdog may restart the daemon, which then continues the resync.
        let _ = std::thread::Builder::new().name("hf-alive".into()).spawn(feed);
        Self(end)
    }
}
