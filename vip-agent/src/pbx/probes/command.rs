//! Runs a short command, such as a probe, whose exit code is its answer.

use std::time::Duration;

use holdfast_system::Program;
use holdfast_system::program::{self, Output};

use crate::error::{Error, Result, program_of};
use crate::pbx::excerpt::excerpt;
use crate::pbx::units::Environment;

/// How much of the last line of the output is reported.
const REPORTED_BYTES: usize = 200;
/// Starting a probe takes far more processor time than answering it. At the priority of a database's busy workers, it
/// would time out before it has asked, and a healthy unit would be killed. This value outweighs 28 of them.
const PROBE_NICE: i32 = -15;

/// Runs the command until it exits, or kills it with all its children when the time is over. A child that outlives the
/// command is not waited for, even if it holds the command's output open.
pub(crate) async fn run(words: &[String], environment: &Environment, within: Duration) -> Result<()> {
    let mut program = environment.program(words, within)?;
    program.output_to(Output::WithErrors);
    finish(program, program_of(words)).await.map(drop)
}

/// Runs a command like `run`, ahead of the PBX's other processes.
pub(super) async fn run_probe(words: &[String], environment: &Environment, within: Duration) -> Result<()> {
    let mut program = environment.program(words, within)?;
    program.output_to(Output::WithErrors).nice(PROBE_NICE);
    finish(program, program_of(words)).await.map(drop)
}

/// Runs a command like `run`, and returns its standard output.
pub(crate) async fn output_of(words: &[String], environment: &Environment, within: Duration) -> Result<String> {
    finish(environment.program(words, within)?, program_of(words)).await
}

async fn finish(program: Program, command: String) -> Result<String> {
    match program.capture_async().await {
        Ok(ended) if ended.status.success() => Ok(String::from_utf8_lossy(&ended.output).into_owned()),
        Ok(ended) => Err(Error::command_failed(command, ended.status, last_line(&ended.errors))),
        Err(program::Error::Start { cause, .. }) => Err(Error::Spawn { command, source: cause }),
        Err(program::Error::Slow { after, .. }) => Err(Error::CommandSlow { command, after }),
        Err(error) => Err(Error::unhealthy(error)),
    }
}

fn last_line(output: &[u8]) -> Option<String> {
    let mut lines = output.rsplit(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end);
    let line = lines.find(|line| !line.is_empty())?;
    Some(excerpt(line, REPORTED_BYTES))
}
