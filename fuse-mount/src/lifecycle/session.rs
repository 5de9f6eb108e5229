//! Runs the threads that serve one mount until it ends.

use fuser::{Config, Filesystem, Notifier, Session, SessionACL};
use parking_lot::{Condvar, Mutex};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use tracing::error;

/// A flag that is set when the last thread of a FUSE session has exited.
#[derive(Default)]
pub(crate) struct Ended {
    flag: Mutex<bool>,
    told: Condvar,
}

impl Ended {
    fn set(&self) {
        *self.flag.lock() = true;
        self.told.notify_all();
    }

    pub(crate) fn get(&self) -> bool {
        *self.flag.lock()
    }

    /// Waits for the flag. Returns false if it was not set within `limit`.
    pub(crate) fn wait(&self, limit: Duration) -> bool {
        let mut flag = self.flag.lock();
        self.told.wait_while_for(&mut flag, |ended| !*ended, limit);
        *flag
    }
}

/// Sets the flag when the thread ends, even after a panic.
struct SetOnDrop(Arc<Ended>);

impl Drop for SetOnDrop {
    fn drop(&mut self) {
        self.0.set();
    }
}

/// Performs the FUSE handshake on a device that is already mounted, and starts the threads that serve it until the
/// connection ends.
pub(crate) fn serve(files: impl Filesystem, device: OwnedFd, threads: usize) -> io::Result<(Arc<Ended>, Notifier)> {
    let mut config = Config::default();
    config.n_threads = Some(threads.max(1));
    // Each thread gets its own descriptor of the device, and so its own queue for replies.
    config.clone_fd = true;
    let session = Session::from_fd(files, device, SessionACL::All, config)?;
    let notifier = session.notifier();
    let ended = Arc::new(Ended::default());
    let at_end = SetOnDrop(Arc::clone(&ended));
    thread::Builder::new().name("fuse-session".into()).spawn(move || {
        let _at_end = at_end;
        if let Err(error) = session.run() {
            error!(%error, "the FUSE session failed");
        }
    })?;
    Ok((ended, notifier))
}
