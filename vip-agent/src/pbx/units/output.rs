//! Copies the output of a unit's commands into this agent's log, line by line.
//!
//! The output goes through a named pipe, which the commands have open for reading too. A service that writes to it
//! therefore does not die of SIGPIPE when this agent exits, and the next agent continues to read.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_config::redact::scrub_patterns;
use holdfast_system::escape::escape;
use parking_lot::Mutex;
use rustix::fs::{Mode, mkfifoat};
use tokio::net::unix::pipe;
use tokio::process::Command;
use tokio::task::JoinHandle;
use tracing::{info, warn};

use crate::error::{Error, Result};

/// Longer lines are cut into pieces: memory stays bounded whatever a unit writes.
const LINE_MAX: usize = 4096;
/// The kernel's default capacity of a pipe.
const PIPE_BYTES: usize = 64 << 10;

pub(super) struct Output {
    pipe: PathBuf,
    reader: Option<(Arc<Reader>, JoinHandle<()>)>,
}

struct Reader {
    unit: String,
    receiver: pipe::Receiver,
    /// The unfinished line, and the last line that was not blank.
    lines: Mutex<(Vec<u8>, String)>,
}

impl Drop for Output {
    fn drop(&mut self) {
        if let Some((_, task)) = &self.reader {
            task.abort();
        }
    }
}

impl Output {
    /// Opens the unit's pipe in the directory `run`. Must be called inside a runtime, which hosts the reading task.
    pub(super) fn of_unit(run: &Path, unit: &str) -> Self {
        let mut output = Self {
            pipe: run.join(format!("{unit}.out")),
            reader: None,
        };
        match output.open(run) {
            Ok(receiver) => {
                let reader = Arc::new(Reader {
                    unit: unit.to_owned(),
                    receiver,
                    lines: Mutex::default(),
                });
                output.reader = Some((reader.clone(), tokio::spawn(reader.follow())));
            }
            Err(error) => warn!(unit, "the unit's output is not logged: {}", error.sentence()),
        }
        output
    }

    #[expect(clippy::disallowed_methods, reason = "it is in root's runtime directory")]
    fn open(&self, run: &Path) -> Result<pipe::Receiver> {
        let failed = Error::io(format!("creating the pipe {}", self.pipe.display()));
        fs::create_dir_all(run).map_err(&failed)?;
        match mkfifoat(rustix::fs::CWD, &self.pipe, Mode::RUSR | Mode::WUSR) {
            Ok(()) | Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(failed(error.into())),
        }
        pipe::OpenOptions::new()
            .read_write(true)
            .open_receiver(&self.pipe)
            .map_err(failed)
    }

    /// Sends the command's output and errors to the pipe. Without a pipe they go to /dev/null, which is better than not
    /// starting.
    #[expect(clippy::disallowed_methods, reason = "it is in root's runtime directory")]
    pub(super) fn attach(&self, command: &mut Command) -> Result<()> {
        let failed = Error::io(format!("opening {}", self.pipe.display()));
        let both = OpenOptions::new().read(true).write(true).open(&self.pipe);
        let both = both
            .or_else(|_| OpenOptions::new().write(true).open("/dev/null"))
            .map_err(&failed)?;
        command.stdout(both.try_clone().map_err(&failed)?).stderr(both);
        Ok(())
    }

    /// Returns the last line for status, without what has the form of a secret.
    pub(super) fn last_line(&self) -> Option<String> {
        let (reader, _) = self.reader.as_ref()?;
        // A command's exit can be noticed before its last output.
        let _ = (0..PIPE_BYTES / LINE_MAX).try_for_each(|_| reader.read());
        let (_, last) = &*reader.lines.lock();
        (!last.is_empty()).then(|| scrub_patterns(last))
    }
}

impl Reader {
    async fn follow(self: Arc<Self>) {
        while self.receiver.readable().await.is_ok() {
            let read = self.receiver.try_io(|| self.read());
            if read.is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock) {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Reads once without waiting, and logs each line that is then complete.
    fn read(&self) -> io::Result<()> {
        let (line, last) = &mut *self.lines.lock();
        let mut buffer = [0; LINE_MAX];
        let length = rustix::io::read(&self.receiver, &mut buffer)?;
        for byte in &buffer[..length] {
            if *byte != b'\n' {
                line.push(*byte);
            }
            if *byte == b'\n' || line.len() == LINE_MAX {
                let text = escape(line.trim_ascii_end());
                if !text.trim().is_empty() {
                    info!(unit = self.unit.as_str(), "{text}");
                    *last = text;
                }
                line.clear();
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the pipe is in a temporary directory")]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_last_line_is_known_before_the_reading_task_has_run() {
        let run = tempfile::tempdir().unwrap();
        let output = Output::of_unit(run.path(), "pbx");
        fs::write(&output.pipe, "starting\n".repeat(2000) + "no database\n\n").unwrap();
        assert_eq!(output.last_line().as_deref(), Some("no database"));
    }
}
