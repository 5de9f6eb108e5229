//! Identifies processes safely even when the kernel reuses a process id, and runs commands with a time limit.

use std::fs;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

/// A process id together with the process's start time. The pair is never reused while the machine is up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessId {
    pub pid: i32,
    /// The start time, in clock ticks since boot, as in `/proc/PID/stat`.
    pub started: u64,
}

/// Information about a process from `/proc/PID/stat`.
#[derive(Debug, Clone, Serialize)]
pub struct ProcessInfo {
    #[serde(flatten)]
    pub id: ProcessId,
    pub parent: i32,
    pub name: String,
    /// The kernel's state letter: R is running, S is sleeping, D is waiting uninterruptibly and T is stopped. Here, Z
    /// means that the main thread has exited but other threads have not.
    pub state: char,
}

impl ProcessInfo {
    /// Returns `None` if there is no such process, or if it is a zombie whose threads have all exited. Until its last
    /// thread exits, a process counts as alive, because its files and ports are still open.
    pub fn read(pid: i32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The name is enclosed in parentheses and may itself contain parentheses and spaces.
        let (before, after) = (stat.split_once('(')?.1, stat.rfind(')')?);
        let name = before.get(..before.rfind(')')?)?.to_owned();
        let fields: Vec<&str> = stat.get(after + 1..)?.split_whitespace().collect();
        let state = fields.first()?.chars().next()?;
        let parent = fields.get(1)?.parse().ok()?;
        let threads: u32 = fields.get(17)?.parse().ok()?;
        let started = fields.get(19)?.parse().ok()?;
        let living = match state {
            'X' => false,
            'Z' => threads > 1,
            _ => true,
        };
        living.then_some(Self {
            id: ProcessId { pid, started },
            parent,
            name,
            state,
        })
    }
}

/// How long inspecting one process may take.
const LOOK_LIMIT: Duration = Duration::from_millis(500);

/// Calls `look` for every process on the machine. Returns the results, and the ids for which the call timed out.
///
/// A process that waits in `execve` for any hung file system blocks every reader of its `/proc` entries. The timeout
/// keeps such a process from hanging an unrelated lab.
pub fn look_at_all<T: Send + 'static>(look: impl Fn(i32) -> Option<T> + Clone + Send + 'static) -> (Vec<T>, Vec<i32>) {
    let Ok(entries) = fs::read_dir("/proc") else {
        return (Vec::new(), Vec::new());
    };
    let pids: Vec<i32> = entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect();
    let (mut found, mut stuck, mut next) = (Vec::new(), Vec::new(), 0);
    while next < pids.len() {
        let (rest, look) = (pids[next..].to_vec(), look.clone());
        let (sender, results) = std::sync::mpsc::channel();
        // If this thread blocks, it is abandoned and a new one continues. It exits once it is unblocked.
        thread::spawn(move || rest.into_iter().try_for_each(|pid| sender.send(look(pid))));
        while next < pids.len() {
            match results.recv_timeout(LOOK_LIMIT) {
                Ok(one) => found.extend(one),
                Err(_blocked) => {
                    stuck.push(pids[next]);
                    next += 1;
                    break;
                }
            }
            next += 1;
        }
    }
    (found, stuck)
}

/// The file that records which process created a directory. It distinguishes a directory that a killed process left
/// behind from one that is still in use.
const OWNER: &str = "owner";

/// Records this process as the owner of the directory.
pub fn own(directory: &Path) -> Result<()> {
    let own = ProcessId::own().context("this process has an id")?;
    let file = directory.join(OWNER);
    fs::write(&file, serde_json::to_string(&own)?).with_context(|| format!("writing {}", file.display()))
}

/// Returns true if the directory's owner has exited. Returns false if no owner is recorded, since another process may
/// have only just created the directory.
pub fn is_orphaned(directory: &Path) -> bool {
    let owner = fs::read_to_string(directory.join(OWNER)).ok();
    let owner = owner.and_then(|text| serde_json::from_str::<ProcessId>(&text).ok());
    owner.is_some_and(|owner| !owner.alive())
}

impl ProcessId {
    pub fn of(pid: i32) -> Option<Self> {
        ProcessInfo::read(pid).map(|info| info.id)
    }

    pub fn own() -> Option<Self> {
        Self::of(i32::try_from(std::process::id()).ok()?)
    }

    pub fn alive(self) -> bool {
        Self::of(self.pid) == Some(self)
    }

    /// Sends the signal to exactly this process. Returns false if the process has already exited.
    pub fn signal(self, signal: Signal) -> Result<bool> {
        let Some(pid) = Pid::from_raw(self.pid) else {
            return Ok(false);
        };
        let Ok(handle) = pidfd_open(pid, PidfdFlags::empty()) else {
            return Ok(false);
        };
        // The pidfd always refers to the same process. Checking after opening it proves that the id was not reused.
        if !self.alive() {
            return Ok(false);
        }
        match pidfd_send_signal(&handle, signal) {
            Ok(()) => Ok(true),
            Err(rustix::io::Errno::SRCH) => Ok(false),
            Err(error) => Err(error).with_context(|| format!("sending {signal:?} to process {}", self.pid)),
        }
    }
}

/// Reaps the process if it is a child of this one and has exited. Otherwise, does nothing.
pub fn collect(pid: i32) {
    if let Some(pid) = Pid::from_raw(pid) {
        let _not_our_child = rustix::process::waitpid(Some(pid), rustix::process::WaitOptions::NOHANG);
    }
}

/// Waits at most `limit` for the child to exit. Returns false if it is still running.
pub fn wait_child(child: &mut Child, limit: Duration) -> Result<bool> {
    let pid = Pid::from_child(child);
    let handle = pidfd_open(pid, PidfdFlags::empty()).context("opening a handle on a started process")?;
    let timeout = Timespec {
        tv_sec: i64::try_from(limit.as_secs())?,
        tv_nsec: limit.subsec_nanos().into(),
    };
    let mut fds = [PollFd::from_borrowed_fd(handle.as_fd(), PollFlags::IN)];
    Ok(poll(&mut fds, Some(&timeout)).context("waiting for a started process")? > 0)
}

/// Runs a command to completion with an empty standard input. After `limit`, it is killed and an error is returned.
pub fn run(command: &mut Command, limit: Duration) -> Result<Output> {
    run_with_input(command, b"", limit)
}

/// Like `run`, but writes `input` to the command's standard input.
pub fn run_with_input(command: &mut Command, input: &[u8], limit: Duration) -> Result<Output> {
    let shown = show(command);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("starting {shown}"))?;
    let mut stdin = child.stdin.take().context("the child has no input")?;
    let input = input.to_owned();
    // It is not an error if the child does not read its input.
    let writer = thread::spawn(move || drop(stdin.write_all(&input)));
    let stdout = drain(child.stdout.take().context("the child has no output")?);
    let stderr = drain(child.stderr.take().context("the child has no error output")?);
    if !wait_child(&mut child, limit)? {
        child.kill().with_context(|| format!("killing {shown}"))?;
        // A process in an uninterruptible wait exits only later, and must not block the caller.
        if wait_child(&mut child, Duration::from_secs(1))? {
            child.wait()?;
        }
        bail!("{shown} did not finish within {limit:?} and was killed");
    }
    let status = child.wait()?;
    drop(writer);
    // A grandchild may hold the pipes open for longer than the command lives.
    let patience = Duration::from_secs(1);
    let stdout = stdout.recv_timeout(patience).unwrap_or_default();
    let stderr = stderr.recv_timeout(patience).unwrap_or_default();
    Ok(Output { status, stdout, stderr })
}

/// Like `run`, but a non-zero exit code is an error that includes the standard error. Returns the standard output as
/// text.
pub fn run_ok(command: &mut Command, limit: Duration) -> Result<String> {
    let shown = show(command);
    let output = run(command, limit)?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        bail!("{shown}: {}: {}", output.status, said.trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn drain(mut pipe: impl Read + Send + 'static) -> std::sync::mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    thread::spawn(move || {
        let mut all = Vec::new();
        // After a read error, the output that was read so far is still returned.
        drop(pipe.read_to_end(&mut all));
        drop(sender.send(all));
    });
    receiver
}

/// Formats the command line for a message.
pub fn show(command: &Command) -> String {
    let mut words = vec![command.get_program().to_string_lossy().into_owned()];
    words.extend(command.get_args().map(|arg| arg.to_string_lossy().into_owned()));
    format!("`{}`", words.join(" "))
}
