//! The worker's side of `background`: the process that runs a procedure, and can detach from its terminal.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::sync::OnceLock;

use holdfast_system::processes::Process;
use parking_lot::Mutex;
use rustix::io::{FdFlags, fcntl_setfd, retry_on_intr};
use rustix::net::{RecvFlags, SendFlags, recv, send};
use rustix::process::{geteuid, set_parent_process_death_signal, setsid};

use super::{MESSAGE_BYTES_MAX, Message, VARIABLE};

/// The descriptors from the follower, until `detach` takes them: the socket, standard output and standard error.
static INHERITED: Mutex<Option<[OwnedFd; 3]>> = Mutex::new(None);
static DETACHED: OnceLock<Follower> = OnceLock::new();

/// The follower of a detached worker. It may be suspended or gone.
pub(crate) struct Follower {
    socket: OwnedFd,
    /// True if the follower's standard input is a terminal.
    pub(crate) reads_terminal: bool,
    /// True if the follower's standard error is a terminal.
    pub(crate) shows_progress: bool,
}

/// Takes over the descriptors that a follower has passed to this process. Returns false if no follower has started it.
///
/// # Safety
/// No other thread may use the environment, and nothing may have closed the descriptors that the process has inherited.
pub unsafe fn become_worker() -> bool {
    let text = std::env::var(VARIABLE).unwrap_or_default();
    let numbers: Vec<RawFd> = text.split(',').flat_map(str::parse).collect();
    let Ok(numbers) = <[RawFd; 3]>::try_from(numbers) else {
        return false;
    };
    // SAFETY: the caller guarantees both conditions, and the follower has opened these descriptors for this process.
    let files = unsafe {
        std::env::remove_var(VARIABLE);
        numbers.map(|number| OwnedFd::from_raw_fd(number))
    };
    // Programs that the worker starts must not inherit the descriptors. This fails only for one that is not open.
    let _ = files.iter().try_for_each(|file| fcntl_setfd(file, FdFlags::CLOEXEC));
    *INHERITED.lock() = Some(files);
    true
}

/// Detaches from the terminal. This does nothing in a process that has no follower, or has detached already. Call it on
/// the main thread.
pub(crate) fn detach() -> io::Result<()> {
    let Some([socket, output, errors]) = INHERITED.lock().take() else {
        return Ok(());
    };
    let _ = io::stdout().flush();
    let follower = DETACHED.get_or_init(|| Follower {
        socket,
        reads_terminal: io::stdin().is_terminal(),
        shows_progress: io::stderr().is_terminal(),
    });
    // From here on, neither the terminal's signals nor the follower's death end this process.
    setsid()?;
    set_parent_process_death_signal(None)?;
    replace(libc::STDOUT_FILENO, &output)?;
    replace(libc::STDERR_FILENO, &errors)?;
    // Reading the terminal would take the input of the operator's shell, so replace it with /dev/null. A file or a pipe
    // stays, because it may have further answers.
    if follower.reads_terminal {
        replace(libc::STDIN_FILENO, &File::open("/dev/null")?.into())?;
    }
    leave_login_session()
}

/// Moves this process into a systemd scope of its own, because logind may kill all processes of a session that ends.
fn leave_login_session() -> io::Result<()> {
    if !Process::with_id("self").cgroups().contains("user.slice") || !geteuid().is_root() {
        return Ok(());
    }
    let id = std::process::id();
    let call = format!(
        "busctl call org.freedesktop.systemd1 /org/freedesktop/systemd1 org.freedesktop.systemd1.Manager \
         StartTransientUnit ssa(sv)a(sa(sv)) holdfast-procedure-{id}.scope fail 2 PIDs au 1 {id} \
         CollectMode s inactive-or-failed 0"
    );
    crate::server::run(&Vec::from_iter(call.split(' '))).map_err(io::Error::other)
}

/// Redirects a standard stream to `file`.
fn replace(stream: RawFd, file: &OwnedFd) -> io::Result<()> {
    // SAFETY: a standard stream has no owner, and stays open throughout.
    match unsafe { libc::dup2(file.as_raw_fd(), stream) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Returns the follower if this process is a worker that has detached.
pub(crate) fn detached() -> Option<&'static Follower> {
    DETACHED.get()
}

impl Follower {
    /// Sends a message without blocking. It is dropped if the follower does not read.
    pub(crate) fn notify(&self, message: &Message) {
        let _ = self.send(message, SendFlags::DONTWAIT);
    }

    /// Waits for the next line from the follower's terminal. The line is empty if the follower has exited.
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
