//! A unit that is a set of commands, each a program with its arguments. Only `start` is required.
//!
//! * `start` either exits with 0 or stays in the foreground. It runs in a cgroup of its own (`cgroup`) and outlives this agent.
//! * `stop` asks the unit to stop. Without it, every process in the cgroup gets SIGTERM.
//! * `status` exits with 0 while the unit runs, with 4 if it cannot tell, and with any other code if the unit does not
//!   run. Without it, the unit runs while its cgroup has a process.
//! * `kill` reaches what is not in the cgroup, such as containers. It runs after the cgroup has been killed.
//! * `revive` is run like `start`, while a part of the unit still runs.

use std::sync::Arc;
use std::time::Duration;

use super::Environment;
use super::sandbox::Sandbox;
use super::setting::Setting;
use crate::error::{Error, Result, program_of};
use crate::pbx::probes::run;

pub(super) const KILL_WITHIN: Duration = Duration::from_secs(5);
/// As scripts of /etc/init.d have it; and the shell's words for a program that it can't run, or doesn't find.
const SAYS_NOTHING: [i32; 3] = [4, 126, 127];

/// The commands that a reload can change while the unit runs.
struct Commands {
    stop: Vec<String>,
    status: Vec<String>,
    kill: Vec<String>,
    revive: Vec<String>,
}

impl Commands {
    fn new(commands: [&Vec<String>; 4]) -> Self {
        let [stop, status, kill, revive] = commands.map(Clone::clone);
        Self {
            stop,
            status,
            kill,
            revive,
        }
    }
}

pub(super) struct Command {
    start: Vec<String>,
    commands: Setting<Commands>,
    environment: Environment,
    sandbox: Arc<Sandbox>,
}

impl Command {
    /// `others` are the `stop`, `status`, `kill` and `revive` commands.
    pub(super) fn new(
        start: &[String],
        others: [&Vec<String>; 4],
        environment: Environment,
        sandbox: Arc<Sandbox>,
    ) -> Self {
        Self {
            start: start.to_vec(),
            commands: Setting::new(Commands::new(others)),
            environment,
            sandbox,
        }
    }

    pub(super) fn reconfigure(&self, others: [&Vec<String>; 4]) {
        self.commands.set(Commands::new(others));
    }

    /// Returns when the command has ended, which may be never.
    pub(super) async fn start(&self) -> Result<()> {
        let ended = self.sandbox.run_inside(&self.start, &self.environment).await;
        if !self.commands.get().status.is_empty() {
            return ended;
        }
        // The processes in the cgroup are all that shows whether the unit runs, so the workers of a server that has
        // crashed must not stay.
        match ended {
            Ok(()) if self.sandbox.cgroup.populated() => Ok(()),
            Ok(()) => Err(Error::Unhealthy {
                what: format!("`{}` exited and left no process running", program_of(&self.start)),
            }),
            Err(error) => self.sandbox.cgroup.kill().and(Err(error)),
        }
    }

    /// Returns when the command has ended, which may be never.
    pub(super) async fn revive(&self) -> Result<()> {
        self.sandbox
            .run_inside(&self.commands.get().revive, &self.environment)
            .await
    }

    pub(super) async fn stop(&self, within: Duration) -> Result<()> {
        match self.commands.get().stop.as_slice() {
            [] => self.sandbox.cgroup.terminate(),
            stop => self.sandbox.run_outside(stop, &self.environment, within).await,
        }
    }

    /// Runs `stop` where it can signal no other process. A start may have failed over a pid file that names one.
    pub(super) async fn clean_up(&self, within: Duration) -> Result<()> {
        let stop = self.commands.get().stop.clone();
        if stop.is_empty() {
            return Ok(());
        }
        let words = Vec::from_iter(
            ["unshare", "--pid", "--fork", "--mount-proc", "--"]
                .map(String::from)
                .into_iter()
                .chain(stop),
        );
        self.sandbox.run_outside(&words, &self.environment, within).await
    }

    pub(super) fn has_kill_command(&self) -> bool {
        !self.commands.get().kill.is_empty()
    }

    /// Kills the cgroup first, because that needs neither a new process nor a disk.
    pub(super) async fn kill(&self) -> Result<()> {
        let (killed, commands) = (self.sandbox.cgroup.kill(), self.commands.get());
        if !commands.kill.is_empty() {
            run(&commands.kill, &self.environment, KILL_WITHIN).await?;
        }
        killed
    }

    /// Returns the cgroup that has the whole unit. A `kill` command shows that a part of it runs elsewhere.
    pub(super) fn cgroup(&self) -> Option<std::path::PathBuf> {
        self.sandbox
            .cgroup
            .occupied()
            .filter(|_| self.commands.get().kill.is_empty())
    }

    /// Whether anything of it is still there.
    pub(super) async fn runs(&self, within: Duration) -> Result<bool> {
        let (is_populated, commands) = (self.sandbox.cgroup.populated(), self.commands.get());
        if is_populated || commands.status.is_empty() {
            return Ok(is_populated);
        }
        match self.says_up(&commands.status, within).await {
            // `pg_ctl status` and its like cannot tell on a standby, where the mount shows no files. The empty cgroup then
            // decides, unless a `kill` command shows that the unit runs elsewhere and `status` does not need the mount.
            Err(_) if commands.kill.is_empty() || self.environment.mount_is_named_in(&commands.status) => Ok(false),
            answer => answer,
        }
    }

    /// Whether the unit has no `status` command and no process left.
    pub(super) fn has_exited(&self) -> bool {
        self.commands.get().status.is_empty() && !self.sandbox.cgroup.populated()
    }

    /// Whether it says that it is up.
    pub(super) async fn up(&self, within: Duration) -> Result<()> {
        let (is_up, otherwise) = match self.commands.get().status.as_slice() {
            [] => (self.sandbox.cgroup.populated(), "it has no running process"),
            status => (
                self.says_up(status, within).await?,
                "its `status` command reports that it is not running",
            ),
        };
        is_up.then_some(()).ok_or_else(|| Error::Unhealthy {
            what: otherwise.to_owned(),
        })
    }

    async fn says_up(&self, status: &[String], within: Duration) -> Result<bool> {
        match run(status, &self.environment, within).await {
            Ok(()) => Ok(true),
            Err(Error::CommandFailed { code: Some(code), .. }) if !SAYS_NOTHING.contains(&code) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
