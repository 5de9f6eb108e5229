//! `holdfast backup run`, and the hidden `holdfast backup save`. `run` takes a snapshot and starts `save` in it, as a
//! second process that calls restic. When that has ended, `run` checks and prunes the repository.

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use holdfast_cluster::terminal::output::{complain, say};
use holdfast_cluster::terminal::target::Target;
use holdfast_proto::snapshot::record_request::Fact;

use super::{housekeeping, record, record_command, repository};
use crate::commands::snapshot::{self, RUN_FAILED};
use crate::restic::{self, Failed, Job, Occasion, SNAPSHOT};

#[derive(Args)]
pub struct Save {
    /// Keep the backup under this name until `holdfast backup release NAME`
    #[arg(long, value_name = "NAME", value_parser = snapshot::name)]
    keep: Option<String>,
    #[command(flatten)]
    target: Target,
    /// Further options for `restic backup`, after --
    #[arg(last = true, value_name = "OPTION")]
    options: Vec<OsString>,
}

#[derive(Args)]
pub struct Run {
    /// Do nothing if another node has just made a backup. The timer's job uses this
    #[arg(long, conflicts_with = "keep")]
    once_per_cluster: bool,
    #[command(flatten)]
    save: Save,
}

/// Prints the error. Returns restic's exit code if the error has one, and else `otherwise`.
fn exit_code(error: &anyhow::Error, otherwise: u8) -> ExitCode {
    complain(&format!("holdfast: {error:#}"));
    ExitCode::from(error.downcast_ref().map_or(otherwise, Failed::code))
}

impl Run {
    pub(super) fn run(self) -> Result<ExitCode> {
        let target = &self.save.target;
        // The daemon degrades the cluster's health after a reported failure. An error in reporting is ignored, because
        // a daemon that cannot be reached gives no snapshot either.
        let report = |fact| drop(record(target, fact));
        let repository = repository(target).and_then(|opened| {
            opened.check_program()?;
            restic::check_current(&opened, target).map(|()| opened)
        });
        let repository = repository.inspect_err(|error| {
            if self.once_per_cluster {
                report(Fact::CannotStart(format!("{error:#}")));
            }
        })?;
        if let Some(name) = &self.save.keep {
            restic::check_name(&repository, &target.status()?.cluster, name)?;
        }
        report(Fact::Started(true));
        let outcome = self.back_up();
        if let Some(name) = &self.save.keep {
            let outcome = outcome.as_ref().map_err(|(error, _)| anyhow::anyhow!("{error:#}"));
            record_command(target, format!("backup run --keep {name}"), &outcome);
        }
        match outcome {
            Ok(true) => {}
            Ok(false) => return Ok(ExitCode::SUCCESS),
            Err((error, code)) => {
                report(Fact::Failed(format!("{error:#}")));
                return Ok(exit_code(&error, code));
            }
        }
        // Checking and pruning can take hours, so they run after the snapshot has been deleted. They record their own
        // failures.
        let occasion = if self.once_per_cluster {
            Occasion::Timer
        } else {
            Occasion::Operator
        };
        let done = housekeeping(&repository, target).and_then(|housekeeping| housekeeping.after_backup(occasion));
        let done = done.context("after the backup was saved");
        Ok(done.map_or_else(|error| exit_code(&error, 1), |()| ExitCode::SUCCESS))
    }

    /// Runs `backup save` in a snapshot. Returns false if another node has just made the backup. An error comes with
    /// the exit code to use unless restic has given one.
    fn back_up(&self) -> Result<bool, (anyhow::Error, u8)> {
        let even_if_done = !self.once_per_cluster;
        let run = |command| {
            Ok(snapshot::run::Run::job(
                SNAPSHOT,
                command,
                even_if_done,
                self.save.target.clone(),
            )?)
        };
        let no_snapshot = |error: anyhow::Error| (error.context("taking a snapshot"), RUN_FAILED);
        match self.save.command().and_then(run).map_err(no_snapshot)? {
            (0, Some(_)) => Ok(true),
            (0, None) if self.once_per_cluster => Ok(false),
            (0, None) => Err((
                anyhow::anyhow!("no backup was made, because the daemon has skipped the job"),
                1,
            )),
            (code, _) => Err((anyhow::anyhow!("the backup exited with {code}"), code)),
        }
    }
}

impl Save {
    /// Returns the command line of `backup save` with these arguments. Its paths are absolute, because it runs in the
    /// snapshot's directory.
    fn command(&self) -> Result<Vec<OsString>> {
        let mut words = vec![
            holdfast_config::version::installed_path()?.into(),
            "backup".into(),
            "save".into(),
        ];
        if let Some(name) = &self.keep {
            words.push(format!("--keep={name}").into());
        }
        if let Some(config) = &self.target.config {
            words.extend(["--config".into(), std::path::absolute(config)?.into()]);
        }
        if let Some(socket) = &self.target.socket {
            words.extend(["--socket".into(), std::path::absolute(socket)?.into()]);
        }
        Ok([words, vec!["--".into()], self.options.clone()].concat())
    }

    pub(super) fn run(self) -> Result<ExitCode> {
        // `snapshot::run` sets these variables for the command that it starts.
        let variable = |name| env::var(name).with_context(|| format!("{name} is not set; use `holdfast backup run`"));
        let path = PathBuf::from(variable("HOLDFAST_SNAPSHOT")?);
        ensure!(
            path.ends_with(SNAPSHOT),
            "the snapshot has another name; use `holdfast backup run`"
        );
        let job = Job {
            snapshot: &path,
            cluster: &variable("HOLDFAST_CLUSTER")?,
            node: &variable("HOLDFAST_NODE")?,
            file_system_created_ns: variable(snapshot::run::FILE_SYSTEM)?.parse()?,
            repository: &repository(&self.target)?,
            keep: self.keep.as_deref(),
            options: &self.options,
        };
        match job.run(&self.target) {
            Ok(saved) => Ok(say(&format!("Backup {saved} is in the repository.")).map(|()| ExitCode::SUCCESS)?),
            Err(error) => Ok(exit_code(&error, 1)),
        }
    }
}
