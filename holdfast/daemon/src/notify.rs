//! Tells systemd how the daemon does, if systemd asked to be told.

use std::sync::LazyLock;
use std::sync::mpsc::{SyncSender, sync_channel};

pub(crate) use sd_notify::NotifyState as State;

/// A separate thread sends, because `sd_notify` blocks while systemd does not read, and callers also end a lost role.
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

/// Nobody may be listening, and that is no fault.
pub(crate) fn send(state: State<'static>) {
    let _ = QUEUE.try_send(state);
}

/// Tells systemd once a second that the daemon lives, while no loop does so: between serving and being copied to, syncing
/// and opening a store may take longer than its watchdog waits. Ends when it is dropped.
pub(crate) struct Alive(#[expect(dead_code, reason = "dropping it ends the thread")] std::sync::mpsc::Sender<()>);

const TELL_EVERY: std::time::Duration = std::time::Duration::from_secs(1);

impl Alive {
    pub(crate) fn tell() -> Self {
        let (end, ended) = std::sync::mpsc::channel::<()>();
        let tell = move || {
            while let Err(std::sync::mpsc::RecvTimeoutError::Timeout) = ended.recv_timeout(TELL_EVERY) {
                send(State::Watchdog);
            }
        };
        // Without the thread systemd may lose patience and start the daemon anew, which goes on with the copy.
        let _ = std::thread::Builder::new().name("hf-alive".into()).spawn(tell);
        Self(end)
    }
}
