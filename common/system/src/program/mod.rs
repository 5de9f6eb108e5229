//! Starts other programs. Each has a deadline and a limit on its output, except those of [`unlimited`].
//!
//! A message names a program but never its arguments, because those may hold secrets.

mod piped;
mod running;
#[cfg(test)]
mod tests;

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

pub use self::piped::Piped;
use self::running::Handle;
pub use self::running::{is_any_running, kill_all};

const OUTPUT_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The program must have ended after this long.
    Total(Duration),
    /// The program may run for as long as it reads or writes data, and is ended when it has not for this long.
    Idle(Duration),
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot start `{name}`: {cause}")]
    Start { name: String, cause: io::Error },
    #[error("cannot wait for `{name}`: {cause}")]
    Wait { name: String, cause: io::Error },
    #[error("`{name}` did not finish within {after:?}")]
    Slow { name: String, after: Duration },
    #[error("`{name}` made no progress for {after:?}")]
    Stalled { name: String, after: Duration },
    #[error("`{name}` printed more than {bytes_max} bytes")]
    TooMuchOutput { name: String, bytes_max: usize },
    #[error("`{name}` failed ({status}){}{complaint}", if complaint.is_empty() { "" } else { ": " })]
    Failed {
        name: String,
        status: ExitStatus,
        /// The end of its standard error.
        complaint: String,
    },
}

pub type Result<T> = std::result::Result<T, Error>;

/// What a program has left when it has ended in time, whatever its exit code is.
pub struct Ended {
    pub status: ExitStatus,
    pub output: Vec<u8>,
    /// The last few KiB of its standard error.
    pub errors: Vec<u8>,
    name: String,
}

impl Ended {
    /// Returns the output if the exit code is 0.
    pub fn success(self) -> Result<Vec<u8>> {
        match self.status.success() {
            true => Ok(self.output),
            false => Err(Error::Failed {
                complaint: String::from_utf8_lossy(&self.errors).trim().to_owned(),
                name: self.name,
                status: self.status,
            }),
        }
    }
}

/// Where a program's standard output goes.
#[derive(Debug)]
pub enum Output {
    /// It is returned. A program that prints more than this many bytes is ended.
    Returned(usize),
    /// It is mixed into the standard error, of which only the end is kept.
    WithErrors,
    /// It is this process's own.
    Inherited,
    Discarded,
    File(File),
}

/// A program that is about to be started. By default it has a session of its own and so no terminal, reads nothing, and
/// is killed with its children when it exceeds a limit. A child that outlives it is not waited for.
#[derive(Debug)]
pub struct Program {
    command: Command,
    name: String,
    limit: Limit,
    input: Option<Vec<u8>>,
    output: Output,
    /// Replaces the pipe from which the standard error is read.
    errors: Option<File>,
    is_interactive: bool,
    nice: Option<i32>,
}

impl Program {
    pub fn new(program: impl AsRef<OsStr>, limit: Limit) -> Self {
        let mut command = unlimited(&program);
        // systemd has set these for this process, not for what it starts.
        for name in ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"] {
            command.env_remove(name);
        }
        Self {
            command,
            name: program.as_ref().display().to_string(),
            limit,
            input: None,
            output: Output::Returned(OUTPUT_BYTES_MAX),
            errors: None,
            is_interactive: false,
            nice: None,
        }
    }

    /// Takes the program and its arguments from a list. Messages name what `env` starts, and not `env` itself.
    pub fn from_words(words: &[impl AsRef<str>], limit: Limit) -> Self {
        let words = Vec::from_iter(words.iter().map(AsRef::as_ref));
        let mut program = Self::new(words.first().unwrap_or(&""), limit);
        let mut rest = &words[..];
        while let ["env", tail @ ..] = rest {
            let tail = tail.strip_prefix(&["-C"]).and_then(|it| it.get(1..)).unwrap_or(tail);
            rest = &tail[tail.iter().take_while(|word| word.contains('=')).count()..];
            // The word after an option could be its value.
            if let Some(name) = rest.first().filter(|it| !it.starts_with('-')) {
                program.named(*name);
            }
        }
        program.args(words.iter().skip(1));
        program
    }

    /// Sets the name in messages, such as `restic init`.
    pub fn named(&mut self, name: impl Into<String>) -> &mut Self {
        self.name = name.into();
        self
    }

    pub fn arg(&mut self, argument: impl AsRef<OsStr>) -> &mut Self {
        self.args([argument])
    }

    pub fn args(&mut self, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> &mut Self {
        self.command.args(arguments);
        self
    }

    pub fn env(&mut self, name: impl AsRef<OsStr>, value: impl AsRef<OsStr>) -> &mut Self {
        self.envs([(name, value)])
    }

    pub fn envs(&mut self, variables: impl IntoIterator<Item = (impl AsRef<OsStr>, impl AsRef<OsStr>)>) -> &mut Self {
        self.command.envs(variables);
        self
    }

    pub fn env_clear(&mut self) -> &mut Self {
        self.command.env_clear();
        self
    }

    pub fn current_dir(&mut self, directory: impl Into<PathBuf>) -> &mut Self {
        self.command.current_dir::<&Path>(&directory.into());
        self
    }

    pub fn input(&mut self, bytes: Vec<u8>) -> &mut Self {
        self.input = Some(bytes);
        self
    }

    pub fn output_to(&mut self, output: Output) -> &mut Self {
        self.output = output;
        self
    }

    /// A child that outlives the program can go on writing to a file, but would be killed for writing to a closed pipe.
    pub fn errors_to(&mut self, file: File) -> &mut Self {
        self.errors = Some(file);
        self
    }

    /// Lets the program use this process's terminal, standard input and standard error. When it exceeds a limit or this
    /// thread ends, it gets SIGINT first, so that it can clean up.
    pub fn interactive(&mut self) -> &mut Self {
        self.is_interactive = true;
        self
    }

    /// Sets the program's nice value, if the kernel allows that.
    pub fn nice(&mut self, nice: i32) -> &mut Self {
        self.nice = Some(nice);
        self
    }

    /// Runs the program, and fails unless its exit code is 0. Returns its output.
    pub fn output(&mut self) -> Result<String> {
        Ok(String::from_utf8_lossy(&self.capture()?.success()?).into_owned())
    }

    /// Runs the program, and leaves its exit code to the caller.
    pub fn capture(&mut self) -> Result<Ended> {
        running::run(self, &Handle::default(), None)
    }

    /// Does what `capture` does, but passes each line of the output to `each`. The limit then applies to one line.
    pub fn capture_lines(&mut self, mut each: impl FnMut(&[u8])) -> Result<Ended> {
        running::run(self, &Handle::default(), Some(&mut each))
    }

    /// Does what `capture` does, on another thread, because starting a program waits for as long as its disk hangs.
    /// Dropping the future kills the program.
    pub async fn capture_async(mut self) -> Result<Ended> {
        let (handle, name, limit) = (Handle::default(), self.name.clone(), self.limit);
        let _kills = handle.kill_on_drop();
        let task = tokio::task::spawn_blocking(move || running::run(&mut self, &handle, None));
        let after = match limit {
            Limit::Total(after) => after,
            Limit::Idle(_) => Duration::MAX,
        };
        match tokio::time::timeout(after, task).await {
            Ok(Ok(ended)) => ended,
            Ok(Err(error)) => Err(Error::Wait {
                name,
                cause: error.into(),
            }),
            Err(_) => Err(Error::Slow { name, after }),
        }
    }
}

/// Prepares a program that has no deadline and no limit on its output. This is for a unit, for the command of
/// `holdfast if-active` or `holdfast snapshot run`, and for Holdfast's own processes.
#[expect(clippy::disallowed_methods, reason = "this is the one place that starts programs")]
pub fn unlimited(program: impl AsRef<OsStr>) -> Command {
    Command::new(program)
}
