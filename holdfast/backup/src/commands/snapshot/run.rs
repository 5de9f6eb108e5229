//! `holdfast snapshot run`: runs a command in a snapshot that lasts as long as this process.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{ExitCode, ExitStatus};

use clap::Args;
use holdfast_cluster::client::{ANSWER_WITHIN, block_on};
use holdfast_cluster::error::Result;
use holdfast_cluster::terminal::target::Target;
use holdfast_proto::control::Snapshot;
use holdfast_proto::snapshot::create_event::Event;
use holdfast_proto::snapshot::{CreateEvent, CreateRequest, DeleteRequest, Ready};
use holdfast_system::escape;
use holdfast_system::program::unlimited;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tonic::Streaming;

use super::{Client, NO_SNAPSHOT, RUN_FAILED, complain};

const CANNOT_EXECUTE: u8 = 126;
const NOT_FOUND: u8 = 127;

const HELP: &str = "\
Examples:
  holdfast snapshot run -- tar -cf /backup/pbx.tar .
  holdfast snapshot run --name nightly --once-per-cluster -- rsync -aHAXS ./ backup:/srv/pbx/

Exit codes:
  125  no snapshot could be taken, or it ended early and the command still exited with 0
  126  the command could not be started
  127  the command was not found
  Otherwise that of the command, or 128 plus the number of the signal that killed it.";

#[derive(Args)]
#[command(after_help = HELP)]
pub struct Run {
    /// The snapshot's name, which is the last part of its path [default: the time in UTC]
    #[arg(long, value_parser = super::name)]
    name: Option<String>,
    /// Of the nodes that start this at the same time, run it on only one, a standby if possible. The others wait, take
    /// over if it fails, and otherwise exit with 0. A success on another node in the last five minutes counts
    #[arg(long, requires = "name")]
    once_per_cluster: bool,
    #[command(flatten)]
    target: Target,
    /// The command and its arguments. It is not passed to a shell
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    #[arg(skip)]
    even_if_done: bool,
}

/// The variable in which the command gets the identity of the file system.
pub(crate) const FILE_SYSTEM: &str = "HOLDFAST_FILE_SYSTEM";

/// The exit code of a run, and its snapshot. The snapshot is `None` if the job has just succeeded on another node.
pub(crate) type Ran = (u8, Option<Ready>);

impl Run {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        Ok(ExitCode::from(block_on(self.in_snapshot())?.0))
    }

    /// Runs `command` in a snapshot when it is this node's turn, as with `--once-per-cluster`. With `even_if_done`, it
    /// runs even if the job has just succeeded on another node.
    pub fn job(name: &str, command: Vec<OsString>, even_if_done: bool, target: Target) -> Result<Ran> {
        let run = Self {
            name: Some(name.to_owned()),
            once_per_cluster: true,
            target,
            command,
            even_if_done,
        };
        block_on(run.in_snapshot())
    }

    /// Takes the snapshot, runs the command in it, and deletes the snapshot.
    async fn in_snapshot(&self) -> Result<Ran> {
        let client = Client::connect(&self.target).await?;
        let request = CreateRequest {
            name: self.name.clone().unwrap_or_default(),
            temporary: true,
            once_per_cluster: self.once_per_cluster,
            even_if_done: self.even_if_done,
        };
        let mut events = client.create(request).await?;
        let ready = loop {
            match client.outcome(&mut events).await? {
                Event::Ready(ready) => break ready,
                Event::DoneBy(node) => {
                    complain(&format!(
                        "nothing to do here, because the command has just succeeded on {node}"
                    ));
                    return Ok((0, None));
                }
                Event::Waiting(_) | Event::Ended(_) => {}
            }
        };
        let snapshot = ready.snapshot.clone().ok_or(NO_SNAPSHOT)?;
        let (code, ended) = match self.supervise(&ready, &snapshot, &mut events).await {
            Ok(outcome) => outcome,
            Err(error) => {
                complain(&format!("cannot run {}: {error}", escape::path(&self.command[0])));
                let is_missing = error.kind() == ErrorKind::NotFound;
                (if is_missing { NOT_FOUND } else { CANNOT_EXECUTE }, false)
            }
        };
        let request = DeleteRequest {
            name: snapshot.name,
            id: snapshot.id,
            exit_code: Some(code.into()),
        };
        // Only the daemon's answer proves that the snapshot has lasted as long as the command.
        match client.delete(request).await {
            _ if ended => {}
            Ok(answer) if answer.ended.is_empty() => return Ok((code, Some(ready))),
            Ok(answer) => report_end(&answer.ended),
            // If the daemon has already removed the snapshot, only its last event says why.
            Err(error) => match client.0.next(ANSWER_WITHIN, &mut events).await.map(|last| last.event) {
                Ok(Some(Event::Ended(why))) => report_end(&why),
                _ => report_end(&error.to_string()),
            },
        }
        Ok((if code == 0 { RUN_FAILED } else { code }, Some(ready)))
    }

    fn spawn(&self, ready: &Ready, snapshot: &Snapshot) -> io::Result<Child> {
        let program = Path::new(&self.command[0]);
        // A relative path such as `./backup.sh` refers to the caller's directory, not to the snapshot, in which the
        // command starts.
        let mut command = Command::from(match program.as_os_str().as_encoded_bytes().contains(&b'/') {
            true => unlimited(std::path::absolute(program)?),
            false => unlimited(program),
        });
        command
            .args(&self.command[1..])
            .current_dir(&snapshot.path)
            .env("PWD", &snapshot.path)
            .env("HOLDFAST_SNAPSHOT", &snapshot.path)
            .env("HOLDFAST_SNAPSHOT_INDEX", snapshot.index.to_string())
            .env("HOLDFAST_CLUSTER", &ready.cluster)
            .env(FILE_SYSTEM, ready.file_system_created_ns.to_string())
            .env("HOLDFAST_NODE", &ready.node);
        // If this process is killed, the snapshot goes with it, and the command has nothing left to read.
        // SAFETY: between fork and exec, the closure makes one system call and allocates nothing.
        unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::TERM))?)) };
        command.spawn()
    }

    /// Runs the command and passes signals on to it. Returns its exit code, and whether the snapshot ended meanwhile.
    async fn supervise(
        &self,
        ready: &Ready,
        snapshot: &Snapshot,
        events: &mut Streaming<CreateEvent>,
    ) -> io::Result<(u8, bool)> {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut child = self.spawn(ready, snapshot)?;
        let mut ended = false;
        loop {
            let received = tokio::select! {
                status = child.wait() => return Ok((exit_code(status?), ended)),
                event = events.message(), if !ended => {
                    ended = true;
                    match event {
                        Ok(Some(CreateEvent { event: Some(Event::Ended(why)) })) => report_end(&why),
                        _ => report_end("the connection to the daemon was lost"),
                    }
                    continue;
                }
                _ = terminate.recv() => Signal::TERM,
                _ = interrupt.recv() => Signal::INT,
            };
            // Do not forward SIGINT in the foreground. The terminal sends Ctrl-C to the command too, and many programs
            // skip their cleanup at a second one.
            if (received != Signal::INT || !is_in_foreground())
                && let Some(pid) = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()))
            {
                let _ = kill_process(pid, received);
            }
        }
    }
}

/// Returns true if this process is in the foreground process group of its terminal.
fn is_in_foreground() -> bool {
    use std::os::fd::AsRawFd as _;
    // SAFETY: both calls take and return only numbers, and the descriptor is open during them.
    File::open("/dev/tty").is_ok_and(|terminal| unsafe { libc::tcgetpgrp(terminal.as_raw_fd()) == libc::getpgrp() })
}

fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|number| 128 + number));
    code.and_then(|code| code.try_into().ok()).unwrap_or(RUN_FAILED)
}

fn report_end(why: &str) {
    complain(&format!(
        "the snapshot ended before the command did, because {why}. Treat the command's result as incomplete"
    ));
}
