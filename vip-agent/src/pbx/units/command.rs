//! A unit that is a set of commands, each a program with its arguments. Only `start` is required.
//!
//! * `start` either exits with 0 or stays in the foreground. It runs in a cgroup of its own (`cgroup`) and outlives
//!   this agent.
//! * `stop` asks the unit to stop. Without it, every process in the cgroup gets SIGTERM.
//! * `status` exits with 0 while the unit runs, with 4, 126 or 127 if it cannot tell, and with any other code if the
//!   unit does not run. Without it, the unit runs while its cgroup has a process.
//! * `kill` reaches what is not in the cgroup, such as containers. It runs after the cgroup has been killed.
//! * `revive` is run like `start`, while a part of the unit still runs.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use holdfast_config::{Unit, UnitControl};
use holdfast_health::catalog::Problem;
use tracing::info;
use vip_agent_core::{Observation, Reported, Seen, Verb};

use super::kind::{self, Shared, UnitKind};
use super::sandbox::Sandbox;
use super::setting::Setting;
use crate::error::{Error, Result, program_of};
use crate::pbx::probes::run;

pub(super) const KILL_WITHIN: Duration = Duration::from_secs(5);
const STATUS_WITHIN: Duration = Duration::from_secs(5);
/// The exit codes with which `status` tells nothing about the unit. 4 means "status unknown" in the scripts of
/// /etc/init.d. A shell exits with 126 or 127 if it cannot run or find a program.
const INCONCLUSIVE_EXIT_CODES: [i32; 3] = [4, 126, 127];

/// A reload can change all of these except `start` while the unit runs.
struct Commands {
    start: Vec<String>,
    stop: Vec<String>,
    status: Vec<String>,
    kill: Vec<String>,
    revive: Vec<String>,
}

impl Commands {
    fn of(unit: &Unit) -> Self {
        let UnitControl::Command {
            start,
            stop,
            status,
            kill,
            revive,
        } = unit.control.clone()
        else {
            unreachable!("a reload replaces a unit whose kind has changed");
        };
        Self {
            start,
            stop,
            status,
            kill,
            revive,
        }
    }
}

pub(super) struct Command {
    commands: Setting<Commands>,
    unit: Arc<Shared>,
    sandbox: Arc<Sandbox>,
}

impl Command {
    pub(super) fn new(config: &Unit, unit: Arc<Shared>, sandbox: Arc<Sandbox>) -> Self {
        Self {
            commands: Setting::new(Commands::of(config)),
            unit,
            sandbox,
        }
    }

    fn has_kill_command(&self) -> bool {
        !self.commands.get().kill.is_empty()
    }

    fn has_nothing_to_stop(&self) -> bool {
        self.unit.ownership.has_started_nothing() && !self.has_kill_command()
    }

    /// Runs `stop` in a new PID namespace, where it can signal no other process. The start may have failed because of a
    /// stale pid file that names an unrelated process.
    async fn clean_up(&self, within: Duration) -> Result<()> {
        let stop = &self.commands.get().stop;
        if stop.is_empty() {
            return Ok(());
        }
        let mut words = ["unshare", "--pid", "--fork", "--mount-proc", "--"]
            .map(String::from)
            .to_vec();
        words.extend_from_slice(stop);
        self.sandbox.run_outside(&words, &self.unit.environment, within).await
    }

    fn describe_death(&self) -> String {
        match self.sandbox.output.last_line() {
            Some(line) => format!("it is not running; last output: {line}"),
            None => "it is not running".to_owned(),
        }
    }

    /// Runs the `status` command. Returns whether it reports the unit as running, or an error if it cannot tell.
    async fn status_reports_running(&self, status: &[String]) -> Result<bool> {
        match run(status, &self.unit.environment, STATUS_WITHIN).await {
            Ok(()) => Ok(true),
            Err(Error::CommandFailed { code: Some(code), .. }) if !INCONCLUSIVE_EXIT_CODES.contains(&code) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

#[async_trait]
impl UnitKind for Command {
    fn reconfigure(&self, unit: &Unit) {
        self.commands.set(Commands::of(unit));
    }

    async fn start(&self) -> Result<()> {
        let start = self.commands.get().start.clone();
        let ended = self.sandbox.run_inside(&start, &self.unit.environment).await;
        if !self.commands.get().status.is_empty() {
            return ended;
        }
        // The processes in the cgroup are all that shows whether the unit runs, so the workers of a server that has
        // crashed must not stay.
        match ended {
            Ok(()) if self.sandbox.cgroup.populated() => Ok(()),
            Ok(()) => Err(Error::unhealthy(format!(
                "`{}` exited and left no process running",
                program_of(&start)
            ))),
            Err(error) => self.sandbox.cgroup.kill().and(Err(error)),
        }
    }

    /// Returns when the `revive` command has ended, which may be never.
    async fn restart_part(&self, verb: Verb) -> Result<()> {
        if verb != Verb::Revive {
            return Err(kind::only_as_a_whole());
        }
        info!(unit = self.unit.name, "running its `revive` command");
        self.sandbox
            .run_inside(&self.commands.get().revive, &self.unit.environment)
            .await
    }

    async fn stop(&self, within: Duration) -> Result<()> {
        if self.has_nothing_to_stop() {
            return self.clean_up(within).await;
        }
        match self.commands.get().stop.as_slice() {
            [] => self.sandbox.cgroup.terminate(),
            stop => self.sandbox.run_outside(stop, &self.unit.environment, within).await,
        }
    }

    /// Kills the cgroup first, because that needs neither a new process nor a disk.
    async fn kill(&self) -> Result<()> {
        let killed = self.sandbox.cgroup.kill();
        if self.has_kill_command() {
            run(&self.commands.get().kill, &self.unit.environment, KILL_WITHIN).await?;
        }
        killed
    }

    /// The `stop` command is the only way to end a unit that has left its cgroup and has no `kill` command.
    async fn stop_escaped_processes(&self) -> Result<()> {
        if self.unit.ownership.runs_outside() && !self.has_kill_command() && !self.has_nothing_to_stop() {
            return self.stop(KILL_WITHIN).await;
        }
        Ok(())
    }

    async fn runs(&self) -> Result<bool> {
        let is_populated = self.sandbox.cgroup.populated();
        let commands = self.commands.get();
        if is_populated || commands.status.is_empty() {
            return Ok(is_populated);
        }
        match self.status_reports_running(&commands.status).await {
            // `pg_ctl status` and its like cannot tell on a standby, where the mount shows no files. The empty cgroup
            // then decides, unless a `kill` command shows that the unit runs elsewhere and `status` does not need the
            // mount.
            Err(_) if commands.kill.is_empty() || self.unit.environment.mount_is_named_in(&commands.status) => {
                Ok(false)
            }
            answer => answer,
        }
    }

    async fn observe(&self) -> Observation {
        let status = &self.commands.get().status;
        if status.is_empty() {
            return match self.sandbox.cgroup.populated() {
                true => Seen::Healthy.into(),
                false => Reported::Dead(self.describe_death()).into(),
            };
        }
        let why = "its `status` command reports that it is not running".to_owned();
        match self.status_reports_running(status).await {
            Ok(true) => Seen::Healthy.into(),
            // `runs` checks the cgroup and asks again, so that one wrong answer is not taken for the unit's death.
            Ok(false) if matches!(self.runs().await, Ok(false)) => Reported::StoppedByStatus(why).into(),
            Ok(false) => Seen::Unhealthy(why).into(),
            Err(error) => self.without_answer(&error),
        }
    }

    fn known_cgroups(&self) -> Vec<PathBuf> {
        self.sandbox.cgroup.directory().into_iter().collect()
    }

    /// Returns `None` if there is a `kill` command, because that shows that a part of the unit runs outside its cgroup.
    async fn cgroups(&self) -> Result<Option<Vec<PathBuf>>> {
        if self.has_kill_command() {
            return Ok(None);
        }
        Ok(self.sandbox.cgroup.occupied().map(|cgroup| vec![cgroup]))
    }

    fn problems(&self) -> Vec<Problem> {
        if self.has_kill_command() {
            return Vec::new();
        }
        self.unit.ownership.problem(&self.unit.name).into_iter().collect()
    }
}
