//! Waits for one program, reads its output and enforces its limits.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Seek as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ExitStatus, Stdio};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{self, Pid, PidfdFlags, Signal};
use rustix::time::{ClockId, clock_gettime};

use super::{Ended, Error, Limit, Output, Program, Result};

const ERROR_BYTES_KEPT: usize = 4096;
const PIPE_BYTES: usize = 64 << 10;
/// Retries and the renewal of a lock move a few bytes now and then, which is no progress.
const PROGRESS_BYTES_MIN: u64 = 64 << 10;
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How long a program has between SIGINT and SIGKILL.
const CLEAN_UP_WITHIN: Duration = Duration::from_secs(5);
/// A killed program that has not ended by then waits for a disk, and is reaped later.
const KILLED_WITHIN: Duration = Duration::from_millis(200);
/// `kill_all` waits this long for a program that is being started, because a hung disk can block that.
const STARTED_WITHIN: Duration = Duration::from_secs(5);

/// The programs that run, and whether `kill_all` has been called.
static ALL: Mutex<(Vec<Weak<Mutex<Shared>>>, bool)> = Mutex::new((Vec::new(), false));
/// Held for reading from before a program's start until it is in `ALL`.
static STARTING: RwLock<()> = RwLock::new(());
static UNREAPED: Mutex<Vec<Child>> = Mutex::new(Vec::new());

/// A suspended machine does not use up a program's time.
fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}

#[derive(Default)]
struct Shared {
    /// The program is reaped only under this lock, so a signal cannot reach another process with its id.
    child: Option<Child>,
    is_interactive: bool,
    is_cancelled: bool,
}

/// Lets another thread end a program.
#[derive(Clone, Default)]
pub(super) struct Handle(Arc<Mutex<Shared>>);

pub(super) struct KillOnDrop(Handle);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl Handle {
    pub(super) fn kill_on_drop(&self) -> KillOnDrop {
        KillOnDrop(self.clone())
    }

    fn cancel(&self) {
        let mut shared = self.0.lock();
        shared.is_cancelled = true;
        // The program may have ended just now.
        let _ = match shared.child.as_ref().map(Pid::from_child) {
            Some(pid) if shared.is_interactive => process::kill_process(pid, Signal::INT),
            Some(group) => process::kill_process_group(group, Signal::KILL),
            None => Ok(()),
        };
    }

    fn try_wait(&self) -> io::Result<Option<ExitStatus>> {
        let mut shared = self.0.lock();
        let status = shared.child.as_mut().map_or(Ok(None), Child::try_wait);
        shared.child.take_if(|_| !matches!(status, Ok(None)));
        status
    }

    /// Ends a program that is no longer waited for. `exit` becomes readable when it has ended.
    fn stop(&self, exit: &OwnedFd) {
        self.cancel();
        if self.0.lock().is_interactive {
            await_any(&[exit], CLEAN_UP_WITHIN);
        }
        let Some(mut child) = self.0.lock().child.take() else {
            return;
        };
        let _ = child.kill();
        await_any(&[exit], KILLED_WITHIN);
        UNREAPED.lock().push(child);
        reap();
    }
}

fn reap() {
    UNREAPED.lock().retain_mut(|child| matches!(child.try_wait(), Ok(None)));
}

/// Ends the programs that this process runs, and lets it start no others. Call this just before the process exits.
pub fn kill_all() {
    let mut all = ALL.lock();
    all.1 = true;
    all.0
        .iter()
        .filter_map(Weak::upgrade)
        .for_each(|it| Handle(it).cancel());
    drop(all);
    // A thread that is starting a program kills it itself.
    drop(STARTING.try_write_for(STARTED_WITHIN));
}

/// Returns true while this process waits for a program, which has its own limit.
pub fn is_any_running() -> bool {
    ALL.lock().0.iter().any(|it| it.strong_count() > 0)
}

/// Waits until one of the files is readable. A signal may end the wait early.
fn await_any(files: &[&OwnedFd], within: Duration) {
    let mut polled = Vec::from_iter(files.iter().map(|file| PollFd::new(*file, PollFlags::IN)));
    let _ = poll(&mut polled, Timespec::try_from(within).ok().as_ref());
}

/// The reading end of a pipe, until the pipe is closed, and what has been read from it.
#[derive(Default)]
struct Stream {
    pipe: Option<OwnedFd>,
    bytes: Vec<u8>,
}

impl Stream {
    fn open(&mut self) -> io::Result<io::PipeWriter> {
        let (reader, writer) = io::pipe()?;
        rustix::io::ioctl_fionbio(&reader, true)?;
        self.pipe = Some(reader.into());
        Ok(writer)
    }

    /// Reads what the pipe holds now, and no more, because a child of the program may never stop writing.
    fn read(&mut self) -> io::Result<()> {
        let Some(pipe) = self.pipe.take() else { return Ok(()) };
        let held = rustix::io::ioctl_fionread(&pipe)?.max(PIPE_BYTES as u64);
        let mut file = File::from(pipe).take(held);
        match file.read_to_end(&mut self.bytes) {
            Ok(_) if file.limit() > 0 => return Ok(()),
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            _ => self.pipe = Some(file.into_inner().into()),
        }
        Ok(())
    }
}

/// Returns how many bytes a process and its descendants have read and written.
fn bytes_moved(pid: u32) -> u64 {
    let Ok(process) = procfs::process::Process::new(pid.cast_signed()) else {
        return 0;
    };
    let own = process.io().map_or(0, |io| io.rchar + io.wchar);
    let threads = process.tasks().into_iter().flatten().flatten();
    let children = threads.filter_map(|thread| thread.children().ok()).flatten();
    own + children.map(bytes_moved).sum::<u64>()
}

fn start(program: &mut Program, output: &mut Stream, errors: &mut Stream) -> io::Result<Child> {
    let (command, is_interactive) = (&mut program.command, program.is_interactive);
    let to_errors: OwnedFd = match &program.errors {
        Some(file) => file.try_clone()?.into(),
        None if is_interactive => io::stderr().as_fd().try_clone_to_owned()?,
        None => errors.open()?.into(),
    };
    command.stdout::<Stdio>(match &program.output {
        Output::Returned(_) => output.open()?.into(),
        Output::WithErrors => to_errors.try_clone()?.into(),
        Output::Inherited => Stdio::inherit(),
        Output::Discarded => Stdio::null(),
        Output::File(file) => file.try_clone()?.into(),
    });
    command.stderr(to_errors).stdin(match &program.input {
        // A file in memory never blocks, whether or not the program reads it.
        Some(bytes) => {
            let mut file = File::from(memfd_create("input", MemfdFlags::CLOEXEC)?);
            file.write_all(bytes).and_then(|()| file.rewind())?;
            file.into()
        }
        None if is_interactive => Stdio::inherit(),
        None => Stdio::null(),
    });
    let nice = program.nice;
    let prepare = move || {
        if let Some(nice) = nice {
            let _ = process::setpriority_process(None, nice);
        }
        match is_interactive {
            true => Ok(process::set_parent_process_death_signal(Some(Signal::INT))?),
            false => Ok(process::setsid().map(drop)?),
        }
    };
    // SAFETY: between fork and exec, the closure only makes system calls and allocates nothing.
    let child = unsafe { command.pre_exec(prepare) }.spawn();
    // The command holds the writing ends of the pipes.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    child
}

pub(super) type EachLine<'a> = Option<&'a mut dyn FnMut(&[u8])>;

pub(super) fn run(program: &mut Program, handle: &Handle, each_line: EachLine<'_>) -> Result<Ended> {
    reap();
    let (mut output, mut errors, began) = (Stream::default(), Stream::default(), now());
    let starting = STARTING.read();
    let is_exiting = ALL.lock().1;
    let started = match is_exiting {
        true => Err(ErrorKind::Interrupted.into()),
        false => start(program, &mut output, &mut errors),
    };
    let started =
        started.and_then(
            |mut child| match process::pidfd_open(Pid::from_child(&child), PidfdFlags::empty()) {
                Ok(exit) => Ok((child, exit)),
                Err(error) => child.kill().and_then(|()| child.wait()).and(Err(error.into())),
            },
        );
    let name = program.name.clone();
    let (child, exit) = match started {
        Ok(started) => started,
        Err(cause) => return Err(Error::Start { name, cause }),
    };
    let watch = Watch {
        program,
        handle,
        pid: child.id(),
        exit: &exit,
        began,
    };
    let is_cancelled = {
        let (mut all, mut shared) = (ALL.lock(), handle.0.lock());
        all.0.retain(|it| it.strong_count() > 0);
        all.0.push(Arc::downgrade(&handle.0));
        (shared.child, shared.is_interactive) = (Some(child), program.is_interactive);
        shared.is_cancelled || all.1
    };
    if is_cancelled {
        handle.cancel();
    }
    drop(starting);
    let status = watch.wait(&mut output, &mut errors, each_line);
    Ok(Ended {
        status: status.inspect_err(|_| handle.stop(&exit))?,
        output: output.bytes,
        errors: errors.bytes,
        name,
    })
}

struct Watch<'a> {
    program: &'a Program,
    handle: &'a Handle,
    pid: u32,
    exit: &'a OwnedFd,
    began: Duration,
}

impl Watch<'_> {
    fn wait(&self, output: &mut Stream, errors: &mut Stream, mut each_line: EachLine<'_>) -> Result<ExitStatus> {
        let name = || self.program.name.clone();
        let failed = |cause| Error::Wait { name: name(), cause };
        let (mut since, mut looked, mut moved) = (self.began, self.began, 0);
        loop {
            // The pipes are read after the program has ended, so that they hold all of its output.
            let status = self.handle.try_wait().map_err(failed)?;
            output.read().and_then(|()| errors.read()).map_err(failed)?;
            errors
                .bytes
                .drain(..errors.bytes.len().saturating_sub(ERROR_BYTES_KEPT));
            if let Some(each) = &mut each_line {
                let last = output.bytes.iter().rposition(|byte| *byte == b'\n');
                let whole = status.map_or(last.map_or(0, |at| at + 1), |_| output.bytes.len());
                let lines = output.bytes.drain(..whole);
                lines.as_slice().split_inclusive(|byte| *byte == b'\n').for_each(each);
            }
            if let Output::Returned(bytes_max) = self.program.output
                && output.bytes.len() > bytes_max
            {
                return Err(Error::TooMuchOutput {
                    name: name(),
                    bytes_max,
                });
            }
            if let Some(status) = status {
                return Ok(status);
            }
            if matches!(self.program.limit, Limit::Idle(_)) && now() >= looked + LOOK_EVERY {
                let total = bytes_moved(self.pid);
                looked = now();
                if total.abs_diff(moved) >= PROGRESS_BYTES_MIN {
                    (since, moved) = (looked, total);
                }
            }
            let (Limit::Total(after) | Limit::Idle(after)) = self.program.limit;
            let Some(left) = after.checked_sub(now() - since) else {
                return Err(match self.program.limit {
                    Limit::Total(_) => Error::Slow { name: name(), after },
                    Limit::Idle(_) => Error::Stalled { name: name(), after },
                });
            };
            let pipes = output.pipe.iter().chain(&errors.pipe);
            await_any(&Vec::from_iter(pipes.chain([self.exit])), left.min(LOOK_EVERY));
        }
    }
}
