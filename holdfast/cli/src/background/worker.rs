//! The process that runs a procedure.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::sync::{Mutex, OnceLock, PoisonError};

use rustix::io::{FdFlags, fcntl_setfd, retry_on_intr};
use rustix::net::{RecvFlags, SendFlags, recv, send};
use rustix::process::{set_parent_process_death_signal, setsid};

use super::{MESSAGE_BYTES_MAX, Message, VARIABLE};

static INHERITED: Mutex<Option<[OwnedFd; 3]>> = Mutex::new(None);
static DETACHED: OnceLock<Follower> = OnceLock::new();

/// The follower of a detached worker. It may be suspended or gone.
pub(crate) struct Follower {
    socket: OwnedFd,
    /// Whether its standard input and its standard error are terminals.
    pub(crate) reads_terminal: bool,
    pub(crate) shows_progress: bool,
}

/// Returns true if a follower has started this process.
///
/// # Safety
/// No other thread may use the environment, and nothing may have closed the descriptors that the process has inherited.
pub unsafe fn become_worker() -> bool {
    let text = std::env::var(VARIABLE).unwrap_or_default();
    let Ok(numbers) = <[RawFd; 3]>::try_from(Vec::from_iter(text.split(',').flat_map(str::parse))) else {
        return false;
    };
    // SAFETY: the caller guarantees both conditions, and the follower has opened these descriptors for this process.
    let files = unsafe {
        std::env::remove_var(VARIABLE);
        numbers.map(|number| OwnedFd::from_raw_fd(number))
    };
    // This fails only for a descriptor that is not open.
    let _ = files.iter().try_for_each(|file| fcntl_setfd(file, FdFlags::CLOEXEC));
    *INHERITED.lock().unwrap_or_else(PoisonError::into_inner) = Some(files);
    true
}

/// Leaves the terminal. This does nothing in a process that has no follower, or has left it. Call it on the main thread.
pub(crate) fn detach() -> io::Result<()> {
    let Some([socket, output, errors]) = INHERITED.lock().unwrap_or_else(PoisonError::into_inner).take() else {
        return Ok(());
    };
    let _ = io::stdout().flush();
    let follower = DETACHED.get_or_init(|| Follower {
        socket,
        reads_terminal: io::stdin().is_terminal(),
        shows_progress: io::stderr().is_terminal(),
    });
    setsid()?;
    set_parent_process_death_signal(None)?;
    replace(libc::STDOUT_FILENO, &output)?;
    replace(libc::STDERR_FILENO, &errors)?;
    // A file or a pipe may have further answers. Reading a terminal would take the input of the operator's shell.
    if follower.reads_terminal {
        replace(libc::STDIN_FILENO, &File::open("/dev/null")?.into())?;
    }
    Ok(())
}

fn replace(stream: RawFd, file: &OwnedFd) -> io::Result<()> {
    // SAFETY: a standard stream has no owner, and stays open throughout.
    match unsafe { libc::dup2(file.as_raw_fd(), stream) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

pub(crate) fn detached() -> Option<&'static Follower> {
    DETACHED.get()
}

impl Follower {
    /// The message is dropped if the follower does not read.
    pub(crate) fn tell(&self, message: &Message) {
        let _ = self.send(message, SendFlags::DONTWAIT);
    }

    /// Returns nothing if the follower has gone.
    pub(crate) fn read_line(&self) -> Vec<u8> {
        let mut line = vec![0; MESSAGE_BYTES_MAX];
        let answer = (self.send(&Message::ReadLine, SendFlags::empty()))
            .and_then(|()| Ok(retry_on_intr(|| recv(&self.socket, &mut line[..], RecvFlags::empty()))?.0));
        line.truncate(answer.unwrap_or(0));
        line
    }

    fn send(&self, message: &Message, flags: SendFlags) -> io::Result<()> {
        let bytes = serde_json::to_vec(message)?;
        Ok(retry_on_intr(|| send(&self.socket, &bytes, flags | SendFlags::NOSIGNAL)).map(drop)?)
    }
}
