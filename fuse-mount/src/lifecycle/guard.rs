//! Runs `holdfast-guard`, a separate process that aborts the mount's FUSE connection when the daemon is killed.
//!
//! The kernel normally aborts the connection when the daemon's last thread exits. However, a thread that invalidates
//! the kernel's cache (`cache::kernel`) may be waiting for a page or a directory that an unanswered request has locked.
//! No signal interrupts that wait, so without the guard neither the daemon nor that request would ever end.

use crate::lifecycle::connection;
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use std::convert::Infallible;
use std::io;
use std::mem::MaybeUninit;
use std::process::Stdio;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use tracing::warn;

/// The guard's shell script. When its standard input closes, it writes to its standard output, which is the
/// connection's `abort` file. It ignores signals, because those sent to all processes of the service are meant for the
/// daemon.
const SCRIPT: &str = "trap '' HUP INT QUIT ABRT TERM; read -r nothing; echo 1";

/// The handle of the guard process. Dropping it ends the process without aborting the connection.
pub(crate) struct Guard {
    /// Dropping this sender wakes the thread that owns the guard process.
    _alive: Sender<Infallible>,
}

impl Guard {
    /// Starts the guard for the FUSE connection with this number.
    pub(crate) fn of(connection: u32) -> io::Result<Self> {
        // Disable core dumps. Before a dump (after a panic, or from systemd's watchdog), the kernel waits for all
        // threads to stop and keeps their descriptors open, even if the core size limit is zero. A thread that waits
        // for a page would never stop, so the guard would never see its pipe close.
        set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
        let (alive, ended) = channel();
        thread::Builder::new().name("fuse-guard".into()).spawn(move || {
            if let Err(error) = run_guard(connection, &ended) {
                warn!(%error, "cannot start holdfast-guard; if this daemon is killed and does not exit, run `umount -f` on the \
                     mount point");
            }
        })?;
        Ok(Self { _alive: alive })
    }
}

/// Runs the guard process until the sender of `ended` is dropped.
fn run_guard(connection: u32, ended: &Receiver<Infallible>) -> io::Result<()> {
    // With a private descriptor table, the pipe closes when this thread dies, even if other threads are stuck.
    unshare_descriptors()?;
    let mut guard = holdfast_system::program::unlimited("/bin/sh")
        .args(["-c", SCRIPT, "holdfast-guard"])
        .stdin(Stdio::piped())
        .stdout(connection::abort_file(connection)?)
        .stderr(Stdio::null())
        .spawn()?;
    let Err(_ended) = ended.recv();
    // Kill the guard while its pipe is still open. Otherwise it would write to the `abort` file.
    guard.kill()?;
    guard.wait().map(drop)
}

/// Gives this thread a private descriptor table that holds only the standard streams. It also blocks all signals on
/// this thread, because their handlers use descriptors of the shared table.
fn unshare_descriptors() -> io::Result<()> {
    let mut all = MaybeUninit::uninit();
    // SAFETY: The signal set is filled before it is read. This thread owns no descriptor and passes none to another
    // thread.
    let done = unsafe {
        libc::sigfillset(all.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_BLOCK, all.as_ptr(), std::ptr::null_mut());
        libc::close_range(3, libc::c_uint::MAX, libc::CLOSE_RANGE_UNSHARE.cast_signed())
    };
    if done == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}
