//! A process beside the daemon that aborts the mount's connection when the daemon is killed.
//!
//! The kernel does that by itself when the last thread has gone. But one that tells it to forget something (`cache::kernel`) may be waiting for
//! a page or a directory that an unanswered request holds, and no signal ends that wait: the daemon would never end, nor that request.

use crate::lifecycle::connection;
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use std::convert::Infallible;
use std::io;
use std::mem::MaybeUninit;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use tracing::warn;

/// Writes when its input ends. What is sent to all of a service's processes is meant for the daemon.
const SCRIPT: &str = "trap '' HUP INT QUIT ABRT TERM; read -r nothing; echo 1";

/// The process ends with this value, and aborts nothing then.
pub(crate) struct Guard {
    _lives: Sender<Infallible>,
}

impl Guard {
    pub(crate) fn of(connection: u32) -> io::Result<Self> {
        // For a core dump (a panic, systemd's watchdog) the kernel waits until all threads stand still, with their descriptors open,
        // even where the limit allows none: the one that waits for a page would never come, and the guard never hear of the end.
        set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
        let (lives, ended) = channel();
        thread::Builder::new().name("fuse-guard".into()).spawn(move || {
            if let Err(error) = keep(connection, &ended) {
                warn!(%error, "cannot start holdfast-guard; if this daemon is killed and does not exit, run `umount -f` on the \
                     mount point");
            }
        })?;
        Ok(Self { _lives: lives })
    }
}

fn keep(connection: u32, ended: &Receiver<Infallible>) -> io::Result<()> {
    // So the pipe is closed when this thread dies, whatever becomes of the others.
    own_descriptors()?;
    let mut guard = Command::new("/bin/sh")
        .args(["-c", SCRIPT, "holdfast-guard"])
        .stdin(Stdio::piped())
        .stdout(connection::abort_file(connection)?)
        .stderr(Stdio::null())
        .spawn()?;
    let Err(_ended) = ended.recv();
    guard.kill()?;
    guard.wait().map(drop)
}

/// Gives this thread a table of its own with the standard streams alone. It takes no signals then: their handlers use the shared one.
fn own_descriptors() -> io::Result<()> {
    let mut all = MaybeUninit::uninit();
    // SAFETY: the set is filled before it is read. This thread holds no descriptor, and hands none to another.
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
