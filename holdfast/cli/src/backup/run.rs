//! `holdfast backup run`. It starts `holdfast backup save` in a snapshot, and prunes when that has ended.

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use holdfast_admin::backup::{self, Failed, Repository, SNAPSHOT, SiteFiles, Source};
use holdfast_proto::snapshot::record_request::Fact;
use jiff::Timestamp;

use super::{record, record_command, repository};
use crate::clock::Clock;
use crate::local::Target;
use crate::output::{Terminal, complain, say};
use crate::snapshot::{self, RUN_FAILED};
use crate::words;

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

/// Prints the error, and returns restic's exit code if it has one.
fn exit_code(error: &anyhow::Error, otherwise: u8) -> ExitCode {
    complain(&format!("holdfast: {error:#}"));
    ExitCode::from(error.downcast_ref().map_or(otherwise, Failed::code))
}

impl Run {
    pub(super) fn run(self) -> Result<ExitCode> {
        let target = &self.save.target;
        // The daemon degrades the cluster's health after a failure. If it cannot be told, it has no snapshot either.
        let report = |fact| drop(record(target, fact));
        let repository = repository(target).and_then(|it| it.check_program().map(|()| it));
        let repository = repository.inspect_err(|error| {
            if self.once_per_cluster {
                report(Fact::CannotStart(format!("{error:#}")));
            }
        })?;
        if let Some(name) = &self.save.keep {
            backup::check_name(&repository, &super::cluster(target)?.cluster, name)?;
        }
        report(Fact::Started(true));
        let outcome = self.back_up(&repository);
        if let Some(name) = &self.save.keep {
            let outcome = outcome.as_ref().map_err(|(error, _)| anyhow::anyhow!("{error:#}"));
            record_command(target, format!("backup run --keep {name}"), &outcome);
        }
        Ok(outcome.unwrap_or_else(|(error, code)| {
            report(Fact::Failed(format!("{error:#}")));
            exit_code(&error, code)
        }))
    }

    /// An error comes with the exit code to use unless restic has given one.
    fn back_up(&self, repository: &Repository) -> Result<ExitCode, (anyhow::Error, u8)> {
        let run = |command| {
            Ok(snapshot::run::Run::job(
                SNAPSHOT,
                command,
                !self.once_per_cluster,
                self.save.target.clone(),
            )?)
        };
        let no_snapshot = |error: anyhow::Error| (error.context("taking a snapshot"), RUN_FAILED);
        let ready = match self.save.command().and_then(run).map_err(no_snapshot)? {
            (0, Some(ready)) => ready,
            (0, None) if self.once_per_cluster => return Ok(ExitCode::SUCCESS),
            (0, None) => {
                return Err((
                    anyhow::anyhow!("no backup was made, because the daemon is of an older release"),
                    1,
                ));
            }
            (code, _) => return Err((anyhow::anyhow!("the backup exited with {code}"), code)),
        };
        // Pruning can take hours, so it runs after the snapshot has been deleted.
        let prune = || {
            let now = Timestamp::from_millisecond(Clock::read().now_unix_ms.cast_signed())?;
            match backup::prune(repository, &ready.cluster, ready.file_system_created_ns, now)? {
                0 => Ok(()),
                count => anyhow::Ok(say(&format!(
                    "Removed {}.",
                    words::count(count as u64, "expired backup")
                ))?),
            }
        };
        prune().map_err(|error| {
            (
                error.context("the backup is complete, but the expired ones were not removed"),
                1,
            )
        })?;
        Ok(ExitCode::SUCCESS)
    }
}

impl Save {
    /// Returns the command line that repeats these arguments in another directory.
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
        let variable = |name| env::var(name).with_context(|| format!("{name} is not set; use `holdfast backup run`"));
        let path = PathBuf::from(variable("HOLDFAST_SNAPSHOT")?);
        ensure!(
            path.ends_with(SNAPSHOT),
            "the snapshot has another name; use `holdfast backup run`"
        );
        let source = Source {
            path: &path,
            cluster: &variable("HOLDFAST_CLUSTER")?,
            node: &variable("HOLDFAST_NODE")?,
            file_system_created_ns: variable(snapshot::run::FILE_SYSTEM)?.parse()?,
        };
        let site = SiteFiles::write(&path, &self.target.resolve()?, &Terminal)
            .context("describing the server for the backup")?;
        let options = [vec![site.argument().into()], self.options.clone()].concat();
        match backup::save(&repository(&self.target)?, &source, self.keep.as_deref(), &options) {
            Ok(saved) => Ok(say(&format!("Backup {saved} is in the repository.")).map(|()| ExitCode::SUCCESS)?),
            Err(error) => Ok(exit_code(&error, 1)),
        }
    }
}
