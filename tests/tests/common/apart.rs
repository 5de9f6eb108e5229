//! Threads whose open files no child process inherits.
//!
//! A child process gets a copy of each of its parent's file descriptors and closes the copies at `exec`. If a file is
//! on a mount whose daemon is stopped, that `close` blocks, and so does the thread that spawned the child.

use std::sync::mpsc::channel;
use std::thread;

use super::Pending;

/// Runs `work` on a new thread that has its own file descriptor table. `work` must open its files itself, because
/// descriptors that were opened earlier are not valid on that thread.
pub(crate) fn apart<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Pending<T> {
    let (done, pending) = channel();
    thread::spawn(move || {
        own_files();
        // The receiver may be gone if the caller has timed out.
        drop(done.send(work()));
    });
    Pending(pending)
}

/// Gives the calling thread a private file descriptor table that contains only the standard streams.
fn own_files() {
    const AFTER_STANDARD_STREAMS: libc::c_uint = 3;
    // SAFETY: the call unshares the table first, so other threads keep their descriptors. The work that follows on this
    // thread uses no descriptor that was opened earlier.
    let done = unsafe {
        libc::close_range(
            AFTER_STANDARD_STREAMS,
            libc::c_uint::MAX,
            libc::CLOSE_RANGE_UNSHARE.cast_signed(),
        )
    };
    assert_eq!(done, 0, "close_range: {}", std::io::Error::last_os_error());
}
