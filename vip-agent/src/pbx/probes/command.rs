//! A command that answers by its exit code.

use std::fs::File;
use std::io::Seek;
use std::os::fd::OwnedFd;
use std::time::Duration;

use holdfast_logging::escape::escape;
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

use crate::error::{Error, Result, program_of};
use crate::pbx::units::{Environment, spawn};

/// How much of the end of the output is kept, and how much of its last line is reported.
const KEPT_BYTES: usize = 4096;
const REPORTED_BYTES: usize = 200;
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
        doing: format!("reading the output of `{}`", program_of(words)),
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
    let text = program_of(words);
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
    let name = text.clone();
    let spawned = spawn::off_runtime(move || spawn::child(&mut command, &name));

    let mut output = Vec::new();
    let exited = async {
        let (mut child, group) = spawned.await?;
        let status = tokio::select! {
            status = child.wait() => status,
            () = keep_tail(&mut reader, &mut output) => child.wait().await,
        };
        group.disarm();
        status.map_err(|source| Error::Io {
            doing: format!("waiting for `{text}`"),
            source,
        })
    };
    let Ok(status) = tokio::time::timeout(within, exited).await else {
        return Err(Error::CommandSlow {
            command: text,
            after: within,
        });
    };
    let status = status?;
    if status.success() {
        return Ok(());
    }
    let mut rest = vec![0; PIPE_BYTES];
    if let Ok(length) = rustix::io::read(&reader, &mut rest[..]) {
        output.extend(&rest[..length]);
    }
    Err(Error::command_failed(text, status, last_line(&output)))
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
    let mut lines = output.rsplit(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end);
    let line = lines.find(|line| !line.is_empty())?;
    Some(escape(&line[..line.len().min(REPORTED_BYTES)]))
}
