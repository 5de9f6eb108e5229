//! A program through which a long stream of data passes. Its limit applies to each read, each write and its end.

use std::io;
use std::process::Stdio;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Child;
use tokio::task::JoinHandle;

use super::{Ended, Error, Limit, Program, Result};

const ERROR_BYTES_KEPT: u64 = 4096;

/// Dropping this kills the program.
pub struct Piped {
    child: Child,
    name: String,
    limit: Limit,
    errors: JoinHandle<Vec<u8>>,
}

impl Program {
    /// Starts the program with pipes for its input and its output. Call this inside a runtime.
    pub fn pipe(self) -> Result<Piped> {
        let (mut command, name) = (tokio::process::Command::from(self.command), self.name);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        match command.stderr(Stdio::piped()).kill_on_drop(true).spawn() {
            Ok(mut child) => Ok(Piped {
                errors: tokio::spawn(beginning_of(child.stderr.take())),
                limit: self.limit,
                child,
                name,
            }),
            Err(cause) => Err(Error::Start { name, cause }),
        }
    }
}

/// Reads a pipe to its end, and returns the first bytes.
async fn beginning_of(pipe: Option<impl AsyncRead + Unpin>) -> Vec<u8> {
    let mut kept = Vec::new();
    if let Some(mut pipe) = pipe {
        let _ = (&mut pipe).take(ERROR_BYTES_KEPT).read_to_end(&mut kept).await;
        let _ = tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await;
    }
    kept
}

async fn in_time<T>(name: &str, limit: Limit, step: impl Future<Output = io::Result<T>>) -> Result<T> {
    let (Limit::Total(after) | Limit::Idle(after)) = limit;
    let name = name.to_owned();
    match tokio::time::timeout(after, step).await {
        Ok(done) => done.map_err(|cause| Error::Wait { name, cause }),
        Err(_) => Err(Error::Stalled { name, after }),
    }
}

impl Piped {
    /// Returns up to this many bytes of the output, and none at its end.
    pub async fn read(&mut self, bytes_max: u64) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if let Some(output) = &mut self.child.stdout {
            in_time(&self.name, self.limit, output.take(bytes_max).read_to_end(&mut bytes)).await?;
        }
        Ok(bytes)
    }

    pub async fn write(&mut self, bytes: &[u8]) -> Result<()> {
        match &mut self.child.stdin {
            Some(input) => in_time(&self.name, self.limit, input.write_all(bytes)).await,
            None => Ok(()),
        }
    }

    /// Closes the input, discards the rest of the output, and fails unless the exit code is 0.
    pub async fn finish(mut self) -> Result<()> {
        let output = beginning_of(self.child.stdout.take());
        let end = async {
            let (status, _) = tokio::join!(self.child.wait(), output);
            Ok((status?, self.errors.await?))
        };
        let (status, errors) = in_time(&self.name, self.limit, end).await?;
        let ended = Ended {
            status,
            output: Vec::new(),
            errors,
            name: self.name,
        };
        ended.success().map(drop)
    }
}
