//! A command that answers by its exit code.

use std::fs::File;
use std::io::Seek;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

use crate::error::{Error, Result};
use crate::units::Environment;

/// How much of the end of the output is kept, and how much of its last line is reported.
const KEPT_BYTES: usize = 4096;
const REPORTED_CHARS: usize = 200;
/// What a pipe can hold.
const PIPE_BYTES: usize = 65_536;

/// Runs the command until it exits, or kills it with all its children when the time is over. A child that outlives the
/// command is not waited for, even if it holds the command's output open.
pub(crate) async fn run(words: &[String], environment: &Environment, within: Duration) -> Result<()> {
    run_with(words, environment, within, None).await
}

/// Runs a command like `run`, and returns its standard output.
pub(crate) async fn output_of(words: &[String], environment: &Environment, within: Duration) -> Result<String> {
    let failed = |source| Error::Io {
        doing: format!("reading the output of `{}`", words.join(" ")),
        source,
    };
    // A file in memory never blocks the command, as a full pipe would.
    let memory = memfd_create("output", MemfdFlags::CLOEXEC).map_err(|error| failed(error.into()))?;
    let mut file = File::from(memory);
    run_with(words, environment, within, Some(file.try_clone().map_err(failed)?)).await?;
    file.rewind()
        .and_then(|()| std::io::read_to_string(file))
        .map_err(failed)
}

async fn run_with(words: &[String], environment: &Environment, within: Duration, stdout: Option<File>) -> Result<()> {
    let text = words.join(" ");
    let spawn_failed = |source| Error::Spawn {
        command: text.clone(),
        source,
    };
    let (reader, writer) = std::io::pipe().map_err(spawn_failed)?;
    let mut reader = pipe::Receiver::from_owned_fd(OwnedFd::from(reader)).map_err(spawn_failed)?;
    let mut command = environment.command(words)?;
    match stdout {
        Some(file) => command.stdout(file),
        None => command.stdout(writer.try_clone().map_err(spawn_failed)?),
    };
    command.stderr(writer);
    let mut child = command.spawn().map_err(spawn_failed)?;
    drop(command);
    let mut group = KillOnDrop(child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)));

    let mut output = Vec::new();
    let exited = async {
        tokio::select! {
            status = child.wait() => return status,
            () = keep_tail(&mut reader, &mut output) => {}
        }
        child.wait().await
    };
    let Ok(status) = tokio::time::timeout(within, exited).await else {
        return Err(Error::CommandSlow {
            command: text,
            after: within,
        });
    };
    group.0 = None;
    let status = status.map_err(|source| Error::Io {
        doing: format!("waiting for `{text}`"),
        source,
    })?;
    if status.success() {
        return Ok(());
    }
    let mut rest = vec![0; PIPE_BYTES];
    if let Ok(length) = rustix::io::read(&reader, &mut rest[..]) {
        output.extend(&rest[..length]);
    }
    Err(Error::CommandFailed {
        command: text,
        code: status.code(),
        status: status.to_string(),
        said: last_line(&output).map_or_else(String::new, |line| format!("; it said: {line}")),
    })
}

/// Kills the process group of a command that has timed out or was abandoned.
struct KillOnDrop(Option<Pid>);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // The group may have ended just now.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Reads until the pipe is closed, and keeps the end of what was read.
async fn keep_tail(reader: &mut pipe::Receiver, tail: &mut Vec<u8>) {
    let mut buffer = [0; 1024];
    while let Ok(length @ 1..) = reader.read(&mut buffer).await {
        tail.extend(&buffer[..length]);
        tail.drain(..tail.len().saturating_sub(KEPT_BYTES));
    }
}

fn last_line(output: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(output);
    let line = text.lines().rev().find(|line| !line.trim().is_empty())?;
    Some(line.chars().take(REPORTED_CHARS).collect())
}
