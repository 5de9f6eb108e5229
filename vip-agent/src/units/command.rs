//! A unit that is a set of commands, each a program with its arguments. Only `start` is required.
//!
//! * `start` either exits with 0 or stays in the foreground. It runs in a cgroup of its own (`cgroup`) and outlives this agent.
//! * `stop` asks the unit to stop. Without it, every process in the cgroup gets SIGTERM.
//! * `status` exits with 0 while the unit runs, with 4 if it cannot tell, and with any other code if the unit does not
//!   run. Without it, the unit runs while its cgroup has a process.
//! * `kill` reaches what is not in the cgroup, such as containers. It runs after the cgroup has been killed.
//! * `revive` is run like `start`, while a part of the unit still runs.

use std::time::Duration;

use super::cgroup::Cgroup;
use super::output::Output;
use super::{Environment, Places};
use crate::error::{Error, Result};
use crate::probes::run;

const KILL_WITHIN: Duration = Duration::from_secs(5);
/// As scripts of /etc/init.d have it; and the shell's words for a program that it can't run, or doesn't find.
const SAYS_NOTHING: [i32; 3] = [4, 126, 127];

pub(crate) struct Command {
    start: Vec<String>,
    stop: Vec<String>,
    status: Vec<String>,
    kill: Vec<String>,
    revive: Vec<String>,
    environment: Environment,
    cgroup: Cgroup,
    output: Output,
}

impl Command {
    pub(crate) fn new(
        name: &str,
        [start, stop, status, kill, revive]: [&Vec<String>; 5],
        environment: Environment,
        places: &Places,
    ) -> Self {
        Self {
            start: start.clone(),
            stop: stop.clone(),
            status: status.clone(),
            kill: kill.clone(),
            revive: revive.clone(),
            environment,
            cgroup: Cgroup::of_unit(&places.cgroup, name),
            output: Output::of_unit(&places.run, name),
        }
    }

    /// Returns when the command has ended, which may be never.
    pub(crate) async fn start(&self) -> Result<()> {
        let ended = run_in_cgroup(&self.start, &self.environment, &self.cgroup, &self.output).await;
        if !self.status.is_empty() {
            return ended;
        }
        // The processes in the cgroup are all that shows whether the unit runs, so the workers of a server that has
        // crashed must not stay.
        match ended {
            Ok(()) if self.cgroup.populated() => Ok(()),
            Ok(()) => Err(Error::Unhealthy {
                what: format!("`{}` exited and left no process running", self.start.join(" ")),
            }),
            Err(error) => self.cgroup.kill().and(Err(error)),
        }
    }

    /// As `start`.
    pub(crate) async fn revive(&self) -> Result<()> {
        run_in_cgroup(&self.revive, &self.environment, &self.cgroup, &self.output).await
    }

    pub(crate) async fn stop(&self, within: Duration) -> Result<()> {
        if self.stop.is_empty() {
            return self.cgroup.terminate();
        }
        let mut command = self.environment.command(&self.stop)?;
        command.kill_on_drop(true);
        self.output.attach(&mut command)?;
        let spawned = command.spawn();
        let mut child = spawned.map_err(|source| Error::Spawn {
            command: self.stop.join(" "),
            source,
        })?;
        match tokio::time::timeout(within, child.wait()).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(failed(&self.stop, status, &self.output)),
            Ok(Err(source)) => Err(Error::Io {
                doing: format!("waiting for `{}`", self.stop.join(" ")),
                source,
            }),
            Err(_) => Err(Error::CommandSlow {
                command: self.stop.join(" "),
                after: within,
            }),
        }
    }

    /// The cgroup first: it takes no process to do.
    pub(crate) async fn kill(&self) -> Result<()> {
        let killed = self.cgroup.kill();
        if !self.kill.is_empty() {
            run(&self.kill, &self.environment, KILL_WITHIN).await?;
        }
        killed
    }

    /// Whether anything of it is still there.
    pub(crate) async fn runs(&self, within: Duration) -> Result<bool> {
        if self.cgroup.populated() || self.status.is_empty() {
            return Ok(self.cgroup.populated());
        }
        match self.says_up(within).await {
            // `pg_ctl status` and its like cannot tell on a standby, where the mount shows no files. The empty cgroup then
            // decides, unless a `kill` command shows that the unit runs elsewhere and `status` does not need the mount.
            Err(_) if self.kill.is_empty() || self.environment.mount_is_named_in(&self.status) => Ok(false),
            answer => answer,
        }
    }

    /// Whether the unit has no `status` command and no process left.
    pub(crate) fn has_exited(&self) -> bool {
        self.status.is_empty() && !self.cgroup.populated()
    }

    /// Whether it says that it is up.
    pub(crate) async fn up(&self, within: Duration) -> Result<()> {
        let up = if self.status.is_empty() {
            self.cgroup.populated()
        } else {
            self.says_up(within).await?
        };
        if up {
            Ok(())
        } else {
            Err(Error::Unhealthy {
                what: "its status says that it isn't running".to_owned(),
            })
        }
    }

    async fn says_up(&self, within: Duration) -> Result<bool> {
        match run(&self.status, &self.environment, within).await {
            Ok(()) => Ok(true),
            Err(Error::CommandFailed { code: Some(code), .. }) if !SAYS_NOTHING.contains(&code) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Runs a command in the unit's cgroup until it exits. The command is not killed if the caller is cancelled.
pub(super) async fn run_in_cgroup(
    words: &[String],
    environment: &Environment,
    cgroup: &Cgroup,
    output: &Output,
) -> Result<()> {
    let mut command = environment.command(words)?;
    output.attach(&mut command)?;
    cgroup.attach(&mut command)?;
    let spawned = command.spawn();
    let mut child = spawned.map_err(|source| Error::Spawn {
        command: words.join(" "),
        source,
    })?;
    cgroup.begun(child.id());
    let ended = child.wait().await;
    let status = ended.map_err(|source| Error::Io {
        doing: format!("waiting for `{}`", words.join(" ")),
        source,
    })?;
    if status.success() {
        Ok(())
    } else {
        Err(failed(words, status, output))
    }
}

fn failed(command: &[String], status: std::process::ExitStatus, output: &Output) -> Error {
    let said = output.last_line().map(|line| format!("; it said: {line}"));
    Error::CommandFailed {
        command: command.join(" "),
        code: status.code(),
        status: status.to_string(),
        said: said.unwrap_or_default(),
    }
}
