//! Copies the output of a unit's commands into this agent's log, line by line.
//!
//! The output goes through a named pipe, which the commands have open for reading too. A service that writes to it
//! therefore does not die of SIGPIPE when this agent exits, and the next agent continues to read.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_config::redact::scrub_patterns;
use holdfast_system::escape::escape;
use parking_lot::Mutex;
use rustix::fs::{Mode, mkfifoat};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::process::Command;
use tokio::task::JoinHandle;
use tracing::{info, warn};

use crate::error::{Error, Result};

/// Longer lines are cut into pieces: memory stays bounded whatever a unit writes.
const LINE_MAX: usize = 4096;

pub(super) struct Output {
    pipe: PathBuf,
    /// The last line that was not blank.
    last: Arc<Mutex<String>>,
    reader: Option<JoinHandle<()>>,
}

impl Drop for Output {
    fn drop(&mut self) {
        if let Some(reader) = &self.reader {
            reader.abort();
        }
    }
}

impl Output {
    /// Opens the unit's pipe in the directory `run`. Must be called inside a runtime, which hosts the reading task.
    pub(super) fn of_unit(run: &Path, unit: &str) -> Self {
        let mut output = Self {
            pipe: run.join(format!("{unit}.out")),
            last: Arc::default(),
            reader: None,
        };
        match output.open(run) {
            Ok(receiver) => {
                output.reader = Some(tokio::spawn(read_lines(unit.to_owned(), receiver, output.last.clone())));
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
        let last = self.last.lock();
        (!last.is_empty()).then(|| scrub_patterns(&last))
    }
}

async fn read_lines(unit: String, mut receiver: pipe::Receiver, last: Arc<Mutex<String>>) {
    let mut line = Vec::new();
    let mut buffer = [0; 1024];
    while let Ok(length) = receiver.read(&mut buffer).await {
        for byte in &buffer[..length] {
            if *byte != b'\n' {
                line.push(*byte);
            }
            if *byte == b'\n' || line.len() == LINE_MAX {
                log_line(&unit, &escape(line.trim_ascii_end()), &last);
                line.clear();
            }
        }
    }
}

fn log_line(unit: &str, line: &str, last: &Mutex<String>) {
    if line.trim().is_empty() {
        return;
    }
    info!(unit, "{line}");
    line.clone_into(&mut last.lock());
}
