//! The cgroup and the output pipe of a unit's commands.

use std::sync::Arc;
use std::time::Duration;

use tokio::process::Child;

use super::cgroup::Cgroup;
use super::output::Output;
use super::{Environment, spawn};
use crate::error::{Error, Result, program_of};

/// The cgroup and the pipe are both named after the unit, so a unit and the one that replaces it share them.
pub(super) struct Sandbox {
    pub(super) cgroup: Cgroup,
    pub(super) output: Output,
}

impl Sandbox {
    /// Runs a command in the unit's cgroup until it exits. Once it has started, cancelling the caller does not kill it.
    pub(super) async fn run_inside(self: &Arc<Self>, words: &[String], environment: &Environment) -> Result<()> {
        let mut command = environment.command(words)?;
        let sandbox = self.clone();
        let text = program_of(words);
        let child = spawn::off_runtime(move || {
            sandbox.output.attach(&mut command)?;
            sandbox.cgroup.attach(&mut command)?;
            spawn::child(&mut command, &text)
        });
        // If a kill cancels this call while it waits here, `group` is dropped and kills the new process. The unit
        // therefore cannot come up after that kill.
        let (child, group) = child.await?;
        self.cgroup.remember_session(child.id());
        group.disarm();
        self.wait(words, child).await
    }

    /// Runs a command outside the cgroup, and kills it when the time is over or the caller is cancelled.
    pub(super) async fn run_outside(
        self: &Arc<Self>,
        words: &[String],
        environment: &Environment,
        within: Duration,
    ) -> Result<()> {
        let mut command = environment.command(words)?;
        let sandbox = self.clone();
        let text = program_of(words);
        let child = spawn::off_runtime(move || {
            sandbox.output.attach(&mut command)?;
            spawn::child(&mut command, &text)
        });
        let ended = tokio::time::timeout(within, async {
            let (child, group) = child.await?;
            let ended = self.wait(words, child).await;
            group.disarm();
            ended
        });
        ended.await.unwrap_or_else(|_| {
            Err(Error::CommandSlow {
                command: program_of(words),
                after: within,
            })
        })
    }

    async fn wait(&self, words: &[String], mut child: Child) -> Result<()> {
        let status = child
            .wait()
            .await
            .map_err(Error::io(format!("waiting for `{}`", program_of(words))))?;
        if status.success() {
            return Ok(());
        }
        Err(Error::command_failed(
            program_of(words),
            status,
            self.output.last_line(),
        ))
    }
}
