//! The *follower*: the process that the operator has started for a command that may run a procedure. It starts the same
//! command again as a *worker*, shows the worker's output, and returns its exit code. See `background`.

use std::fs::File;
use std::io::{self, BufRead as _, Write};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, ExitCode};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use holdfast_cluster::client::block_on;
use holdfast_cluster::terminal::background::{MESSAGE_BYTES_MAX, Message, VARIABLE};
use holdfast_cluster::terminal::progress;
use rustix::fs::{MemfdFlags, OFlags, fcntl_setfl, fstat, memfd_create};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socketpair};
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use tokio::signal::unix::{SignalKind, signal};

const POLL_EVERY: Duration = Duration::from_millis(10);

/// A file in memory to which the worker writes, and how much of it has been shown.
struct Transcript {
    file: File,
    shown_bytes: u64,
}

impl Transcript {
    fn new() -> io::Result<Self> {
        let file = memfd_create("holdfast-output", MemfdFlags::empty())?;
        fcntl_setfl(&file, OFlags::APPEND)?;
        Ok(Self {
            file: file.into(),
            shown_bytes: 0,
        })
    }

    /// Copies to `out` what the worker has written since the last call.
    fn show(&mut self, out: &mut dyn Write) {
        let mut buffer = [0; 8192];
        while let Ok(length @ 1..) = self.file.read_at(&mut buffer, self.shown_bytes) {
            progress::clear();
            // The reader may have gone, which changes nothing for the procedure.
            let _ = out.write_all(&buffer[..length]).and_then(|()| out.flush());
            self.shown_bytes += length as u64;
        }
    }
}

/// The follower's handle on the worker process.
struct Worker {
    process: Child,
    socket: Arc<OwnedFd>,
    output: Transcript,
    errors: Transcript,
}

impl Worker {
    fn start() -> io::Result<Self> {
        let output = Transcript::new()?;
        let errors = Transcript::new()?;
        let (socket, worker_socket) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        // A duplicate does not have CLOEXEC, so the worker inherits it.
        let worker_socket = rustix::io::dup(worker_socket)?;
        // If both outputs go to one place, one file keeps their lines in order.
        let stdout = io::stdout();
        let stderr = io::stderr();
        let identity = |file| fstat(file).map(|stat| (stat.st_dev, stat.st_ino)).ok();
        let is_same_file = identity(stdout.as_fd()) == identity(stderr.as_fd());
        let for_errors = rustix::io::dup(if is_same_file { &output.file } else { &errors.file })?;
        let numbers = [
            worker_socket.as_raw_fd(),
            output.file.as_raw_fd(),
            for_errors.as_raw_fd(),
        ];
        // The worker inherits only the duplicate for its standard error, not this descriptor.
        rustix::io::fcntl_setfd(&errors.file, rustix::io::FdFlags::CLOEXEC)?;
        let mut command = holdfast_system::program::unlimited(holdfast_config::version::installed_path()?);
        command.args(std::env::args_os().skip(1));
        command.env(VARIABLE, numbers.map(|number| number.to_string()).join(","));
        // SAFETY: between fork and exec, the closure makes one system call and allocates nothing.
        unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) };
        Ok(Self {
            process: command.spawn()?,
            socket: Arc::new(socket),
            output,
            errors,
        })
    }

    fn show_output(&mut self) {
        self.output.show(&mut io::stdout());
        self.errors.show(&mut io::stderr());
    }

    fn handle_messages(&mut self) {
        let mut buffer = vec![0; MESSAGE_BYTES_MAX];
        while let Ok((length @ 1.., _)) = recv(&self.socket, &mut buffer[..], RecvFlags::DONTWAIT) {
            match serde_json::from_slice(&buffer[..length]) {
                Ok(Message::Progress { done, total, text }) => progress::show(done, total, text),
                Ok(Message::ReadLine) => self.answer(),
                Ok(Message::ClearProgress) | Err(_) => progress::clear(),
            }
        }
    }

    /// Sends the next line of standard input to the worker. It reads on another thread, so that Ctrl-C is still passed
    /// on meanwhile.
    fn answer(&self) {
        let socket = self.socket.clone();
        std::thread::spawn(move || {
            let mut line = Vec::new();
            // The end of the input counts as an empty answer.
            let _ = io::stdin().lock().read_until(b'\n', &mut line);
            line.push(b'\n');
            send(&socket, &line, SendFlags::NOSIGNAL)
        });
    }
}

/// Runs this command in a worker, and follows that until it ends.
pub fn follow() -> Result<ExitCode> {
    block_on(async {
        let mut worker = Worker::start().context("starting the process that runs the command")?;
        let mut interrupts = signal(SignalKind::interrupt()).context("listening for Ctrl-C")?;
        loop {
            // Check for the exit before copying the output, so that the last copy has everything that the worker wrote.
            let status = worker.process.try_wait().context("waiting for the command")?;
            worker.show_output();
            worker.handle_messages();
            if let Some(status) = status {
                progress::clear();
                let code = status.code().or(status.signal().map(|number| 128 + number));
                return Ok(ExitCode::from(code.unwrap_or(1) as u8));
            }
            if tokio::time::timeout(POLL_EVERY, interrupts.recv()).await.is_ok() {
                // Pass Ctrl-C on. This may fail if the worker has just ended.
                let _ = kill_process(Pid::from_child(&worker.process), Signal::INT);
            }
        }
    })
}
